//! Runs a probe or lifecycle hook once: an HTTP, TCP or gRPC request to the pod, or a command in
//! the container.

use std::time::Duration;

use kontiki_http::Connection;

use crate::pod::view::{
    Container, ExecAction, GrpcAction, HttpGetAction, PortRef, TcpSocketAction,
};
use crate::runtime::cri::Runtime;

mod http_get;

/// The maximum number of bytes read from a response or from a command's output.
const RESPONSE_BYTES_MAX: usize = 10 << 10;

crate::generated::generated_module! {
    /// The generated messages of the gRPC health protocol.
    mod health = "grpc.health.v1";
}

/// The container that a probe or hook targets.
#[derive(Clone, Debug)]
pub struct ProbeTarget<'a> {
    /// The runtime.
    pub runtime: &'a Runtime,
    /// The container's spec.
    pub container: &'a Container,
    /// The container ID.
    pub id: &'a str,
    /// The pod's address.
    pub ip: &'a str,
}

impl ProbeTarget<'_> {
    /// The host and the port number of an action. The host defaults to the pod's address.
    fn address<'a>(
        &'a self,
        host: Option<&'a str>,
        port: &PortRef,
    ) -> Result<(&'a str, u16), String> {
        let port = port.resolve(self.container);
        let port = port.ok_or("the container has no port with this name")?;
        Ok((host.filter(|h| !h.is_empty()).unwrap_or(self.ip), port))
    }
}

