//! The cluster's public key infrastructure: its CAs, the certificates that they issue, kubeconfigs,
//! bootstrap tokens.
//!
//! Entry points: [`Ca`] issues certificates, [`Identity`] is a certificate with its key, [`Pki`]
//! has the files of a master, [`ClusterKeys`] the keys that all masters share, [`EncryptionKey`]
//! encrypts data at rest, [`BootstrapToken`] authenticates machines that join.
//!
//! Invariants: keys are written with mode 0600 and renamed into place, so that a crash leaves the
//! old file or the new one. An existing file is never replaced by a new CA: if it cannot be read,
//! the error names it.

pub mod bootstrap;
pub mod ca;
mod ca_rotation;
pub mod cluster_keys;
pub mod csr;
mod derived_ca;
pub mod ecdsa;
pub mod encryption;
pub mod files;
mod inherited;
pub mod kubeconfig;
mod master_pki;
mod peer_key;
mod pem;
pub mod pod_certificate;
mod revocation;
// Renewal of a certificate: when it is due, and the key and signing request for its replacement.
pub mod rotation;
// Issues certificates for certificate signing requests.
mod setup_code;
pub mod sign;
pub mod subject;
pub mod tls;
pub mod trust_bundle;

pub use bootstrap::BootstrapToken;
pub use ca::{
    Ca, CertificateProfile, Identity, Lifetime, MACHINE_API_DNS_NAME, MASTER_API_DNS_NAME,
};
pub use ca_rotation::ClusterTrust;
pub use cluster_keys::{ClusterKeys, RotationPhase};
pub use encryption::{EncryptionKey, WrappingKey};
pub use inherited::inherited_key_id;
pub use master_pki::Pki;
pub use peer_key::{PeerKey, PeerKeyFiles};
pub use revocation::{Revocation, RevocationList};
pub use setup_code::{InvalidSetupCode, SetupCode};
pub use subject::{CertificateSubject, CertificateSummary};

/// Errors of keys and certificates.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file could not be read.
    #[error("cannot read {path}")]
    Read {
        /// The file.
        path: String,
        /// The error of the system.
        #[source]
        source: std::io::Error,
    },
    /// A file could not be written.
    #[error("cannot write {path}")]
    Write {
        /// The file.
        path: String,
        /// The error of the system.
        #[source]
        source: std::io::Error,
    },
    /// The content of a file is not valid.
    #[error(
        "{path} is not usable: {why}; restore it from a backup, or move it away to create a new one"
    )]
    Malformed {
        /// The file.
        path: String,
        /// The reason.
        why: String,
    },
    /// A certificate without its key, or a key without its certificate.
    #[error(
        "{present} exists, but {missing} does not; restore it from a backup, or move both away to create new ones"
    )]
    IncompletePair {
        /// The file that exists.
        present: String,
        /// The file that is missing.
        missing: String,
    },
    /// A certificate could not be issued.
    #[error("cannot issue a certificate for {subject}")]
    Issue {
        /// The certificate's common name.
        subject: String,
        /// The reason.
        #[source]
        source: rcgen::Error,
    },
    /// PEM or DER that is not a certificate or key.
    #[error("not a usable {what}: {why}")]
    Parse {
        /// The expected kind of content.
        what: &'static str,
        /// The reason.
        why: String,
    },
    /// The system's random number generator failed.
    #[error("the system's random number generator failed")]
    Random,
    /// TLS could not be configured.
    #[error("cannot configure TLS")]
    Tls(#[source] rustls::Error),
}

impl Error {
    /// Whether a file has lost its content, or is missing beside another.
    pub fn is_damage(&self) -> bool {
        match self {
            Error::Malformed { .. } | Error::IncompletePair { .. } => true,
            Error::Read { source, .. } => source.kind() == std::io::ErrorKind::InvalidData,
            _ => false,
        }
    }
}
