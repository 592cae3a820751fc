//! Generates sequences of requests for a few objects of one kind: applies by several managers,
//! updates, patches, deletions, lists and watches, with subresources, versions, options and media
//! types. The kinds and the parts of their bodies are in `sequences.yaml`.

use anyhow::Result;
use kontiki_api::object::{map_mut, text};
use kontiki_json::{Value, json};
use kontiki_schema::patch::merge;
use kontiki_schema::{protobuf, yaml};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use serde::Deserialize;

use super::compare::json_patch;
use super::findings::Findings;
use super::request::{
    AGAIN, APPLY, JSON, JSON_PATCH, MERGE_PATCH, NAMESPACE, Request, STRATEGIC_PATCH, TABLE, YAML,
};
use super::servers::Servers;

const REQUESTS_PER_SEQUENCE: usize = 16;

const MEDIA_TYPES: [&str; 8] = [
    YAML,
    YAML,
    protobuf::MEDIA_TYPE,
    "",
    "application/json; charset=utf-8",
    "application/cbor",
    "text/plain",
    MERGE_PATCH,
];

pub(super) const ACCEPTED_TYPES: [&str; 10] = [
    YAML,
    protobuf::MEDIA_TYPE,
    "*/*",
    "text/html",
    "text/html, application/json;q=0.5",
    TABLE,
    "application/json;as=Table;g=meta.k8s.io;v=v2",
    "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1",
    "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1",
    "application/json;stream=watch",
];

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Material {
    /// The paths of collections, and the objects that are created in them before all cases.
    fixtures: Vec<(String, Value)>,
    options: Options,
    /// Parts of the body of every kind.
    parts: Vec<Value>,
    /// Parts that are refused, or that depend on the stored object.
    unusual_parts: Vec<Value>,
    scale_parts: Vec<Value>,
    raw_bodies: Vec<String>,
    subjects: Vec<Subject>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Options {
    write: Vec<String>,
    get: Vec<String>,
    list: Vec<String>,
    watch: Vec<String>,
    delete: Vec<String>,
    delete_body: Vec<Value>,
}

static MATERIAL: std::sync::LazyLock<Material> = std::sync::LazyLock::new(|| {
    // `yaml::decode` would drop the nulls.
    let material = yaml::parse(include_bytes!("sequences.yaml")).expect("it is YAML");
    kontiki_json::from_value(material).expect("the material is valid")
});

/// A kind on which sequences run.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Subject {
    plural: String,
    #[serde(default)]
    subresources: Vec<String>,
    /// A valid object in each version.
    objects: Vec<Value>,
    /// Merged into an object, or sent without it.
    parts: Vec<Value>,
}

pub(super) fn subjects() -> Vec<&'static Subject> {
    MATERIAL.subjects.iter().collect()
}

/// The requests that create what all cases need, and that succeed when that is served.
pub(super) fn fixtures() -> Vec<Request> {
    let fixtures = MATERIAL.fixtures.iter();
    let creates =
        fixtures.map(|(path, object)| Request::new("POST", path).with_body(JSON, object.clone()));
    let lists = MATERIAL
        .subjects
        .iter()
        .map(|s| Request::new("GET", s.collection(&s.objects[0])));
    creates.chain(lists).collect()
}

impl Subject {
    pub(super) fn group(&self) -> &str {
        let api_version = text(&self.objects[0], &["apiVersion"]);
        api_version.rsplit_once('/').map_or("", |(group, _)| group)
    }

    pub(super) fn kind(&self) -> &str {
        text(&self.objects[0], &["kind"])
    }

    fn collection(&self, object: &Value) -> String {
        let api_version = text(object, &["apiVersion"]);
        let root = if api_version.contains('/') {
            "apis"
        } else {
            "api"
        };
        format!(
            "/{root}/{api_version}/namespaces/{NAMESPACE}/{}",
            self.plural
        )
    }

