//! Connects the listener to the router: verifies the certificate of each client, and tells the
//! listener which clients have authenticated.

use std::borrow::Cow;
use std::pin::pin;
use std::sync::Arc;

use kontiki_auth::authenticator::ClientCertificate;
use kontiki_base::Metrics;
use kontiki_listener::{
    FiniteBody, HttpListener, HttpPeer, HttpRequest, HttpTransport, RequestHandler,
};
use kontiki_pki::CertificateSummary;
use kontiki_pki::rotation::Validity;
use rustls::ServerConfig;
use tokio::sync::watch;
use tracing::Instrument;

use crate::engine::request::{RequestQuery, ResourcePath};
use crate::server::connection::ClientConnection;
use crate::server::router::{Authenticated, Router};
use crate::storage::deleted_nodes::NodeCertificate;

/// The API server's listener, with its metrics registered.
pub(crate) fn new(tls: ServerConfig, metrics: &Metrics) -> HttpListener {
    let listener = HttpListener::new(HttpTransport::Tls(Arc::new(tls)));
    metrics.register(
        "apiserver_connections",
        "Open connections",
        listener.open_connections.clone(),
    );
    metrics.register(
        "apiserver_connections_over_limit",
        "Connections that were refused or closed because of a connection limit.",
        listener.over_limit.clone(),
    );
    metrics.register(
        "apiserver_tls_handshake_errors",
        "TLS handshakes that failed",
        listener.handshakes_failed.clone(),
    );
    listener
}

/// The handler of one client's requests.
pub(crate) fn handler(router: Arc<Router>, peer: Arc<HttpPeer>) -> impl RequestHandler + use<> {
    let chain = Some(&peer.certificates[..]).filter(|chain| !chain.is_empty());
    let mut certificate = router.client_certificates.verify(chain);
    let (sessions, own_router) = (watch::Sender::default(), router.clone());
    let used_sessions = sessions.subscribe();
    let summary = chain.and_then(|chain| CertificateSummary::from_der(&chain[0]));
    let mut is_revocable = false;
    let mut is_revoked = false;
    match summary.filter(|_| certificate != ClientCertificate::Invalid) {
        Some(_) if router.revocations.refuses(&peer.certificates[0]) => {
            certificate = ClientCertificate::Invalid;
            is_revoked = true;
        }
        Some(summary) => {
            is_revocable = true;
            if let ClientCertificate::Valid(user) = &certificate {
                peer.set_user(&user.name);
                router
                    .recent_clients
                    .record_connection(summary, peer.address);
            }
        }
        None => {}
    }
    let node_certificate = chain.filter(|_| is_revocable);
    let node_certificate = node_certificate.and_then(|chain| NodeCertificate::of(&chain[0]));
    let node_deleted = router.deleted_nodes.wait_for_end(node_certificate.clone());
    // A connection keeps its verdict, so a client has to connect again for another one.
    let revocation_changed = (router.revocations).wait_for_change(&peer.certificates, is_revoked);
    peer.close_when(async move {
        tokio::select! {
         () = revocation_changed, if is_revocable || is_revoked => {}
         () = node_deleted => {}
         () = own_router.wait_for_end_of_session(used_sessions) => {}
        }
    });
    let signed = chain.filter(|_| certificate != ClientCertificate::Invalid);
    let validity = signed.and_then(|chain| Validity::from_der(&chain[0]).ok());
    let client = ClientConnection {
        certificate,
        validity,
        node_certificate,
        address: peer.address,
        chain: peer.certificates.clone(),
        sessions,
    };
    let connection = Arc::new((router, client, peer));
    move |request: HttpRequest| {
        let connection = connection.clone();
        async move {
            let (router, client, peer) = &*connection;
            let span = kontiki_traces::request_span(&request, &logged_path(request.uri().path()));
            let serving = pin!(router.serve(client, request));
            let mut response = serving.instrument(span.clone()).await;
            kontiki_traces::record_status(&span, response.status());
            if let Some(Authenticated(user)) = response.extensions().get() {
                peer.set_user(user);
            }
            if let Some(memory_bytes) = response.body().memory_if_finite_in_parts() {
                response
                    .extensions_mut()
                    .insert(FiniteBody { memory_bytes });
            }
            Ok(response)
        }
    }
}

/// Leaves out the rest of a proxied path, which belongs to an application and may have its secrets.
fn logged_path(path: &str) -> Cow<'_, str> {
    // This runs for each request, and few need to be parsed.
    if !path.contains("/proxy") && !path.contains('%') {
        return path.into();
    }
    match ResourcePath::parse(path) {
        Ok(Some(resource)) => resource.uri(&RequestQuery::default()).into(),
        Ok(None) => path.into(),
        Err(_) => "".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_span_has_no_path_of_an_application() {
        let proxy = "/api/v1/namespaces/a/services/web/proxy";
        assert_eq!(logged_path(&format!("{proxy}/reset/secret")), proxy);
        assert_eq!(logged_path("/readyz"), "/readyz");
    }
}
