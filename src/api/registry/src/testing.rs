//! Helpers for the unit tests of strategies: request contexts and assertions.

pub(crate) mod cases;

use kontiki_api::field::Error;
use kontiki_api::user::{AUTHENTICATED, UserInfo};
use kontiki_cost::Lazy;
use kontiki_json::Value;
use kontiki_model::FakeObjectReader;

use crate::strategy::{Context, Strategy};

static NO_OBJECTS: FakeObjectReader = FakeObjectReader(Vec::new());

/// The context of a request in an empty cluster.
pub(crate) fn empty_cluster_context() -> Context<'static> {
    cx_with_objects(&NO_OBJECTS)
}

/// The time of [`empty_cluster_context`].
pub(crate) const NOW: &str = "2026-01-01T00:00:00Z";

static TEST_USER: Lazy<UserInfo> = Lazy::new(|| UserInfo {
    name: "someone".into(),
    groups: vec![AUTHENTICATED.into()],
    ..UserInfo::default()
});

/// The context of a request in a cluster with these objects.
pub(crate) fn cx_with_objects(objects: &FakeObjectReader) -> Context<'_> {
    Context {
        version: kontiki_api::KubernetesVersion::newest(),
        namespace: "ns",
        user: &TEST_USER,
        subresource: "",
        now: NOW,
        dry_run: false,
        objects,
        warnings: &(),
    }
}

/// The field paths of the errors.
pub(crate) fn error_paths(errors: &[Error]) -> Vec<String> {
    errors.iter().map(|e| e.field.clone()).collect()
}

/// Returns the object with defaults, and asserts that a second run changes nothing.
pub(crate) fn defaulted(strategy: &dyn Strategy, mut object: Value) -> Value {
    strategy.default(&mut object);
    let once = object.clone();
    strategy.default(&mut object);
    assert_eq!(object, once, "defaults are not idempotent");
    once
}
