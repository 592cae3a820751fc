//! The page `/statusz` with the start time and version of the server, as text or as a `Statusz` of
//! `config.k8s.io` (KEP-4827). No I/O.

use http::{Response, StatusCode};
use jiff::Timestamp;
use kontiki_api::KubernetesVersion;
use kontiki_api::object::time_text;
use kontiki_json::json;

use crate::server::body::Body;
use crate::server::respond;
use crate::version;

/// The media type of the structured form.
const STRUCTURED: &str = "application/json;g=config.k8s.io;v=v1beta1;as=Statusz";
/// The other paths that show the state of the server.
const PATHS: [&str; 6] = [
    "/healthz", "/livez", "/metrics", "/readyz", "/statusz", "/version",
];

/// The page for a client with this `Accept` header.
pub(super) fn page(
    accept: &str,
    version: KubernetesVersion,
    started: Timestamp,
    now: Timestamp,
) -> Response<Body> {
    let uptime_seconds = now.duration_since(started).as_secs().max(0);
    let (started, version) = (time_text(started), version::git_version(version));
    let is_structured = |clause: &str| {
        let has = |wanted| clause.split(';').any(|part| part.trim() == wanted);
        STRUCTURED.split(';').all(has)
    };
    if accept.split(',').any(is_structured) {
        let status = json!({
            "kind": "Statusz", "apiVersion": "config.k8s.io/v1beta1", "metadata": {"name": "kontiki"},
            "startTime": started, "uptimeSeconds": uptime_seconds, "binaryVersion": version, "paths": PATHS,
        });
        return respond::with_content_type(StatusCode::OK, STRUCTURED, status.to_string());
    }
    let paths = PATHS.join(" ");
    let text = format!(
        "kontiki statusz\n\nStarted: {started}\nUp: {uptime_seconds} s\nBinary version: {version}\nPaths: {paths}\n"
    );
    respond::text(StatusCode::OK, text)
}
