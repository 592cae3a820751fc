//! Runs admission for CONNECT requests (`exec`, `attach`, `portforward`, `proxy`), which webhooks
//! can deny (upstream's `ConnectResource`).

use std::sync::Arc;

use kontiki_api::ApiError;
use kontiki_json::{Map, Value};

use super::{Dispatcher, ResourceRequest};
use crate::engine::options::WriteOptions;
use crate::engine::request::{RequestQuery, ResourcePath};
use crate::engine::{RequestContext, TargetObject};
use crate::kinds::kind::Kind;

impl Dispatcher {
    /// Runs admission if the subresource is an upgraded or proxied connection. Reading a log does
    /// not count as one.
    pub(super) async fn admit_connection(
        &self,
        kind: &Arc<Kind>,
        request: &ResourceRequest<'_>,
        warnings: &mut Vec<String>,
    ) -> Result<(), ApiError> {
        let path = request.path;
        let subresource = kind.resource.subresource(&path.subresource);
        let Some(subresource) = subresource.filter(|s| s.is_connection && s.name != "log") else {
            return Ok(());
        };
        let target = TargetObject {
            kind,
            namespace: &path.namespace,
            name: &path.name,
        };
        let call =
            RequestContext::new(request.user, WriteOptions::default()).with_audit(request.audit);
        let options = connect_options(subresource.kind, path, request.query);
        let admitted = self
            .engine
            .admit_connection(target, subresource.name, options, &call)
            .await;
        warnings.extend(call.take_warnings());
        admitted
    }
}

/// The options of a connection as an object, such as `PodExecOptions`.
fn connect_options(kind: &str, path: &ResourcePath, query: &RequestQuery) -> Value {
    let mut options = Map::new();
    options.insert("kind".into(), kind.into());
    options.insert("apiVersion".into(), "v1".into());
    if path.subresource == "proxy" {
        options.insert("path".into(), path.trailing_path.as_str().into());
        return Value::Object(options);
    }
    for flag in ["stdin", "stdout", "stderr", "tty"] {
        if query.flag(flag) {
            options.insert(flag.into(), true.into());
        }
    }
    let container = query.get("container");
    if !container.is_empty() {
        options.insert("container".into(), container.into());
    }
    let command: Vec<&str> = query.all("command").collect();
    if !command.is_empty() {
        options.insert("command".into(), command.into());
    }
    let ports = query.all("ports").flat_map(|list| list.split(','));
    let ports: Vec<i64> = ports.filter_map(|p| p.parse().ok()).collect();
    if !ports.is_empty() {
        options.insert("ports".into(), ports.into());
    }
    Value::Object(options)
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn query_parameters_become_the_fields_of_the_options_kind() {
        let path = |p| {
            let path = ResourcePath::parse(p).expect("an unambiguous path");
            path.expect("a resource")
        };
        let options_for =
            |kind, p, query| connect_options(kind, &path(p), &RequestQuery::parse(Some(query)));
        let exec = options_for(
            "PodExecOptions",
            "/api/v1/namespaces/a/pods/p/exec",
            "command=sh&command=-c&stdout=true&tty=false&container=c",
        );
        let expected = json!({"kind": "PodExecOptions", "apiVersion": "v1", "stdout": true, "container": "c", "command": ["sh", "-c"]});
        assert_eq!(exec, expected);
        let proxy = options_for("NodeProxyOptions", "/api/v1/nodes/n/proxy/metrics", "tty=1");
        let expected = json!({"kind": "NodeProxyOptions", "apiVersion": "v1", "path": "/metrics"});
        assert_eq!(proxy, expected);
    }
}
