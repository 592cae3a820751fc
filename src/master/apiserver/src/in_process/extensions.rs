//! Forwards the calls of in-process components, such as the garbage collector, to extension API
//! servers over HTTPS.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::StreamExt;
use http::{Method, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use kontiki_api::object::{list, text};
use kontiki_api::{ApiError, Reason, Resource, Status};
use kontiki_json::Value;
use kontiki_reconcile::{CallError, ListPage, WatchEvent, WatchStream};

use super::InProcessApi;
use crate::dispatch::resource_not_found;
use crate::egress::aggregator::ExtensionRequest;
use crate::kinds::api_services::ApiService;

/// The maximum size of a watch event. A larger one ends the watch with an error that requires a new
/// list.
const EVENT_BYTES_MAX: usize = 4 << 20;
/// The maximum size of the body of a refused watch. A larger one is ignored.
const REFUSAL_BYTES_MAX: usize = 64 << 10;
/// How long the body of a refused watch may take. A slower one is ignored.
const REFUSAL_TIME_MAX: Duration = Duration::from_secs(5);

/// A transient error. Unless `method` is GET, it tells the caller that the request may have taken
/// effect.
fn unavailable(reason: String, method: &Method) -> CallError {
    CallError::Unavailable {
        reason,
        maybe_executed: method != Method::GET,
    }
}

/// The error for an unsuccessful response.
fn error_from_response(status: StatusCode, body: &[u8]) -> CallError {
    let api_status: Option<Value> = serde_json::from_slice(body).ok();
    match api_status.as_ref().and_then(Status::from_value) {
        Some(api_status) => CallError::Refused(ApiError(Box::new(api_status))),
        None if status == StatusCode::NOT_FOUND => CallError::Refused(resource_not_found()),
        None if status == StatusCode::GONE => CallError::Refused(ApiError::new(
            Reason::Gone,
            format!("the extension server answered {status}"),
        )),
        None => unavailable(
            format!("the extension server answered {status}"),
            &Method::POST,
        ),
    }
}

/// The error for a watch that was refused. The `Status` in the body says whether the
/// resourceVersion has expired.
async fn error_from_refused_watch<B>(response: Response<B>) -> CallError
where
    B: http_body::Body<Data = Bytes>,
    B::Error: std::error::Error + Send + Sync + 'static,
{
    let status = response.status();
    let reading = Limited::new(response.into_body(), REFUSAL_BYTES_MAX).collect();
    let body = match tokio::time::timeout(REFUSAL_TIME_MAX, reading).await {
        Ok(Ok(body)) => body.to_bytes(),
        Ok(Err(_)) | Err(_) => Bytes::new(),
    };
    error_from_response(status, &body)
}

impl InProcessApi {
    /// The APIService of the extension server that serves a resource.
    pub(super) fn extension_service(&self, resource: &Resource) -> Option<Arc<ApiService>> {
        let services = self.dispatcher.engine.kinds().api_services();
        services.served_by_extension_server(resource.group, resource.version)
    }

    async fn call_extension(
        &self,
        service: &ApiService,
        call: ExtensionRequest<'_>,
    ) -> Result<Bytes, CallError> {
        let method = call.method.clone();
        if !service.is_available {
            let reason = format!("the APIService {} is not available", service.name);
            return Err(unavailable(reason, &Method::GET));
        }
        match self
            .dispatcher
            .aggregator
            .send_buffered(service, call)
            .await
        {
            Ok((status, body)) if status.is_success() => Ok(body),
            Ok((status, body)) => Err(error_from_response(status, &body)),
            Err(reason) => Err(unavailable(reason, &method)),
        }
    }

    pub(super) async fn send_to_extension(
        &self,
        service: &ApiService,
        (method, path): (Method, &str),
        content_type: &'static str,
        body: Bytes,
    ) -> Result<Bytes, CallError> {
        let content_type = match content_type {
            "" if !body.is_empty() => "application/json",
            other => other,
        };
        let call = ExtensionRequest {
            method,
            content_type,
            body,
            ..ExtensionRequest::get(&self.user, path)
        };
        self.call_extension(service, call).await
    }

    pub(super) async fn list_from_extension(
        &self,
        service: &ApiService,
        path: &str,
    ) -> Result<ListPage, CallError> {
        let call = ExtensionRequest::get(&self.user, path);
        let body = self.call_extension(service, call).await?;
        let page: Value =
            serde_json::from_slice(&body).map_err(|e| CallError::Malformed(e.to_string()))?;
        let metadata = |key: &str| text(&page, &["metadata", key]).to_owned();
        Ok(ListPage {
            items: list(&page, &["items"])
                .iter()
                .map(|item| item.to_string().into())
                .collect(),
            resource_version: metadata("resourceVersion"),
            continue_token: metadata("continue"),
        })
    }

    pub(super) async fn watch_extension(
        &self,
        service: &ApiService,
        path: &str,
    ) -> Result<WatchStream, CallError> {
        let call = ExtensionRequest::get(&self.user, path);
        let response = self
            .dispatcher
            .aggregator
            .send_streaming(service, call)
            .await;
        let response = response.map_err(|reason| unavailable(reason, &Method::GET))?;
        if !response.status().is_success() {
            return Err(error_from_refused_watch(response).await);
        }
        let events = Events {
            body: response.into_body(),
            buffer: BytesMut::new(),
        };
        let events = futures::stream::unfold(Some(events), |events| async move {
            let mut events = events?;
            let event = events.next().await?;
            let has_ended = matches!(event, WatchEvent::Error(_));
            Some((event, (!has_ended).then_some(events)))
        });
        Ok(events.boxed())
    }
}

/// The events of a watch response, one per line.
struct Events {
    body: Incoming,
    buffer: BytesMut,
}

impl Events {
    /// The next event; `None` if the response has ended, so that a new watch can continue from the
    /// last event.
    async fn next(&mut self) -> Option<WatchEvent> {
        let mut searched = 0;
        loop {
            if let Some(end) = self.buffer[searched..].iter().position(|b| *b == b'\n') {
                let line = self.buffer.split_to(searched + end + 1);
                if line.iter().all(u8::is_ascii_whitespace) {
                    searched = 0;
                    continue;
                }
                return Some(parse_event(&line).unwrap_or_else(unreadable_event));
            }
            searched = self.buffer.len();
            if searched > EVENT_BYTES_MAX {
                return Some(unreadable_event());
            }
            if let Ok(data) = self.body.frame().await?.ok()?.into_data() {
                self.buffer.extend_from_slice(&data);
            }
        }
    }
}

/// The error for an event that is malformed or too large. A new watch would receive it again, so
/// only a new list gets past it.
fn unreadable_event() -> WatchEvent {
    WatchEvent::Error(ApiError::expired(
        "the extension server sent a watch event that cannot be read",
    ))
}

fn parse_event(line: &[u8]) -> Option<WatchEvent> {
    let event: Value = serde_json::from_slice(line).ok()?;
    let object = event.get("object")?;
    let bytes = || Bytes::from(object.to_string());
    Some(match text(&event, &["type"]) {
        "ADDED" => WatchEvent::Added(bytes()),
        "MODIFIED" => WatchEvent::Modified(bytes()),
        "DELETED" => WatchEvent::Deleted(bytes()),
        "BOOKMARK" => {
            WatchEvent::Bookmark(text(object, &["metadata", "resourceVersion"]).to_owned())
        }
        "ERROR" => WatchEvent::Error(ApiError(Box::new(Status::from_value(object)?))),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use http_body_util::Full;

    use super::*;

    const EXPIRED: &str = r#"{"kind":"Status","status":"Failure","reason":"Expired","code":410}"#;

    #[test]
    fn an_error_event_keeps_its_status() {
        let added = parse_event(br#"{"type":"ADDED","object":{"metadata":{"name":"a"}}}"#);
        assert!(matches!(added, Some(WatchEvent::Added(_))));
        let line = format!(r#"{{"type":"ERROR","object":{EXPIRED}}}"#);
        let error = parse_event(line.as_bytes());
        assert!(matches!(error, Some(WatchEvent::Error(e)) if e.reason() == Reason::Expired));
    }

    #[tokio::test]
    async fn a_watch_that_is_refused_as_expired_keeps_its_reason() {
        for (body, reason) in [(EXPIRED, Reason::Expired), ("too old", Reason::Gone)] {
            let mut response = Response::new(Full::new(Bytes::from(body)));
            *response.status_mut() = StatusCode::GONE;
            let error = error_from_refused_watch(response).await;
            assert_eq!(error.api_error().map(ApiError::reason), Some(reason));
        }
    }
}
