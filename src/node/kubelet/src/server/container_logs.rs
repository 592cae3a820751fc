//! `/containerLogs`: finds a container in the runtime and streams its log file.

use std::sync::Arc;
use std::time::Duration;

use futures::stream;
use http::Response;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use jiff::Timestamp;
use kontiki_api::{ApiError, Reason};
use kontiki_model::core_v1;

use super::ServerState;
use super::containers::ContainerRef;
use super::query::KubeletQuery;
use super::response::{self, KubeletResponseBody, runtime_error};
use crate::pod::view::Pod;
use crate::runtime::cri::{Runtime, v1 as cri};
use crate::runtime::labels::POD_UID_LABEL;
use crate::runtime::logs::{ContainerLogReader, IsContainerRunning, LogOptions};

/// Parses the parameters of PodLogOptions.
fn options(query: &KubeletQuery, now: Timestamp) -> Result<LogOptions, ApiError> {
    let since = match (query.get("sinceTime"), query.number("sinceSeconds")?) {
        (Some(_), Some(_)) => {
            return Err(ApiError::bad_request(
                "at most one of sinceTime or sinceSeconds may be specified",
            ));
        }
        (Some(time), None) => {
            let invalid = |_| ApiError::bad_request(format!("sinceTime={time:?} is not a time"));
            Some(time.parse().map_err(invalid)?)
        }
        (None, Some(seconds)) => Some(
            now.checked_sub(Duration::from_secs(seconds))
                .unwrap_or(Timestamp::MIN),
        ),
        (None, None) => None,
    };

    Ok(LogOptions {
        follow: query.flag("follow"),
        tail_lines: query.number("tailLines")?,
        since,
        timestamps: query.flag("timestamps"),
        limit_bytes: query.number("limitBytes")?,
    })
}

/// The id of the previous container according to the pod's status.
fn previous_id(pod: Option<&Pod>, container: &str) -> Option<String> {
    let last = &pod?.container_status(container)?.last_state;
    let id = core_v1::ContainerState::of(last)
        .terminated()
        .container_id()
        .opt()?;
    Some(id.split_once("://").map_or(id, |(_, id)| id).to_owned())
}

/// Selects the current or the previous container. `found` is sorted newest first.
fn select<'a>(
    found: &'a [cri::Container],
    previous: bool,
    pod: Option<&Pod>,
    container: &str,
) -> Option<&'a cri::Container> {
    if !previous {
        return found.first();
    }
    let in_status = previous_id(pod, container).and_then(|id| found.iter().find(|c| c.id == id));
    let pod_uid = |c: &'a cri::Container| c.labels.get(POD_UID_LABEL);
    let second = || found.get(1).filter(|c| pod_uid(c) == pod_uid(&found[0]));
    in_status.or_else(second)
}

/// The error for a container without a log.
fn not_found(
    container: &ContainerRef<'_>,
    previous: bool,
    pod: Option<&Pod>,
    are_pods_listed: bool,
) -> ApiError {
    let ContainerRef {
        pod: name,
        container_name: container,
        ..
    } = container;
    let Some(pod) = pod else {
        let message = if are_pods_listed {
            format!("pod {name:?} does not exist")
        } else {
            format!("pod {name:?} is not known yet")
        };
        return ApiError::new(Reason::NotFound, message);
    };
    if pod.container(container).is_none() {
        return ApiError::new(
            Reason::NotFound,
            format!("container {container:?} not found in pod {name:?}"),
        );
    }
    if previous {
        return ApiError::bad_request(format!(
            "previous terminated container {container:?} in pod {name:?} not found"
        ));
    }
    let waiting = pod
        .container_status(container)
        .and_then(|s| s.typed_state().waiting().reason().opt());
    ApiError::bad_request(match waiting {
        Some(reason) => {
            format!("container {container:?} in pod {name:?} is waiting to start: {reason}")
        }
        None => format!("container {container:?} in pod {name:?} is not available"),
    })
}

fn running_check(runtime: &Runtime, id: &str) -> IsContainerRunning {
    let (runtime, id) = (runtime.clone(), id.to_owned());
    Box::new(move || {
        let (runtime, id) = (runtime.clone(), id.clone());
        Box::pin(async move {
            match runtime.container(&id).await {
                Ok(status) => {
                    status.is_some_and(|s| s.state() == cri::ContainerState::ContainerRunning)
                }
                // Containers keep running while the runtime restarts.
                Err(_) => true,
            }
        })
    })
}

