//! [`Environment`]: a namespace with policies, a user, or objects that others refer to. In one,
//! generated objects meet the admission plugins that an empty namespace leaves idle.

use std::sync::LazyLock;

use kontiki_json::{Map, Value, json};
use kontiki_schema::yaml;
use serde::Deserialize;

use super::request::{ADMINISTRATOR, JSON, MERGE_PATCH, NAMESPACE, Request};

/// An item of `environments.yaml`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Environment {
    /// Follows the kind in the output, as in `Pod with quotas`.
    pub(super) name: String,
    pub(super) namespace: String,
    /// Those of the namespace.
    labels: Map,
    /// Sends the changes. The administrator creates the objects that are changed.
    user: Option<String>,
    /// The paths of collections, and the objects that are created in them before all cases.
    fixtures: Vec<(String, Value)>,
    /// The specs of ResourceQuotas. Nothing of them is used at the start of a case.
    quotas: Vec<Value>,
    /// The starts of the paths of the fields that the plugins read.
    pub(super) focus: Vec<String>,
    /// Valid objects from which the generated ones grow.
    pub(super) objects: Vec<Value>,
}

/// The first has no policies, and the objects of `objects.yaml`.
pub(super) static ENVIRONMENTS: LazyLock<Vec<Environment>> = LazyLock::new(|| {
    let plain = Environment {
        namespace: NAMESPACE.into(),
        objects: yaml::decode(include_str!("objects.yaml")).expect("the objects are valid"),
        ..Environment::default()
    };
    let others: Vec<Environment> =
        yaml::decode(include_str!("environments.yaml")).expect("the environments are valid");
    std::iter::once(plain).chain(others).collect()
});

impl Environment {
    pub(super) fn user(&self) -> &str {
        self.user.as_deref().unwrap_or(ADMINISTRATOR)
    }

    /// The requests that create it.
    pub(super) fn fixtures(&self) -> Vec<Request> {
        let create = |path: &str, object| Request::new("POST", path).with_body(JSON, object);
        let namespace = json!({"metadata": {"name": self.namespace, "labels": self.labels}});
        let accounts = format!("/api/v1/namespaces/{}/serviceaccounts", self.namespace);
        let mut requests = vec![
            create("/api/v1/namespaces", namespace),
            create(&accounts, json!({"metadata": {"name": "default"}})),
        ];
        let others = self.fixtures.iter();
        requests.extend(others.map(|(path, object)| create(path, object.clone())));
        requests.extend(self.quotas.iter().enumerate().map(|(i, spec)| {
            let quota = json!({"metadata": {"name": i.to_string()}, "spec": spec});
            create(&self.quotas_path(), quota)
        }));
        requests.extend(self.release_quotas());
        requests
    }

    /// The requests that set the usage of its quotas to zero, as their controller would.
    pub(super) fn release_quotas(&self) -> impl Iterator<Item = Request> {
        self.quotas.iter().enumerate().map(|(i, spec)| {
            let hard = &spec["hard"];
            let names = hard.as_object().into_iter().flat_map(Map::keys);
            let used: Map = names.map(|name| (name.into(), "0".into())).collect();
            Request::new("PATCH", format!("{}/{i}/status", self.quotas_path()))
                .with_body(MERGE_PATCH, json!({"status": {"hard": hard, "used": used}}))
        })
    }

    /// The request that shows what a write has been charged, if there are quotas.
    pub(super) fn read_quotas(&self) -> Option<Request> {
        (!self.quotas.is_empty()).then(|| Request::new("GET", self.quotas_path()))
    }

    fn quotas_path(&self) -> String {
        format!("/api/v1/namespaces/{}/resourcequotas", self.namespace)
    }
}