/// `HOST:PORT` as in a URL.
fn authority(host: &str, port: u16) -> String {
    if host.contains(':') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

/// The action of a probe or hook.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub enum ProbeAction<'a> {
    Exec(&'a ExecAction),
    HttpGet(&'a HttpGetAction),
    /// The request of a lifecycle hook, which succeeds with any status code.
    HttpHook(&'a HttpGetAction),
    TcpSocket(&'a TcpSocketAction),
    Grpc(&'a GrpcAction),
}

/// An action that has not succeeded. The text is the message of an event.
#[derive(Debug, thiserror::Error)]
pub enum ActionError {
    /// The action has failed or timed out.
    #[error("{0}")]
    Failed(String),
    /// The runtime has not executed the command, so the state of the container is unknown.
    #[error("{0}")]
    NotExecuted(String),
}

/// Runs an action once. A success may come with a warning.
///
/// # Errors
/// See [`ActionError`].
pub async fn run_action(
    target: &ProbeTarget<'_>,
    action: ProbeAction<'_>,
    timeout: Duration,
) -> Result<Option<String>, ActionError> {
    if let ProbeAction::Exec(e) = action {
        return exec(target, e, timeout).await.map(|()| None);
    }
    let mut warning = None;
    let result = async {
        match action {
            ProbeAction::Exec(_) => Ok(()),
            ProbeAction::HttpGet(h) => match http_get::status_after_redirects(target, h).await? {
                (200..300, _) => Ok(()),
                (300..400, body) => {
                    let body = String::from_utf8_lossy(&body);
                    warning = Some(format!("Probe terminated redirects, Response body: {body}"));
                    Ok(())
                }
                (status, _) => Err(format!("HTTP probe failed with statuscode: {status}")),
            },
            ProbeAction::HttpHook(h) => http_get::status_after_redirects(target, h).await.map(drop),
            ProbeAction::TcpSocket(s) => {
                let (host, port) = target.address(s.host.as_deref(), &s.port)?;
                connect_tcp(host, port).await.map(drop)
            }
            ProbeAction::Grpc(g) => grpc(target, g).await,
        }
    };
    match tokio::time::timeout(timeout, result).await {
        Ok(result) => result.map(|()| warning).map_err(ActionError::Failed),
        Err(_) => Err(ActionError::Failed(format!(
            "no response within {} s (context deadline exceeded)",
            timeout.as_secs()
        ))),
    }
}

/// Runs a hook. The error is the message of its event.
pub(crate) async fn run_hook(
    target: &ProbeTarget<'_>,
    handler: &crate::pod::view::LifecycleHandler,
    timeout: Duration,
) -> Result<(), String> {
    let action = match (
        &handler.exec,
        &handler.http_get,
        &handler.tcp_socket,
        &handler.sleep,
    ) {
        (Some(e), ..) => ProbeAction::Exec(e),
        // Unlike an HTTP probe, a hook succeeds with any status code.
        (_, Some(g), ..) => ProbeAction::HttpHook(g),
        (_, _, Some(s), _) => ProbeAction::TcpSocket(s),
        (_, _, _, Some(s)) => {
            tokio::time::sleep(Duration::from_secs(s.seconds).min(timeout)).await;
            return Ok(());
        }
        _ => return Ok(()),
    };
    let result = run_action(target, action, timeout).await;
    result.map(drop).map_err(|e| e.to_string())
}

async fn exec(
    target: &ProbeTarget<'_>,
    e: &ExecAction,
    timeout: Duration,
) -> Result<(), ActionError> {
    let response = target
        .runtime
        .exec_sync(target.id, &e.command, timeout)
        .await;
    match response {
        Ok(output) if output.exit_code == 0 => Ok(()),
        Ok(output) => {
            let mut out = output.stdout;
            out.extend(output.stderr);
            out.truncate(RESPONSE_BYTES_MAX);
            Err(ActionError::Failed(
                String::from_utf8_lossy(&out).into_owned(),
            ))
        }
        Err(e) if e.is_timeout() => Err(ActionError::Failed(format!(
            "command timed out after {} s",
            timeout.as_secs()
        ))),
        Err(e) => Err(ActionError::NotExecuted(e.to_string())),
    }
}

async fn connect_tcp(host: &str, port: u16) -> Result<Connection, String> {
    Connection::direct((host, port))
        .await
        .map_err(|e| format!("dial tcp {host}:{port}: {e}"))
}

async fn grpc(target: &ProbeTarget<'_>, action: &GrpcAction) -> Result<(), String> {
    let url = format!("http://{}", authority(target.ip, action.port));
    let endpoint = tonic::transport::Endpoint::from_shared(url).map_err(|e| e.to_string())?;
    let channel = endpoint.connect().await.map_err(|e| e.to_string())?;
    let request = health::HealthCheckRequest {
        service: action.service.clone().unwrap_or_default(),
    };
    let mut client = health::health_client::HealthClient::new(channel);
    let response = client.check(request).await;
    let response = response.map_err(|s| s.message().to_owned())?;
    match response.into_inner().status() {
        health::health_check_response::ServingStatus::Serving => Ok(()),
        other => Err(format!(
            "service unhealthy (responded with {:?})",
            other.as_str_name()
        )),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    async fn server(response: &'static str) -> (u16, tokio::task::JoinHandle<String>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("bound").port();
        let served = tokio::spawn(async move {
            let (mut s, _) = listener.accept().await.expect("a connection");
            let mut buffer = vec![0; 4096];
            let n = s.read(&mut buffer).await.expect("a request");
            s.write_all(response.as_bytes()).await.expect("sent");
            String::from_utf8_lossy(&buffer[..n]).into_owned()
        });
        (port, served)
    }

    async fn probe(action: ProbeAction<'_>) -> Result<Option<String>, ActionError> {
        let runtime = Runtime::new(std::path::Path::new("/nonexistent.sock"));
        let container = Container::default();
        let target = ProbeTarget {
            runtime: &runtime,
            container: &container,
            id: "x",
            ip: "127.0.0.1",
        };
        run_action(&target, action, Duration::from_secs(5)).await
    }

    #[tokio::test]
    async fn http_probes_succeed_by_status_code() {
        for (response, good) in [
            ("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok", true),
            ("HTTP/1.1 302 Found\r\nContent-Length: 0\r\n\r\n", true),
            ("HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n", false),
        ] {
            let (port, served) = server(response).await;
            let h = HttpGetAction {
                port: PortRef::Number(port),
                path: Some("/healthz".into()),
                ..HttpGetAction::default()
            };
            assert_eq!(
                probe(ProbeAction::HttpGet(&h)).await.is_ok(),
                good,
                "{response}"
            );
            let request = served.await.expect("served");
            assert!(
                request.starts_with("GET /healthz HTTP/1.1")
                    && request.contains("user-agent: kube-probe/"),
                "{request}"
            );
        }
    }

    #[tokio::test]
    async fn redirects_are_followed_on_the_same_host_and_hooks_accept_any_status() {
        for (host, is_hook, good) in [
            ("127.0.0.1", false, false),
            ("localhost", false, true),
            ("127.0.0.1", true, true),
        ] {
            let (failing, _served) =
                server("HTTP/1.1 500 Error\r\nContent-Length: 0\r\n\r\n").await;
            let redirect = format!(
                "HTTP/1.1 302 Found\r\nLocation: http://{host}:{failing}/x\r\nContent-Length: 0\r\n\r\n"
            );
            let (port, _served) = server(redirect.leak()).await;
            let get = HttpGetAction {
                port: PortRef::Number(port),
                ..HttpGetAction::default()
            };
            let action = if is_hook {
                ProbeAction::HttpHook(&get)
            } else {
                ProbeAction::HttpGet(&get)
            };
            let result = probe(action).await;
            assert_eq!(result.is_ok(), good, "{host} {is_hook}");
            assert_eq!(matches!(result, Ok(Some(_warning))), host == "localhost");
        }
    }

    #[tokio::test]
    async fn tcp_probes_succeed_if_the_connection_does() {
        let (port, _served) = server("").await;
        let s = TcpSocketAction {
            port: PortRef::Number(port),
            host: None,
        };
        probe(ProbeAction::TcpSocket(&s)).await.expect("connects");
        // A reserved port is bound, but refuses connections.
        let closed = kontiki_base::testing::reserve_tcp_port()
            .expect("a port")
            .port();
        let s = TcpSocketAction {
            port: PortRef::Number(closed),
            host: None,
        };
        assert!(probe(ProbeAction::TcpSocket(&s)).await.is_err());
    }

    #[tokio::test]
    async fn a_command_has_not_failed_while_the_runtime_is_down() {
        let result = probe(ProbeAction::Exec(&ExecAction::default())).await;
        assert!(
            matches!(result, Err(ActionError::NotExecuted(_))),
            "{result:?}"
        );
    }
}
