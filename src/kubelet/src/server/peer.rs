//! Identifies the client of a TLS connection by its certificate. No I/O.

use kontiki_api::user::{AUTHENTICATED, MASTERS, UserInfo};
use kontiki_pki::Subject;
use rustls_pki_types::CertificateDer;

/// The user of the API server's client certificate.
const API_SERVER_USER: &str = "kube-apiserver-kubelet-client";

/// The client of a connection, with the user of its certificate, which the TLS handshake has verified against the cluster's CA.
#[derive(Clone, Debug, Default)]
pub(super) struct Peer(Option<UserInfo>);

impl Peer {
    pub(super) fn of(certificates: Option<&[CertificateDer<'_>]>) -> Peer {
        let first = certificates.and_then(<[_]>::first);
        Peer(first.and_then(|c| Subject::from_certificate(c).ok().map(user)))
    }

    /// The user of the certificate, if the client has one.
    pub(super) fn user(&self) -> Option<&UserInfo> {
        self.0.as_ref()
    }

    /// Whether the client is the API server or in the group `system:masters`. Both have full access without a SubjectAccessReview, so even
    /// while no API server is available.
    pub(super) fn is_privileged(&self) -> bool {
        let is_privileged = |u: &UserInfo| u.name == API_SERVER_USER || u.is_in(MASTERS);
        self.0.as_ref().is_some_and(is_privileged)
    }
}

fn user(subject: Subject) -> UserInfo {
    let mut groups = subject.groups;
    groups.push(AUTHENTICATED.to_owned());
    UserInfo {
        name: subject.user,
        groups,
        ..UserInfo::default()
    }
}

#[cfg(test)]
impl Peer {
    /// A client with a certificate of this user and group.
    pub(super) fn fake(name: &str, group: &str) -> Peer {
        Peer(Some(user(Subject {
            user: name.into(),
            groups: vec![group.into()],
        })))
    }
}
