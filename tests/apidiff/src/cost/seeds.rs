//! The small recipes from which the search starts.

use kontiki_api::object::{self, map_mut};
use kontiki_json::{Value, json};
use kontiki_schema::{protobuf, yaml};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use super::recipe::{Recipe, RecipeStep};
use super::target::{ANONYMOUS, GROUP, TENANT};
use crate::compare::json_patch;
use crate::objects::Kind;
use crate::request::{
    ADMINISTRATOR, APPLY, DRY_RUN, JSON, JSON_PATCH, MERGE_PATCH, STRATEGIC_PATCH, YAML,
    object_path,
};
use crate::sequences::ACCEPTED_TYPES;
use crate::{expressions, schemas};

#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct WrittenSeeds {
    paths: Vec<String>,
    headers: Vec<String>,
    patterns: Vec<String>,
    rules: Vec<String>,
    schemas: Vec<(String, String)>,
    recipes: Vec<Vec<RecipeStep>>,
}

fn step(request: String, body: String) -> RecipeStep {
    RecipeStep {
        request,
        body,
        ..RecipeStep::default()
    }
}

/// Those of `seeds.yaml`, for the syntaxes that mutations of JSON do not find.
pub(super) fn written() -> Vec<Recipe> {
    let mut seeds: WrittenSeeds =
        yaml::decode(include_str!("seeds.yaml")).expect("the seeds are valid");
    let mut get = |path: &str, headers: &str| {
        for (user, unread) in [
            (TENANT, None),
            (ANONYMOUS, None),
            (ANONYMOUS, Some([4, 100])),
        ] {
            let (user, headers) = (user.to_owned(), headers.to_owned());
            seeds.recipes.push(vec![RecipeStep {
                user,
                headers,
                unread,
                ..step(format!("GET {path}"), String::new())
            }]);
        }
    };
    seeds.paths.iter().for_each(|path| get(path, ""));
    seeds
        .headers
        .iter()
        .for_each(|headers| get("/version", headers));
    let text = || r#""«c:a§»""#.to_owned();
    for pattern in &seeds.patterns {
        seeds.rules.push(format!("self.matches(r'{pattern}')"));
        seeds.schemas.push((
            json!({"type": "string", "pattern": pattern}).to_string(),
            text(),
        ));
    }
    for rule in &seeds.rules {
        let schema = json!({"type": "string", "maxLength": 10_000, "x-kubernetes-validations": [{"rule": rule}]});
        seeds.schemas.push((schema.to_string(), text()));
    }
    for (schema, spec) in &seeds.schemas {
        let body = widget(&json!("$")).to_string().replace("\"$\"", spec);
        let create = step(format!("POST /apis/{GROUP}/v1/widgets?{DRY_RUN}"), body);
        seeds.recipes.push(vec![define(schema), create]);
    }
    seeds.recipes.into_iter().map(Recipe::new).collect()
}

fn define(schema: &str) -> RecipeStep {
    let request = schemas::create_definition(GROUP, &[json!("$")]);
    let body = request.body.to_string().replace("\"$\"", schema);
    RecipeStep {
        creates: format!("widgets.{GROUP}"),
        ..step(format!("POST {}", request.path), body)
    }
}

fn widget(spec: &Value) -> Value {
    json!({"apiVersion": format!("{GROUP}/v1"), "kind": "Widget", "metadata": {"name": "a"}, "spec": spec})
}

/// A definition with a generated schema or CEL expression, and requests for an object of it.
pub(super) fn custom(rng: &mut StdRng) -> Recipe {
    let (schema, spec) = if rng.random() {
        expressions::schema_and_value(rng)
    } else {
        let [_, schema] = schemas::generate_schemas(rng, 0);
        let spec = schemas::generate_value(rng, &schema);
        (schema, spec)
    };
    let object = widget(&spec);
    let mut steps = vec![define(&schema.to_string())];
    let collection = format!("/apis/{GROUP}/v1/widgets");
    steps.extend(requests(rng, &collection, Some(""), [&object, &object]));
    Recipe::new(steps)
}

