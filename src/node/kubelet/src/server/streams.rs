//! `/exec`, `/attach` and `/portForward`: negotiates the protocol with the client and connects it
//! to the runtime.

use std::sync::Arc;

use http::header::{
    CONNECTION, HeaderValue, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL,
    SEC_WEBSOCKET_VERSION, UPGRADE,
};
use http::{HeaderMap, Response, StatusCode};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use kontiki_api::ApiError;
use kontiki_listener::HttpRequest;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tokio_util::codec::Framed;
use tracing::Instrument;

use super::ServerState;
use super::channel_protocol::{self, ChannelProtocol};
use super::containers::ContainerRef;
use super::port_forward;
use super::query::KubeletQuery;
use super::remote_command::{self, RequestedStreams};
use super::response::{self, KubeletResponseBody, runtime_error};
use super::spdy::{self, Codec};
use super::streaming_client::{PROTOCOL_HEADER, RuntimeConnection, connect};
use crate::runtime::cri::v1 as cri;

/// The maximum size of a WebSocket message from a client. kubectl's messages are about 32 KiB.
const MESSAGE_BYTES_MAX: usize = 4 << 20;
/// The maximum number of ports in one port-forward over channels. Channel numbers are one byte, and
/// each port uses two.
const PORTS_MAX: usize = 64;
/// The protocols above SPDY between kubelet and runtime.
const REMOTE_COMMAND: HeaderValue = HeaderValue::from_static("v4.channel.k8s.io");
const PORT_FORWARD: HeaderValue = HeaderValue::from_static("portforward.k8s.io");
/// The prefix of port-forward protocols whose SPDY connection is tunnelled through a WebSocket.
const TUNNEL_PREFIX: &str = "SPDY/3.1+";

/// The kind of a streaming request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StreamKind {
    Exec,
    Attach,
    PortForward,
}

/// The protocol that a client upgrades to.
#[derive(Clone, Debug, PartialEq, Eq)]
enum StreamUpgrade {
    /// SPDY/3.1, which is passed through to the runtime.
    Spdy,
    /// A WebSocket with its key and the offered subprotocols.
    WebSocket {
        key: HeaderValue,
        offered: Vec<String>,
    },
}

fn upgrade(headers: &HeaderMap) -> Result<StreamUpgrade, ApiError> {
    let requested = headers
        .get(UPGRADE)
        .and_then(|v| v.to_str().ok())
        .unwrap_or_default();
    if requested.eq_ignore_ascii_case(spdy::UPGRADE_PROTOCOL) {
        return Ok(StreamUpgrade::Spdy);
    }
    if !requested.eq_ignore_ascii_case("websocket") {
        return Err(ApiError::bad_request("Upgrade request required"));
    }
    if headers.get(SEC_WEBSOCKET_VERSION).is_none_or(|v| v != "13") {
        return Err(ApiError::bad_request(
            "only version 13 of WebSocket is supported",
        ));
    }
    let key = headers.get(SEC_WEBSOCKET_KEY).cloned();
    let key =
        key.ok_or_else(|| ApiError::bad_request("the header Sec-WebSocket-Key is missing"))?;
    let lists = headers
        .get_all(SEC_WEBSOCKET_PROTOCOL)
        .into_iter()
        .filter_map(|v| v.to_str().ok());
    let offered = lists
        .flat_map(|l| l.split(','))
        .map(|p| p.trim().to_owned())
        .collect();
    Ok(StreamUpgrade::WebSocket { key, offered })
}

/// How the data is framed in a WebSocket.
enum WebSocketFraming {
    Channels(ChannelProtocol),
    Tunnel { name: String, protocol: HeaderValue },
}