    /// Sends `count` requests.
    pub(super) fn explore(
        &self,
        servers: &mut Servers,
        findings: &mut Findings,
        rng: &mut StdRng,
        count: usize,
    ) -> Result<()> {
        // One engine serves all built-in kinds, so their differences are grouped together.
        let group = if self.group() == "example.com" {
            "request for a custom resource"
        } else {
            "request"
        };
        let mut history = Vec::<Request>::new();
        for _ in 0..count {
            // The answer of `scale` does not show what has become of the workload.
            let last_write = history.last().filter(|last| last.is_write());
            let request = match last_write.and_then(|last| last.path.strip_suffix("/scale")) {
                Some(workload) => Request::new("GET", workload),
                None => Generator::new(self, rng).request(history.is_empty()),
            };
            let exchange = servers.send(&request)?;
            let is_equal = findings.record(group, &history, &request, &exchange);
            let may_have_diverged = exchange.answers.diverges
                || request.is_write() && !(is_equal && exchange.explained.is_empty());
            history.push(request);
            if may_have_diverged || history.len() == REQUESTS_PER_SEQUENCE {
                history.clear();
                servers.reset()?;
            }
        }
        servers.reset()
    }
}

/// The generator of one request.
struct Generator<'a> {
    subject: &'a Subject,
    rng: &'a mut StdRng,
    /// The valid object in the version of the request.
    base: &'a Value,
    name: &'static str,
    subresource: &'a str,
}

