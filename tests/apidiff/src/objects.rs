//! Explores the rules of one kind. A round starts from a valid object of an environment, and
//! changes one field at a time: first in creates, then in updates of the stored object and of its
//! subresources. A change that both servers accept is kept, so that objects grow. After a refusal,
//! the next changes often aim at the refused field, to get past required and dependent fields.

use anyhow::Result;
use kontiki_api::catalogue::{self, Resource};
use kontiki_api::object::{self, text};
use kontiki_json::Value;
use kontiki_schema::{Schemas, protobuf};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};

use super::answer::KINDS_WITH_CONTROLLERS;
use super::compare::{general, json_patch};
use super::environments::{ENVIRONMENTS, Environment};
use super::findings::Findings;
use super::mutate::Fields;
use super::request::{DRY_RUN, JSON, JSON_PATCH, Request, TABLE, object_path};
use super::servers::{Exchange, Servers};

const CREATES_PER_ROUND: usize = 18;
const UPDATES_PER_SUBRESOURCE: usize = 8;

/// The number of changes that try to repair one refused object.
const REPAIRS_MAX: usize = 3;

/// The subresources that take the whole object, and the fields that each is for.
const SUBRESOURCES: [(&str, &str); 4] = [
    ("status", "status"),
    ("approval", "status.conditions"),
    ("ephemeralcontainers", "spec.ephemeralContainers"),
    ("resize", "spec.containers.res"),
];

/// A built-in kind in one version and one environment.
#[derive(Debug)]
pub(super) struct Kind {
    pub(super) resource: &'static Resource,
    pub(super) environment: &'static Environment,
    /// As in `Pod`, or `Pod with quotas`.
    pub(super) name: String,
    pub(super) bases: Vec<Value>,
    pub(super) fields: Fields,
}

/// The kinds of which the environments have objects.
pub(super) fn kinds() -> Vec<Kind> {
    let kind = |environment: &'static Environment, resource: &'static Resource| {
        let is_of_kind = |object: &&Value| is_of(resource, object);
        let bases = Vec::from_iter(environment.objects.iter().filter(is_of_kind).cloned());
        let schema = Schemas::builtin().get(resource.group, resource.version, resource.kind)?;
        (!bases.is_empty()).then(|| Kind {
            resource,
            environment,
            name: format!("{} {}", resource.kind, environment.name)
                .trim_end()
                .to_owned(),
            bases,
            fields: Fields::of(schema),
        })
    };
    let of_environment = |e| catalogue::all().iter().filter_map(move |r| kind(e, r));
    ENVIRONMENTS.iter().flat_map(of_environment).collect()
}

impl Kind {
    /// Its share of the objects.
    pub(super) fn weight(&self) -> usize {
        (self.fields.len() * self.bases.len()).isqrt()
    }

    /// Sends `count` objects.
    pub(super) fn explore(
        &self,
        servers: &mut Servers,
        findings: &mut Findings,
        rng: &mut StdRng,
        count: usize,
    ) -> Result<()> {
        let mut round = Round {
            kind: self,
            servers,
            findings,
            rng,
            history: Vec::new(),
            remaining: count,
        };
        while round.remaining > 0 {
            round.run()?;
            round.history.clear();
            round.servers.reset()?;
        }
        Ok(())
    }

    /// Whether an object is of this kind and version.
    pub(super) fn has(&self, object: &Value) -> bool {
        is_of(self.resource, object)
    }

    /// The paths below an object that take all of it, with the fields that each is for.
    pub(super) fn parts(&self) -> Vec<(&'static str, &'static str)> {
        let mut parts = vec![("", "")];
        let is_served = |(name, _): &&(&str, _)| self.resource.subresource(name).is_some();
        parts.extend(SUBRESOURCES.iter().filter(is_served));
        parts
    }

    /// Creates an object, and sends the changes of each merge patch to it and to its subresources.
    pub(super) fn replay(
        &self,
        servers: &mut Servers,
        findings: &mut Findings,
        object: &Value,
        patches: &[Value],
    ) -> Result<()> {
        let collection = self.resource.path(Some(&self.environment.namespace), None);
        let path = object_path(&collection, object::name(object));
        let mut request = Request::new("POST", &collection).with_body(JSON, object.clone());
        object::map_mut(&mut request.body, &["metadata"]).remove("namespace");
        let parts = self.parts();
        let mut updates = patches
            .iter()
            .flat_map(|patch| parts.iter().map(move |part| (patch, part.0)));
        let (mut history, mut stored) = (Vec::new(), Value::Null);
        loop {
            let exchange = servers.send(&request)?;
            let is_equal = findings.record(self.resource.kind, &history, &request, &exchange);
            if self.has(&exchange.object) {
                history.push(request);
                stored = exchange.object;
            }
            let goes_on = is_equal && !exchange.answers.diverges && !stored.is_null();
            let Some((patch, part)) = updates.next().filter(|_| goes_on) else {
                return servers.reset();
            };
            let mut changed = stored.clone();
            kontiki_schema::patch::merge::apply(&mut changed, patch.clone());
            request = update(&path, part, &stored, &changed);
        }
    }
}

fn is_of(resource: &Resource, object: &Value) -> bool {
    object["kind"] == resource.kind && object["apiVersion"] == resource.api_version()
}

/// A patch leaves each server its own uid, resourceVersion and allocated values.
fn update(path: &str, subresource: &str, stored: &Value, new: &Value) -> Request {
    Request::new(
        "PATCH",
        format!("{path}/{subresource}").trim_end_matches('/'),
    )
    .with_body(JSON_PATCH, json_patch(stored, new))
}