fn choose_framing(kind: StreamKind, offered: &[String]) -> Result<WebSocketFraming, ApiError> {
    let tunnelled = |o: &String| {
        let inner = o.strip_prefix(TUNNEL_PREFIX)?;
        Some(WebSocketFraming::Tunnel {
            name: o.clone(),
            protocol: HeaderValue::from_bytes(inner.as_bytes()).ok()?,
        })
    };
    if kind == StreamKind::PortForward
        && let Some(tunnel) = offered.iter().find_map(tunnelled)
    {
        return Ok(tunnel);
    }
    let unknown = || {
        ApiError::bad_request(format!(
            "none of the offered protocols is supported: {}",
            offered.join(", ")
        ))
    };
    channel_protocol::negotiate_protocol(offered.iter().map(String::as_str))
        .map(WebSocketFraming::Channels)
        .ok_or_else(unknown)
}

fn requested_streams(query: &KubeletQuery) -> Result<RequestedStreams, ApiError> {
    let tty = query.flag("tty");
    // A terminal has a single output stream, and the runtime rejects a separate stderr.
    let streams = RequestedStreams {
        stdin: query.flag("input"),
        stdout: query.flag("output"),
        stderr: query.flag("error") && !tty,
        tty,
    };
    if !streams.stdin && !streams.stdout && !streams.stderr {
        return Err(ApiError::bad_request(
            "you must specify at least 1 of stdin, stdout, stderr",
        ));
    }
    Ok(streams)
}

/// The ports of a port-forward over channels.
fn ports(query: &KubeletQuery) -> Result<Vec<u16>, ApiError> {
    let invalid = |p: &str| ApiError::bad_request(format!("{p:?} is not a port"));
    let list = query
        .all("port")
        .chain(query.all("ports"))
        .flat_map(|p| p.split(','));
    let ports: Vec<u16> = list
        .map(|p| p.parse().ok().filter(|n| *n != 0).ok_or_else(|| invalid(p)))
        .collect::<Result<_, _>>()?;
    match ports.len() {
        0 => Err(ApiError::bad_request(
            "query parameter \"port\" is required",
        )),
        1..=PORTS_MAX => Ok(ports),
        _ => Err(ApiError::bad_request(format!(
            "at most {PORTS_MAX} ports can be forwarded at a time"
        ))),
    }
}

/// Requests a stream from the runtime. Returns its URL.
async fn runtime_url(
    state: &ServerState,
    kind: StreamKind,
    container: ContainerRef<'_>,
    query: &KubeletQuery,
    streams: RequestedStreams,
) -> Result<String, ApiError> {
    let runtime = &state.runtime;
    let RequestedStreams {
        stdin,
        stdout,
        stderr,
        tty,
    } = streams;
    let url = match kind {
        StreamKind::Exec => {
            let cmd: Vec<String> = query.all("command").map(str::to_owned).collect();
            if cmd.is_empty() {
                return Err(ApiError::bad_request("you must specify a command"));
            }
            let container_id = container.newest_container_id(runtime).await?;
            runtime
                .exec(cri::ExecRequest {
                    container_id,
                    cmd,
                    tty,
                    stdin,
                    stdout,
                    stderr,
                })
                .await
                .map(|a| a.url)
        }
        StreamKind::Attach => {
            let container_id = container.newest_container_id(runtime).await?;
            runtime
                .attach(cri::AttachRequest {
                    container_id,
                    stdin,
                    tty,
                    stdout,
                    stderr,
                })
                .await
                .map(|a| a.url)
        }
        StreamKind::PortForward => {
            let pod_sandbox_id = container.ready_sandbox_id(runtime).await?;
            runtime
                .port_forward(cri::PortForwardRequest {
                    pod_sandbox_id,
                    port: Vec::new(),
                })
                .await
                .map(|a| a.url)
        }
    };
    url.map_err(|e| runtime_error(&e))
}

fn switching_protocols(upgrade: &'static str) -> Response<KubeletResponseBody> {
    let mut response = Response::new(response::full_body(""));
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(UPGRADE, HeaderValue::from_static(upgrade));
    response
}