/// Responds with the log.
pub(super) async fn handle(
    state: &Arc<ServerState>,
    container_ref: ContainerRef<'_>,
    query: &KubeletQuery,
) -> Result<Response<KubeletResponseBody>, ApiError> {
    let options = options(query, Timestamp::now())?;
    let previous = query.flag("previous");
    // `None` until the pods have been listed from the API server once.
    let pods = state.pods.list();
    let (namespace, name) = (container_ref.namespace, container_ref.pod);
    let is_named = |p: &&Arc<Pod>| p.metadata.namespace == namespace && p.metadata.name == name;
    let pod = pods.iter().flatten().find(is_named).map(|p| &**p);
    let found = container_ref.list_containers(&state.runtime).await?;
    let no_log = || not_found(&container_ref, previous, pod, pods.is_some());
    let container =
        select(&found, previous, pod, container_ref.container_name).ok_or_else(no_log)?;
    let status = state.runtime.container(&container.id).await;
    let path = status.map_err(|e| runtime_error(&e))?.map(|s| s.log_path);
    let path = path.filter(|p| !p.is_empty()).ok_or_else(no_log)?;
    let is_running = running_check(&state.runtime, &container.id);
    let reader = match ContainerLogReader::open(path.as_ref(), options, is_running).await {
        Ok(r) => r,
        // The container was created but not started.
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Err(no_log()),
        Err(e) => {
            return Err(ApiError::internal(format!(
                "the log of container {:?} cannot be read: {e}",
                container_ref.container_name
            )));
        }
    };
    let token = state.tasks.token().clone();
    let frames = stream::try_unfold(reader, move |mut reader| {
        let token = token.clone();
        async move {
            tokio::select! {
                () = token.cancelled() => Ok(None),
                read = reader.next() => Ok(read?.map(|bytes| (Frame::data(bytes), reader))),
            }
        }
    });
    Ok(response::with_content_type(
        "text/plain",
        StreamBody::new(frames).boxed_unsync(),
    ))
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use kontiki_json::Value;

    fn pod(statuses: &Value) -> Pod {
        kontiki_json::from_value(json!({
            "metadata": {"name": "p", "namespace": "n", "uid": "u"},
            "spec": {"containers": [{"name": "c"}]},
            "status": {"containerStatuses": statuses},
        }))
        .expect("a pod")
    }

    fn container(id: &str, uid: &str) -> cri::Container {
        let labels = [(POD_UID_LABEL.to_owned(), uid.to_owned())].into();
        cri::Container {
            id: id.into(),
            labels,
            ..cri::Container::default()
        }
    }

    #[test]
    fn log_options_are_parsed() {
        let now = "2026-11-20T10:00:00Z".parse().expect("a time");
        let parse = |q: &str| options(&KubeletQuery::parse(Some(q)), now);
        let got = parse("follow=true&tailLines=3&sinceSeconds=60&timestamps=true&limitBytes=9")
            .expect("valid");
        let want = LogOptions {
            follow: true,
            tail_lines: Some(3),
            since: Some("2026-11-20T09:59:00Z".parse().expect("a time")),
            timestamps: true,
            limit_bytes: Some(9),
        };
        assert_eq!(got, want);
        assert_eq!(parse("").expect("valid"), LogOptions::default());
        for wrong in [
            "tailLines=-1",
            "tailLines=x",
            "sinceTime=never",
            "sinceTime=2026-11-20T09:59:00Z&sinceSeconds=1",
        ] {
            assert_eq!(parse(wrong).map_err(|e| e.code()), Err(400), "{wrong}");
        }
    }

    #[test]
    fn the_previous_container_is_that_of_the_status_or_the_second_newest() {
        let found = [
            container("b", "u"),
            container("a", "u"),
            container("x", "old"),
        ];
        let id =
            |previous, pod: Option<&Pod>| select(&found, previous, pod, "c").map(|c| c.id.as_str());
        assert_eq!((id(false, None), id(true, None)), (Some("b"), Some("a")));
        let crashed = pod(
            &json!([{"name": "c", "lastState": {"terminated": {"containerID": "containerd://b"}}}]),
        );
        assert_eq!(id(true, Some(&crashed)), Some("b"));
        assert!(
            select(&found[1..], true, None, "c").is_none(),
            "the second newest container belongs to another pod"
        );
    }

    #[test]
    fn errors_say_why_there_is_no_log() {
        let container = ContainerRef {
            namespace: "n",
            pod: "p",
            uid: None,
            container_name: "c",
        };
        let of = |previous, pod: Option<&Pod>| {
            let e = not_found(&container, previous, pod, true);
            (e.code(), e.0.message)
        };
        assert_eq!(of(false, None).0, 404);
        let waiting =
            pod(&json!([{"name": "c", "state": {"waiting": {"reason": "ImagePullBackOff"}}}]));
        assert_eq!(
            of(false, Some(&waiting)),
            (
                400,
                r#"container "c" in pod "p" is waiting to start: ImagePullBackOff"#.into()
            )
        );
        assert_eq!(
            of(true, Some(&waiting)).1,
            r#"previous terminated container "c" in pod "p" not found"#
        );
        let other = ContainerRef {
            container_name: "d",
            ..container
        };
        assert_eq!(not_found(&other, false, Some(&waiting), true).code(), 404);
    }
}
