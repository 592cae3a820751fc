//! A CustomResourceDefinition, and an object of it. A valid definition can be served, and pruning
//! and defaulting are idempotent.

use std::sync::Arc;

use kontiki_apiextensions::{Definition, check_patched_object, decode_value};
use kontiki_json::Value;
use kontiki_registry::{CustomResource, Strategy};
use kontiki_schema::{ExpectedKind, Strictness};

use super::object::{BuiltinKind, assert_idempotent, create, update};
use crate::input::{document, split};

pub(crate) fn run(input: &[u8]) {
    let (first, second) = split(input);
    let Some(definition) = document(first).and_then(create_definition) else {
        return;
    };
    let definition = Definition::parse(&definition).expect("a valid definition can be served");
    let resource = CustomResource::new(Arc::new(definition), 0);
    let Some(mut body) = document(second).filter(Value::is_object) else {
        return;
    };
    let schema = &resource.version().schema;
    let expected = ExpectedKind {
        group: &resource.definition().group,
        version: &resource.version().name,
        kind: &resource.definition().names.kind,
    };
    body["apiVersion"] = expected.api_version().into();
    body["kind"] = expected.kind.into();
    let Ok(decoded) = decode_value(body, &[], second, schema, expected, Strictness::Warn) else {
        return;
    };
    let mut object = decoded.value;
    assert_idempotent(&mut object, "pruning", |object| drop(schema.prune(object)));
    assert_idempotent(&mut object, "defaulting", |object| resource.default(object));
    if let Some(created) = create(&resource, object.clone()) {
        update(&resource, &object, &created);
        super::patch::apply(schema.as_builtin_schema(), &created, &object, |applied| {
            check_patched_object(applied, schema, expected, Strictness::Ignore).is_ok()
        });
    }
}

fn create_definition(body: Value) -> Option<Value> {
    let kind = BuiltinKind::of(&body).filter(|k| k.resource.kind == "CustomResourceDefinition")?;
    create(kind.strategy, kind.decode(body)?)
}