fn switching_to_websocket(key: &HeaderValue, protocol: &str) -> Response<KubeletResponseBody> {
    let mut response = switching_protocols("websocket");
    let accept = HeaderValue::from_bytes(derive_accept_key(key.as_bytes()).as_bytes())
        .expect("base64 is a header's value");
    response.headers_mut().insert(SEC_WEBSOCKET_ACCEPT, accept);
    if let (false, Ok(name)) = (
        protocol.is_empty(),
        HeaderValue::from_bytes(protocol.as_bytes()),
    ) {
        response.headers_mut().insert(SEC_WEBSOCKET_PROTOCOL, name);
    }
    response
}

async fn websocket(io: TokioIo<Upgraded>) -> remote_command::ClientSocket {
    let limits = WebSocketConfig::default()
        .max_message_size(Some(MESSAGE_BYTES_MAX))
        .max_frame_size(Some(MESSAGE_BYTES_MAX))
        .read_buffer_size(32 << 10)
        .write_buffer_size(0);
    WebSocketStream::from_raw_socket(io, Role::Server, Some(limits)).await
}

/// Handles a request for a stream. The client's connection is upgraded after the runtime has
/// accepted the stream.
pub(super) async fn handle(
    state: &Arc<ServerState>,
    kind: StreamKind,
    container: ContainerRef<'_>,
    query: &KubeletQuery,
    mut req: HttpRequest,
) -> Result<Response<KubeletResponseBody>, ApiError> {
    let upgrade = upgrade(req.headers())?;
    let streams = if kind == StreamKind::PortForward {
        RequestedStreams::default()
    } else {
        requested_streams(query)?
    };
    // The client may retry after 1 second.
    let too_many = || ApiError::too_many_requests("too many streams are open on this node", 1);
    let permit = state
        .stream_permits
        .clone()
        .try_acquire_owned()
        .map_err(|_| too_many())?;
    let (framing, key) = match &upgrade {
        StreamUpgrade::Spdy => (None, None),
        StreamUpgrade::WebSocket { key, offered } => {
            (Some(choose_framing(kind, offered)?), Some(key))
        }
    };
    let ports = match (&framing, kind) {
        (Some(WebSocketFraming::Channels(_)), StreamKind::PortForward) => ports(query)?,
        _ => Vec::new(),
    };
    let protocols: Vec<HeaderValue> = match &framing {
        None => req
            .headers()
            .get_all(PROTOCOL_HEADER)
            .iter()
            .cloned()
            .collect(),
        Some(WebSocketFraming::Tunnel { protocol, .. }) => vec![protocol.clone()],
        Some(WebSocketFraming::Channels(_)) if kind == StreamKind::PortForward => {
            vec![PORT_FORWARD]
        }
        Some(WebSocketFraming::Channels(_)) => vec![REMOTE_COMMAND],
    };
    let url = runtime_url(state, kind, container, query, streams).await?;
    let RuntimeConnection { mut headers, io } = connect(&url, &protocols, &state.tasks).await?;
    let protocol = match &framing {
        None => "",
        Some(WebSocketFraming::Tunnel { name, .. }) => name,
        Some(WebSocketFraming::Channels(p)) => p.name,
    };
    let response = match key {
        None => {
            let mut r = switching_protocols(spdy::UPGRADE_PROTOCOL);
            r.headers_mut().extend(
                headers
                    .remove(PROTOCOL_HEADER)
                    .map(|v| (PROTOCOL_HEADER, v)),
            );
            r
        }
        Some(key) => switching_to_websocket(key, protocol),
    };
    let client = hyper::upgrade::on(&mut req);
    let token = state.tasks.token().clone();
    let stream = async move {
        let work = async {
            let mut client = match client.await {
                Ok(c) => TokioIo::new(c),
                Err(e) => {
                    return tracing::debug!(error = %e, "a client disconnected before its stream started");
                }
            };
            match framing {
                None => {
                    let mut io = io;
                    if let Err(e) = tokio::io::copy_bidirectional(&mut client, &mut io).await {
                        tracing::debug!(error = %e, "a stream failed");
                    }
                }
                Some(WebSocketFraming::Tunnel { .. }) => {
                    port_forward::tunnel(websocket(client).await, io).await;
                }
                Some(WebSocketFraming::Channels(p)) => {
                    let runtime = Framed::new(io, Codec::default());
                    let client = websocket(client).await;
                    if kind == StreamKind::PortForward {
                        port_forward::forward_channels(client, p, runtime, &ports).await;
                    } else {
                        remote_command::run(client, p, runtime, streams).await;
                    }
                }
            }
        };
        tokio::select! {
            () = token.cancelled() => {}
            () = work => {}
        }
        drop(permit);
    };
    state
        .tasks
        .spawn_transient("kubelet stream", stream.in_current_span());
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        pairs
            .iter()
            .map(|(k, v)| {
                (
                    http::HeaderName::from_static(k),
                    HeaderValue::from_static(v),
                )
            })
            .collect()
    }

    #[test]
    fn the_upgrade_is_spdy_or_websocket() {
        assert_eq!(
            upgrade(&headers(&[("upgrade", "SPDY/3.1")])).expect("valid"),
            StreamUpgrade::Spdy
        );
        let ws = [
            ("upgrade", "WebSocket"),
            ("sec-websocket-version", "13"),
            ("sec-websocket-key", "k"),
        ];
        let offers = [
            &ws[..],
            &[(
                "sec-websocket-protocol",
                "v5.channel.k8s.io, v4.channel.k8s.io",
            )],
        ]
        .concat();
        let offered = vec![
            "v5.channel.k8s.io".to_owned(),
            "v4.channel.k8s.io".to_owned(),
        ];
        let want = StreamUpgrade::WebSocket {
            key: HeaderValue::from_static("k"),
            offered,
        };
        assert_eq!(upgrade(&headers(&offers)).expect("valid"), want);
        for missing in 0..3 {
            let rest: Vec<_> = ws
                .iter()
                .enumerate()
                .filter(|(i, _)| *i != missing)
                .map(|(_, p)| *p)
                .collect();
            assert_eq!(upgrade(&headers(&rest)).map_err(|e| e.code()), Err(400));
        }
    }

    #[test]
    fn port_forward_uses_a_tunnel_or_channels() {
        let of = |kind, offered: &[&str]| match choose_framing(
            kind,
            &offered.iter().map(|o| (*o).to_owned()).collect::<Vec<_>>(),
        ) {
            Ok(WebSocketFraming::Tunnel { protocol, .. }) => {
                format!("tunnel {}", protocol.to_str().expect("text"))
            }
            Ok(WebSocketFraming::Channels(p)) => p.name.to_owned(),
            Err(e) => e.code().to_string(),
        };
        assert_eq!(
            of(StreamKind::PortForward, &["SPDY/3.1+portforward.k8s.io"]),
            "tunnel portforward.k8s.io"
        );
        assert_eq!(
            of(StreamKind::PortForward, &["v4.channel.k8s.io"]),
            "v4.channel.k8s.io"
        );
        assert_eq!(
            of(StreamKind::Exec, &["SPDY/3.1+portforward.k8s.io"]),
            "400"
        );
    }

    #[test]
    fn a_terminal_has_one_output() {
        let of = |q| requested_streams(&KubeletQuery::parse(Some(q))).map_err(|e| e.code());
        let streams = RequestedStreams {
            stdin: true,
            stdout: true,
            stderr: false,
            tty: true,
        };
        assert_eq!(of("input=1&output=1&error=1&tty=1"), Ok(streams));
        assert_eq!(of("tty=1"), Err(400));
    }

    #[test]
    fn ports_are_valid_and_limited_in_number() {
        let of = |q: &str| ports(&KubeletQuery::parse(Some(q))).map_err(|e| e.code());
        assert_eq!(of("port=80&port=81,82"), Ok(vec![80, 81, 82]));
        for wrong in [
            "",
            "port=0",
            "port=x",
            "port=65536",
            &"port=1&".repeat(PORTS_MAX + 1),
        ] {
            assert_eq!(of(wrong), Err(400), "{wrong}");
        }
    }
}
