//! Reads YAML for the dashboard, so that a manifest means the same there as everywhere else. Every
//! authenticated user may ask, within the limits of a request to the API.

use http::{Method, Response, StatusCode};
use kontiki_api::user::UNAUTHENTICATED;
use kontiki_api::{ApiError, Reason, UserInfo};
use kontiki_cost::RequestBudget;
use kontiki_listener::HttpRequest;
use kontiki_schema::yaml::{self, YamlError};

use crate::dispatch::{ApiRequestBody, method_not_allowed};
use crate::server::body::Body;
use crate::server::flowcontrol::FlowControlRequest;
use crate::server::respond;

pub(super) const PATH: &str = "/dashboard/api/yaml";

/// Answers with a JSON list of the documents in the body, without the empty ones.
pub(super) async fn serve(
    user: &UserInfo,
    req: HttpRequest,
    flow_request: &FlowControlRequest,
) -> Response<Body> {
    if user.is_in_group(UNAUTHENTICATED) {
        return respond::api_error(&ApiError::new(Reason::Unauthorized, "Unauthorized"));
    }
    if req.method() != Method::POST {
        return respond::api_error(&method_not_allowed());
    }
    let mut body = req.into_body();
    let body = ApiRequestBody::Incoming(&mut body, flow_request)
        .read()
        .await;
    match body.and_then(|body| kontiki_base::run_cpu_bound(|| read(&body))) {
        Ok(json) => respond::with_content_type(StatusCode::OK, "application/json", json),
        Err(error) => respond::api_error(&error),
    }
}

fn read(body: &[u8]) -> Result<String, ApiError> {
    let json = RequestBudget::DEFAULT.run(|| to_json(body));
    let json = json.map_err(|e| ApiError::new(Reason::RequestEntityTooLarge, e.to_string()))?;
    json.map_err(|error| {
        ApiError::bad_request(match error {
            YamlError::Syntax { line, reason } => {
                format!("Line {line} is not valid YAML: {reason}.")
            }
            other => format!("The text is not valid YAML: {other}."),
        })
    })
}

fn to_json(body: &[u8]) -> Result<String, YamlError> {
    let mut documents = Vec::new();
    for document in yaml::parse_documents_strict(&yaml::file_text(body)?) {
        let document = Some(document?).filter(|document| !document.is_null());
        documents.extend(document.map(|document| document.to_string()));
        // Aliases make each document larger than its text.
        kontiki_cost::charge(documents.last().map_or(0, String::len));
    }
    Ok(format!("[{}]", documents.join(",")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documents_are_read_as_kubectl_reads_them() {
        let json = read(b"[., e2, E5, 1e3, yes]\n---\n# nothing\n---\na: 0644").expect("valid");
        assert_eq!(json, r#"[[".","e2","E5",1000,true],{"a":420}]"#);
        for (text, message) in [
            ("a: b\nc: d: e", "Line 2 "),
            ("{}\n---\na: 1\na: 2", "\"a\""),
        ] {
            let error = read(text.as_bytes()).expect_err(text).to_string();
            assert!(error.contains(message), "{error}");
        }
    }

    #[test]
    fn many_documents_with_aliases_share_one_budget() {
        let document = format!("[&a {}{}]\n---\n", "x".repeat(1000), ", *a".repeat(500));
        let error = read(document.repeat(900).as_bytes()).expect_err("too large");
        assert_eq!(error.reason(), Reason::RequestEntityTooLarge);
    }
}
