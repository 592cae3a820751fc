//! Selects the serving certificate of the machine API.
//!
//! Until the machine has joined, the API uses the certificate in the machine config, which is
//! short-lived on clouds. After that it uses one that the cluster issues and renews.

use std::path::Path;

use jiff::Timestamp;
use kontiki_config::machine::ApiConfig;
use kontiki_machine::check;
use kontiki_pki::rotation::Validity;
use kontiki_pki::{Identity, MACHINE_API_DNS_NAME, ca, files};

/// The directory of the node's certificates on the node image.
pub(super) const PKI_DIR: &str = "/etc/kontiki/pki";

/// Returns the node's own certificate if the CA of the machine config issued it, else the
/// certificate in the machine config.
pub(super) fn load(pki_dir: &Path, api: &ApiConfig) -> Identity {
    renewed_identity(pki_dir, &api.ca).unwrap_or_else(|| check::api_identity(api))
}

fn renewed_identity(pki_dir: &Path, ca_pem: &str) -> Option<Identity> {
    // Read errors are ignored here, because the node process reports them.
    let read = |name: &str| files::read(&pki_dir.join(name)).ok().flatten();
    let worker_identity = || Identity::from_pem(&read("machine-api.pem")?);
    let master_identity = || {
        let (cert_pem, key_pem) = (read("machine-api.crt")?, read("machine-api.key")?);
        Some(Identity { cert_pem, key_pem })
    };
    let identity = worker_identity().or_else(master_identity)?;
    let is_same_ca =
        ca::public_key_pins(ca_pem).contains(&ca::public_key_pin(&read("ca.crt")?).ok()?);
    let names = ca::subject_alt_names(&identity.cert_pem).ok()?;
    let is_valid = Validity::from_pem(&identity.cert_pem).ok()?.not_after > Timestamp::now();
    let is_usable =
        is_same_ca && is_valid && names.dns_names.iter().any(|n| n == MACHINE_API_DNS_NAME);
    is_usable.then_some(identity)
}

#[cfg(test)]
mod tests {
    use kontiki_pki::{Ca, CertificateProfile, Lifetime};

    use super::*;

    #[test]
    fn the_nodes_own_certificate_replaces_that_of_the_machine_config() {
        let dir = tempfile::tempdir().expect("a directory");
        let (ca, other) = ["a", "b"].map(|n| Ca::create(n).expect("made")).into();
        let issue = |ca: &Ca, profile| ca.issue(&profile).expect("issued");
        let configured = issue(&ca, CertificateProfile::machine_api(Lifetime::Week));
        let api = ApiConfig {
            ca: ca.cert_pem().to_owned(),
            certificate: configured.cert_pem.clone(),
            key: configured.key_pem.as_str().into(),
        };
        let loaded = || load(dir.path(), &api).cert_pem;
        let write = |name: &str, text: &str| {
            files::write(&dir.path().join(name), text, files::ReadableBy::Owner).expect("written");
        };
        assert_eq!(loaded(), configured.cert_pem);
        let node = issue(&ca, CertificateProfile::machine_api(Lifetime::Week));
        write("machine-api.pem", &node.to_pem());
        write("ca.crt", ca.cert_pem());
        assert_eq!(loaded(), node.cert_pem);
        write("ca.crt", other.cert_pem());
        assert_eq!(
            loaded(),
            configured.cert_pem,
            "it has joined another cluster"
        );
        write("ca.crt", ca.cert_pem());
        write("machine-api.pem", "");
        assert_eq!(loaded(), configured.cert_pem);
        write("machine-api.crt", &node.cert_pem);
        write("machine-api.key", &node.key_pem);
        assert_eq!(loaded(), node.cert_pem, "the certificate of a master");
    }
}