/// Requests for an object of a built-in kind with some generated fields.
pub(super) fn built_in(kind: &Kind, rng: &mut StdRng) -> Recipe {
    let base = kind.bases.choose(rng).expect("a kind has objects");
    let (part, prefix) = *kind.parts().choose(rng).expect("the object is a part");
    let (mut changed, mut previous) = (base.clone(), None);
    for _ in 0..rng.random_range(1..6) {
        let field = kind.fields.choose(rng, &changed, prefix, previous);
        let hostility = if rng.random_bool(0.2) { 0.7 } else { 0.0 };
        kind.fields.mutate(rng, &mut changed, field, hostility);
        previous = Some(field);
    }
    map_mut(&mut changed, &["metadata"]).insert("name".into(), object::name(base).into());
    let collection = kind.resource.path(Some(&kind.environment.namespace), None);
    let part = kind.resource.has_verb("patch").then_some(part);
    let mut steps = requests(rng, &collection, part, [base, &changed]);
    steps.last_mut().expect("there is a request").user = match kind.environment.user() {
        ADMINISTRATOR => TENANT.into(),
        user => user.into(),
    };
    Recipe::new(steps)
}

/// A request with any verb, after the one that stores its object. Reviews have no `part`.
fn requests(
    rng: &mut StdRng,
    collection: &str,
    part: Option<&str>,
    [base, changed]: [&Value; 2],
) -> Vec<RecipeStep> {
    let name = object::name(base);
    let path = format!(
        "{}/{}",
        object_path(collection, name),
        part.unwrap_or_default()
    );
    let path = path.trim_end_matches('/');
    let format = [JSON, JSON, JSON, YAML, protobuf::MEDIA_TYPE][rng.random_range(0..5_usize)];
    let whole = changed.to_string();
    let (method, path, format, body) = match part.map(|_| rng.random_range(0..14_u8)) {
        Some(0) => ("PUT", path, format, whole),
        Some(1 | 2) => ("PATCH", path, APPLY, whole),
        Some(3) => ("PATCH", path, MERGE_PATCH, whole),
        Some(4) => ("PATCH", path, STRATEGIC_PATCH, whole),
        Some(5) => (
            "PATCH",
            path,
            JSON_PATCH,
            json_patch(base, changed).to_string(),
        ),
        Some(6) => (
            "GET",
            if rng.random() { path } else { collection },
            JSON,
            String::new(),
        ),
        Some(7) => ("DELETE", path, JSON, String::new()),
        _ => ("POST", collection, format, whole),
    };
    let stored = if format == JSON_PATCH || rng.random_bool(0.3) {
        base
    } else {
        changed
    };
    let create = RecipeStep {
        creates: name.into(),
        ..step(format!("POST {collection}"), stored.to_string())
    };
    let accept = ACCEPTED_TYPES
        .get(rng.random_range(0..25_usize))
        .unwrap_or(&JSON);
    let option = ["", "", "&pretty=true", "&fieldValidation=Strict"][rng.random_range(0..4_usize)];
    let last = RecipeStep {
        headers: format!("content-type: {format}|accept: {accept}"),
        ..step(
            format!("{method} {path}?{DRY_RUN}&fieldManager=m{option}"),
            body,
        )
    };
    if method == "POST" {
        vec![last]
    } else {
        vec![create, last]
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn all_seeds_and_their_mutants_expand() {
        let rng = &mut StdRng::seed_from_u64(0);
        let mut recipes = written();
        for kind in crate::objects::kinds() {
            recipes.extend([built_in(&kind, rng), custom(rng)]);
        }
        for recipe in recipes {
            let mut mutant = recipe.mutate(rng);
            mutant.sizes = [2; 3];
            assert!(mutant.expand().is_some(), "{mutant:?}");
        }
    }
}
