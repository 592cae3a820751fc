//! An object of a built-in kind, and a merge patch for it. They go through the steps of a create,
//! an update and an update of the status. Checking and defaulting are idempotent, and a stored
//! object can be printed, converted and sent as protobuf.

use jiff::Timestamp;
use kontiki_api::object::text;
use kontiki_api::{Resource, UserInfo, catalogue};
use kontiki_json::Value;
use kontiki_model::FakeObjectReader;
use kontiki_registry::{Context, Strategy, convert, storage_resource, strategy};
use kontiki_schema::check::drop_empty_lists;
use kontiki_schema::patch::merge;
use kontiki_schema::{ExpectedKind, Schema, Schemas, Strictness, check, decode_value, default};

use crate::input::{document, split};
use crate::oracles::{assert_same, assert_storable};

pub(super) const NOW: &str = "2026-01-01T00:00:00Z";

pub(crate) fn run(input: &[u8]) {
    let (first, second) = split(input);
    let Some(body) = document(first) else { return };
    let Some(kind) = BuiltinKind::of(&body) else {
        return;
    };
    let Some(created) = kind.decode(body).and_then(|new| create(kind.strategy, new)) else {
        return;
    };
    let mut patched = kind.serve(&created);
    let Ok(patch) = merge::parse_patch(second) else {
        return;
    };
    merge::apply(&mut patched, patch);
    if let Some(new) = kind.decode(patched) {
        for stored in update(kind.strategy, &new, &created) {
            kind.serve(&stored);
        }
    }
}

/// A built-in kind in the version of a request.
pub(super) struct BuiltinKind {
    pub(super) resource: &'static Resource,
    pub(super) schema: &'static Schema,
    pub(super) strategy: &'static dyn Strategy,
}

impl BuiltinKind {
    pub(super) fn of(object: &Value) -> Option<BuiltinKind> {
        let api_version = text(object, &["apiVersion"]);
        let resource = catalogue::by_api_version(api_version, text(object, &["kind"]))?;
        Some(BuiltinKind {
            resource,
            schema: Schemas::builtin().get(resource.group, resource.version, resource.kind)?,
            strategy: strategy(resource.group, resource.plural),
        })
    }

    /// A body with its defaults, in the stored version.
    pub(super) fn decode(&self, body: Value) -> Option<Value> {
        let expected = ExpectedKind {
            group: self.resource.group,
            version: self.resource.version,
            kind: self.resource.kind,
        };
        let decoded = decode_value(body, &[], b"", self.schema, expected, Strictness::Warn);
        let mut object = decoded.ok()?.value;
        let check = |object: &mut Value| {
            check(self.schema, object, Strictness::Ignore).expect("it was checked before");
        };
        assert_idempotent(&mut object.clone(), "checking", check);
        let stored = storage_resource(self.resource);
        let schema = Schemas::builtin().get(stored.group, stored.version, stored.kind)?;
        convert(&mut object, self.resource, stored);
        assert_idempotent(&mut object, "defaulting", |object| {
            default(schema, object);
            self.strategy.default(object);
        });
        drop_empty_lists(schema, &mut object);
        Some(object)
    }

    /// A stored object in the version of the request.
    fn serve(&self, stored: &Value) -> Value {
        let mut object = stored.clone();
        convert(&mut object, storage_resource(self.resource), self.resource);
        let (api_version, kind) = (self.resource.api_version(), self.resource.kind);
        super::protobuf::assert_round_trip(self.schema, &api_version, kind, &object);
        object
    }
}

#[track_caller]
pub(super) fn assert_idempotent(object: &mut Value, step: &str, apply: impl Fn(&mut Value)) {
    apply(object);
    let mut again = object.clone();
    apply(&mut again);
    let problem = format!("{step} @{} twice changes it", text(object, &["kind"]));
    assert_same(object, &again, &problem);
}

fn with_context<T>(subresource: &str, write: impl FnOnce(&Context<'_>) -> T) -> T {
    write(&Context {
        version: kontiki_api::KubernetesVersion::newest(),
        namespace: "default",
        user: &UserInfo::api_server(),
        subresource,
        now: NOW,
        dry_run: false,
        objects: &FakeObjectReader(Vec::new()),
        warnings: &(),
    })
}

/// The stored object, if it is valid.
pub(super) fn create(strategy: &dyn Strategy, mut new: Value) -> Option<Value> {
    let is_valid = with_context("", |cx| {
        strategy.prepare_for_create(cx, &mut new);
        strategy.begin_create(cx, &mut new).is_empty() && strategy.validate(cx, &new).is_empty()
    });
    is_valid.then(|| store(strategy, new, None))
}

/// The stored objects of an update and of an update of the status, if they are valid.
pub(super) fn update(strategy: &dyn Strategy, new: &Value, old: &Value) -> Vec<Value> {
    let mut whole = new.clone();
    let is_whole_valid = with_context("", |cx| {
        strategy.prepare_for_update(cx, &mut whole, old);
        strategy.validate_update(cx, &whole, old).is_empty()
    });
    let mut with_status = old.clone();
    let is_status_valid = new.get("status").is_some_and(|status| {
        with_status["status"] = status.clone();
        with_context("status", |cx| {
            strategy.prepare_for_status_update(cx, &mut with_status, old);
            let errors = strategy.validate_status_update(cx, &with_status, old);
            errors.is_empty()
        })
    });
    [(is_whole_valid, whole), (is_status_valid, with_status)]
        .into_iter()
        .filter(|(is_valid, _)| *is_valid)
        .map(|(_, new)| store(strategy, new, Some(old)))
        .collect()
}

/// Runs the hooks that see only valid objects.
fn store(strategy: &dyn Strategy, object: Value, old: Option<&Value>) -> Value {
    assert_storable(&object);
    strategy.warnings(&object, old);
    strategy.allocation_keys(&object);
    strategy.referenced_objects(&object);
    strategy.deletion_grace_seconds(&object, None);
    strategy.selectable_fields(&object);
    let now: Timestamp = NOW.parse().expect("a time");
    // As in upstream, the row of an IPAddress has a cell without a column.
    let kind = text(&object, &["kind"]);
    let cells = strategy.row(kind, &object, now).len();
    let extra_cells = cells.checked_sub(strategy.columns(kind).len());
    assert!(extra_cells == Some(0) || extra_cells == Some(1) && object["kind"] == "IPAddress");
    object
}