struct Round<'a> {
    kind: &'a Kind,
    servers: &'a mut Servers,
    findings: &'a mut Findings,
    rng: &'a mut StdRng,
    /// The writes of this round.
    history: Vec<Request>,
    remaining: usize,
}

impl Round<'_> {
    fn run(&mut self) -> Result<()> {
        let resource = self.kind.resource;
        let base = self
            .kind
            .bases
            .choose(self.rng)
            .expect("a kind has objects");
        let collection = resource.path(Some(&self.kind.environment.namespace), None);
        let create =
            |object: &Value| Request::new("POST", &collection).with_body(JSON, object.clone());
        let creates = CREATES_PER_ROUND.min(self.remaining.div_ceil(2));
        let mut grown = self.grow(base, "", creates, &create)?;
        if !resource.has_verb("patch") {
            return Ok(());
        }
        let name = object::name(base);
        object::map_mut(&mut grown, &["metadata"]).insert("name".into(), name.into());
        let Some(mut stored) = self.write(create(&grown))? else {
            return Ok(());
        };
        let object_path = object_path(&collection, name);
        if !self.read(&object_path)? {
            return Ok(());
        }
        // The second pass finds the rules for changes of what the first has written.
        for (subresource, prefix) in self.kind.parts().repeat(2) {
            let update = |object: &Value| update(&object_path, subresource, &stored, object);
            let grown = self.grow(&stored, prefix, UPDATES_PER_SUBRESOURCE, &update)?;
            if grown != stored {
                match self.write(update(&grown))? {
                    Some(updated) if self.read(&object_path)? => stored = updated,
                    _ => break,
                }
            }
        }
        Ok(())
    }

    /// Sends `count` changes as dry runs, and returns the object with the accepted ones.
    fn grow(
        &mut self,
        start: &Value,
        prefix: &str,
        count: usize,
        request: &dyn Fn(&Value) -> Request,
    ) -> Result<Value> {
        let fields = &self.kind.fields;
        let mut accepted = start.clone();
        let mut previous = None;
        let mut repair: Option<(Value, usize)> = None;
        let mut repairs = 0;
        for _ in 0..count.min(self.remaining) {
            let hostility = if repair.is_none() && self.rng.random_bool(0.4) {
                0.7
            } else {
                0.0
            };
            repairs = if repair.is_some() { repairs + 1 } else { 0 };
            let (mut object, field) = repair.take().unwrap_or_else(|| {
                let focus = self.kind.environment.focus.iter();
                let focus = focus.filter(|f| prefix.is_empty() && fields.has_below(f));
                let prefix = focus.choose(self.rng).map_or(prefix, String::as_str);
                (
                    accepted.clone(),
                    fields.choose(self.rng, &accepted, prefix, previous),
                )
            });
            fields.mutate(self.rng, &mut object, field, hostility);
            previous = Some(field);
            self.remaining -= 1;
            let request = Request {
                user: self.kind.environment.user(),
                ..request(&object).with_option(DRY_RUN)
            };
            let (exchange, _) = self.send(&request)?;
            let upstream = &exchange.answers.upstream;
            if upstream.is_success()
                && exchange.answers.kontiki.is_success()
                && !exchange.answers.diverges
            {
                accepted = object;
            } else if hostility == 0.0 && repairs < REPAIRS_MAX {
                let cause = upstream.causes().into_iter().choose(self.rng);
                let field =
                    cause.and_then(|(field, _)| fields.choose_below(self.rng, &general(field)));
                repair = field.map(|field| (object, field));
            }
        }
        Ok(accepted)
    }

    /// Stores an object, and returns upstream's if the round can go on.
    fn write(&mut self, request: Request) -> Result<Option<Value>> {
        let (exchange, is_equal) = self.send(&request)?;
        self.history.push(request);
        let is_stored = text(&exchange.object, &["kind"]) == self.kind.resource.kind;
        Ok((is_equal && is_stored && !exchange.answers.diverges).then_some(exchange.object))
    }

    /// Reads a stored object as kubectl or client-go does, and what quotas have charged for it.
    /// Returns whether the round can go on.
    fn read(&mut self, path: &str) -> Result<bool> {
        let has_controller = KINDS_WITH_CONTROLLERS.contains(&self.kind.resource.kind);
        let mut request = Request::new("GET", path).with_option("includeObject=None");
        request.accept = if has_controller || self.rng.random_bool(0.3) {
            protobuf::MEDIA_TYPE
        } else {
            TABLE
        };
        self.send(&request)?;
        match self.kind.environment.read_quotas() {
            Some(request) => Ok(self.send(&request)?.1),
            None => Ok(true),
        }
    }

    /// Also returns whether the answers are equal.
    fn send(&mut self, request: &Request) -> Result<(Exchange, bool)> {
        let exchange = self.servers.send(request)?;
        let is_equal =
            self.findings
                .record(self.kind.resource.kind, &self.history, request, &exchange);
        Ok((exchange, is_equal))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_served_kind_has_an_object() {
        let kinds = kinds();
        let is_served = |r: &&Resource| matches!(r.version, "v1" | "v2") && r.has_verb("create");
        for resource in catalogue::all().iter().filter(is_served) {
            let has_object = kinds.iter().any(|k| std::ptr::eq(k.resource, resource));
            assert!(has_object, "{}", resource.kind);
        }
    }
}