impl<'a> Generator<'a> {
    fn new(subject: &'a Subject, rng: &'a mut StdRng) -> Generator<'a> {
        let subresource = subject
            .subresources
            .choose(rng)
            .filter(|_| rng.random_bool(0.35));
        Generator {
            subject,
            base: subject
                .objects
                .choose(rng)
                .expect("a subject has an object"),
            name: if rng.random_bool(0.85) { "a" } else { "b" },
            subresource: subresource.map_or("", String::as_str),
            rng,
        }
    }

    fn request(mut self, is_first: bool) -> Request {
        let options = &MATERIAL.options;
        let collection = self.subject.collection(self.base);
        if is_first {
            self.subresource = "";
        }
        let path = format!("{collection}/{}/{}", self.name, self.subresource);
        let path = path.trim_end_matches('/');
        let choice = self.rng.random_range(0..if is_first { 40 } else { 100 });
        let (mut request, options) = match choice {
            0..30 => (self.apply(path, is_first), &options.write),
            30..40 if self.subresource.is_empty() => {
                (self.put("POST", &collection), &options.write)
            }
            30..50 => (self.put("PUT", path), &options.write),
            50..68 => (self.patch(path), &options.write),
            68..76 => (
                self.delete(&format!("{collection}/{}", self.name)),
                &options.delete,
            ),
            76..78 => (self.delete(&collection), &options.list),
            78..84 => (Request::new("GET", path), &options.get),
            84..95 => (Request::new("GET", collection), &options.list),
            95..97 => (
                Request::new("GET", collection).with_option("watch=1&timeoutSeconds=1"),
                &options.watch,
            ),
            _ => {
                let method = self.pick(&["POST", "PUT", "PATCH", "DELETE", "HEAD", "OPTIONS"]);
                let path = self
                    .pick(&[path, &collection, &format!("{collection}/a/unknown")])
                    .to_owned();
                (self.put(method, &path), &options.write)
            }
        };
        let option_count = match request.method {
            "GET" => self.rng.random_range(0..=3),
            _ => self.pick(&[0, 0, 0, 1, 1, 2]),
        };
        request
            .query
            .extend(options.sample(self.rng, option_count).cloned());
        if self.rng.random_bool(0.1) && !(95..97).contains(&choice) {
            request.accept = self.pick(&ACCEPTED_TYPES);
        }
        if !request.body.is_null() && self.rng.random_bool(0.02) {
            request.body = self.pick(&MATERIAL.raw_bodies).into();
        }
        request
    }

    fn apply(&mut self, path: &str, is_first: bool) -> Request {
        let is_whole = is_first || self.rng.random();
        let request = Request::new("PATCH", path).with_body(APPLY, self.object(is_whole));
        let request = self.with_manager(request, 0.98);
        if self.rng.random_bool(0.3) {
            request.with_option("force=true")
        } else {
            request
        }
    }

    fn put(&mut self, method: &'static str, path: &str) -> Request {
        let mut object = self.object(true);
        if method == "PUT" && self.rng.random_bool(0.6) {
            map_mut(&mut object, &["metadata"]).insert("resourceVersion".into(), "$VERSION".into());
        }
        let media_type = if self.rng.random_bool(0.2) {
            self.pick(&MEDIA_TYPES)
        } else {
            JSON
        };
        self.with_manager(
            Request::new(method, path).with_body(media_type, object),
            0.5,
        )
    }

    fn patch(&mut self, path: &str) -> Request {
        let mut patch = self.with_parts(json!({}));
        let media_type = self.pick(&[MERGE_PATCH, STRATEGIC_PATCH, JSON_PATCH]);
        if media_type == JSON_PATCH {
            patch = json_patch(&json!({"metadata": {}, "spec": {}}), &patch);
            if let Some(operations) = patch.as_array_mut() {
                operations.retain(|operation| operation["op"] != "remove");
            }
        }
        self.with_manager(
            Request::new("PATCH", path).with_body(media_type, patch),
            0.5,
        )
    }

    fn delete(&mut self, path: &str) -> Request {
        let request = Request::new("DELETE", path);
        if self.rng.random_bool(0.6) {
            return request;
        }
        let mut options = json!({});
        for _ in 0..self.rng.random_range(1..=2) {
            merge::apply(&mut options, self.pick(&MATERIAL.options.delete_body));
        }
        request.with_body(JSON, options)
    }

    fn with_manager(&mut self, request: Request, probability: f64) -> Request {
        if !self.rng.random_bool(probability) {
            return request;
        }
        request.with_option(format!(
            "fieldManager={}",
            self.pick(&["one", "two", "kubectl"])
        ))
    }

    /// An object with its kind and name, and with what makes it valid if `is_whole`.
    fn object(&mut self, is_whole: bool) -> Value {
        let mut object = match self.subresource {
            "scale" => json!({"apiVersion": "autoscaling/v1", "kind": "Scale"}),
            _ if is_whole => self.base.clone(),
            _ => json!({"apiVersion": self.base["apiVersion"], "kind": self.base["kind"]}),
        };
        object["metadata"] = json!({"name": self.name});
        self.with_parts(object)
    }

    fn with_parts(&mut self, mut body: Value) -> Value {
        let own = if self.subresource == "scale" {
            &MATERIAL.scale_parts
        } else {
            &self.subject.parts
        };
        for (parts, probability) in [
            (own, 0.9),
            (own, 0.4),
            (&MATERIAL.parts, 0.4),
            (&MATERIAL.unusual_parts, 0.2),
        ] {
            if self.rng.random_bool(probability) {
                overlay(&mut body, self.pick(parts));
            }
        }
        if self.rng.random_bool(0.05) {
            self.repeat_key(&mut body);
        }
        body
    }

    fn repeat_key(&mut self, value: &mut Value) {
        let Some(fields) = value.as_object_mut() else {
            return;
        };
        let Some((key, field)) = fields.iter_mut().choose(self.rng) else {
            return;
        };
        if field.is_object() {
            return self.repeat_key(field);
        }
        let again = (format!("{key}{AGAIN}"), field.clone());
        fields.extend([again]);
    }

    fn pick<T: Clone>(&mut self, pool: &[T]) -> T {
        pool.choose(self.rng).expect("no pool is empty").clone()
    }
}

/// Merges objects recursively. Unlike a merge patch, it keeps nulls.
fn overlay(target: &mut Value, part: Value) {
    match (target, part) {
        (Value::Object(target), Value::Object(part)) => {
            for (key, value) in part {
                overlay(target.entry(key).or_insert(Value::Null), value);
            }
        }
        (target, part) => *target = part,
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn parts_can_be_null() {
        assert!(MATERIAL.unusual_parts.contains(&json!({"spec": null})));
    }

    #[test]
    fn requests_depend_only_on_the_seed() {
        let generate = |seed| {
            let rng = &mut StdRng::seed_from_u64(seed);
            let subjects = subjects().repeat(50).into_iter();
            subjects
                .map(|s| Generator::new(s, rng).request(false))
                .collect::<Vec<_>>()
        };
        assert_eq!(generate(1), generate(1));
        assert_ne!(generate(1), generate(2));
    }
}
