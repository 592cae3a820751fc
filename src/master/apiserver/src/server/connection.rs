//! [`ClientConnection`]: decides for each request whether the client certificate of its connection
//! counts. No I/O.

use std::borrow::Cow;
use std::net::IpAddr;

use http::Method;
use jiff::Timestamp;
use kontiki_api::ObjectReader;
use kontiki_api::user::UserInfo;
use kontiki_api::well_known::NODE_LEASE_NAMESPACE;
use kontiki_auth::authenticator::ClientCertificate;
use kontiki_auth::authorizer::node::node_identity;
use kontiki_model::metadata;

use kontiki_pki::rotation::Validity;
use rustls_pki_types::CertificateDer;
use tokio::sync::watch;

use crate::engine::request::ResourcePath;
use crate::storage::deleted_nodes::NodeCertificate;

/// Further sessions are refused on a connection.
const SESSIONS_MAX: usize = 8;

/// The connection of a client.
pub(crate) struct ClientConnection {
    pub(crate) certificate: ClientCertificate,
    /// The validity of the certificate, if the cluster's CA has signed it.
    pub(crate) validity: Option<Validity>,
    /// Set if the CA has signed the certificate, and its user is a node.
    pub(crate) node_certificate: Option<NodeCertificate>,
    /// The address of the client.
    pub(crate) address: IpAddr,
    /// The certificates that the client has presented.
    pub(crate) chain: Vec<CertificateDer<'static>>,
    /// The tokens of the sessions that it has used. The end of one closes it.
    pub(crate) sessions: watch::Sender<Vec<String>>,
}

impl ClientConnection {
    /// Ties the connection to a session. Returns false if it has too many.
    pub(super) fn add_session(&self, token: &String) -> bool {
        self.sessions.send_if_modified(|all| {
            let is_added = !all.contains(token) && all.len() < SESSIONS_MAX;
            all.extend(is_added.then(|| token.clone()));
            is_added
        });
        self.sessions.borrow().contains(token)
    }

    /// When the certificate expires.
    pub(super) fn not_after(&self) -> Option<Timestamp> {
        self.validity.map(|v| v.not_after)
    }

    /// The certificate as it counts for a request at this time: a connection can outlive its
    /// certificate, and the clock can be set. `renewal` has the cluster's objects if the request is
    /// [one for a certificate](is_certificate_request).
    pub(super) fn certificate_at(
        &self,
        now: Timestamp,
        renewal: Option<&dyn ObjectReader>,
    ) -> Cow<'_, ClientCertificate> {
        use ClientCertificate::{Invalid, OutsideValidity, Valid};
        let (Valid(user) | OutsideValidity(user), Some(validity)) =
            (&self.certificate, self.validity)
        else {
            return Cow::Borrowed(&self.certificate);
        };
        let counts = (validity.not_before..=validity.not_after).contains(&now)
            || renewal.is_some_and(|objects| is_last_certificate_of_node(user, validity, objects));
        match &self.certificate {
            _ if !counts => Cow::Owned(Invalid),
            valid @ Valid(_) => Cow::Borrowed(valid),
            _ => Cow::Owned(Valid(user.clone())),
        }
    }
}

/// Whether a request creates a CertificateSigningRequest, or reads one.
pub(super) fn is_certificate_request(path: Option<&ResourcePath>, method: &Method) -> bool {
    path.is_some_and(|path| {
        let allowed = if path.name.is_empty() {
            Method::POST
        } else {
            Method::GET
        };
        path.group == "certificates.k8s.io"
            && path.resource == "certificatesigningrequests"
            && path.subresource.is_empty()
            && *method == allowed
    })
}

/// Whether the user is a node that still has its Lease, and has not renewed it after the end of
/// this certificate. Such a node was switched off, or a clock was wrong, and it may ask for a new
/// certificate. An old certificate of a node that has gone on with a newer one is refused.
fn is_last_certificate_of_node(
    user: &UserInfo,
    validity: Validity,
    objects: &dyn ObjectReader,
) -> bool {
    let lease = node_identity(user)
        .and_then(|node| objects.get("coordination.k8s.io", "leases", NODE_LEASE_NAMESPACE, node));
    let renewed = lease.as_ref().and_then(|lease| {
        // Unlike `renewTime`, these times come from the clock that has checked the certificate.
        let managers = metadata(lease).managed_fields().iter();
        managers.filter_map(|m| m.time().timestamp()).max()
    });
    renewed.is_some_and(|renewed| renewed <= validity.not_after)
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;
    use kontiki_model::FakeObjectReader;

    use super::*;

    fn at(seconds: i64) -> Timestamp {
        Timestamp::from_second(seconds).expect("a time")
    }

    #[test]
    fn a_certificate_counts_only_within_its_validity_whatever_the_time_of_the_handshake() {
        for certificate in [ClientCertificate::Valid, ClientCertificate::OutsideValidity] {
            let connection = ClientConnection {
                chain: Vec::new(),
                node_certificate: None,
                sessions: watch::Sender::default(),
                certificate: certificate(UserInfo::api_server()),
                validity: Some(Validity {
                    not_before: at(50),
                    not_after: at(100),
                }),
                address: IpAddr::from([127, 0, 0, 1]),
            };
            let counts = |now| {
                matches!(
                    *connection.certificate_at(at(now), None),
                    ClientCertificate::Valid(_)
                )
            };
            assert_eq!([49, 50, 100, 101].map(counts), [false, true, true, false]);
        }
    }

    #[test]
    fn an_expired_certificate_renews_only_a_node_that_has_not_run_since() {
        let renews = |name: &str, group: &str, renewed: i64| {
            let managers = [10, renewed].map(|time| json!({"time": at(time).to_string()}));
            let metadata =
                json!({"name": "a", "namespace": NODE_LEASE_NAMESPACE, "managedFields": managers});
            let lease = (
                "coordination.k8s.io",
                "leases",
                json!({"metadata": metadata}),
            );
            let connection = ClientConnection {
                chain: Vec::new(),
                node_certificate: None,
                sessions: watch::Sender::default(),
                certificate: ClientCertificate::OutsideValidity(UserInfo {
                    name: name.into(),
                    groups: vec![group.into()],
                    ..UserInfo::default()
                }),
                validity: Some(Validity {
                    not_before: at(50),
                    not_after: at(100),
                }),
                address: IpAddr::from([127, 0, 0, 1]),
            };
            let certificate =
                connection.certificate_at(at(200), Some(&FakeObjectReader(vec![lease])));
            matches!(*certificate, ClientCertificate::Valid(_))
        };
        assert!(renews("system:node:a", "system:nodes", 100));
        assert!(!renews("system:node:a", "system:nodes", 101), "it runs");
        assert!(!renews("system:node:b", "system:nodes", 100), "deleted");
        assert!(!renews("system:node:a", "system:masters", 100), "no node");
    }
}
