//! [`Pki`]: loads, issues and writes the keys and certificates in a master's PKI directory, which
//! has kubeadm's layout.

use std::path::{Path, PathBuf};

use crate::ca::{Ca, CertificateProfile, Identity, now_seconds};
use crate::files::ReadableBy;
use crate::rotation::Validity;
use crate::{CertificateSummary, ClusterKeys, Error, RevocationList, files, tls};

/// A certificate is reissued when it is loaded and expires within this time.
const RENEW_BEFORE_SECONDS: i64 = 90 * 24 * 3600;

/// Whether a certificate expires soon, or was issued under a clock that was ahead. A time before
/// the start of the CA comes from a wrong clock, and no new certificate would be better. After its
/// end, a master needs certificates in order to replace it.
fn is_due(certificate: Validity, ca: Validity, now_seconds: i64) -> bool {
    let start = certificate.not_before.as_second();
    let renewal = certificate.not_after.as_second() - RENEW_BEFORE_SECONDS;
    now_seconds >= ca.not_before.as_second() && !(start..renewal).contains(&now_seconds)
}

/// The files of a master under `<config>/pki`.
#[derive(Debug)]
pub struct Pki {
    dir: PathBuf,
    ca: Ca,
    peer_ca: Ca,
    keys: ClusterKeys,
    revocations: RevocationList,
}

impl Pki {
    /// Loads the cluster's keys from `dir` (`ca.crt`, `ca.key`, `peer-ca.crt`, `peer-ca.key`,
    /// `sa.key`) and generates missing ones.
    ///
    /// # Errors
    /// A file is not usable, or a certificate or key of a pair is missing. Nothing is replaced.
    pub fn load_or_create(dir: &Path) -> Result<Pki, Error> {
        Pki::new(dir, ClusterKeys::load_or_create(dir)?)
    }

    /// Loads the cluster's keys from `dir`; `None` if it has none.
    ///
    /// # Errors
    /// A file is missing or not usable.
    pub fn load(dir: &Path) -> Result<Option<Pki>, Error> {
        ClusterKeys::load(dir)?
            .map(|k| Pki::new(dir, k))
            .transpose()
    }

    fn new(dir: &Path, keys: ClusterKeys) -> Result<Pki, Error> {
        Ok(Pki {
            dir: dir.to_owned(),
            ca: keys.ca()?,
            revocations: RevocationList::default(),
            peer_ca: Ca::from_pem(&keys.peer_ca_cert_pem, &keys.peer_ca_key_pem)?,
            keys,
        })
    }

    /// Reissues the certificates that this list revokes, when they are loaded.
    #[must_use]
    pub fn with_revocations(self, revocations: RevocationList) -> Pki {
        Pki {
            revocations,
            ..self
        }
    }

    /// The keys that all masters share.
    pub fn keys(&self) -> &ClusterKeys {
        &self.keys
    }

    /// The CA for connections between masters.
    pub fn peer_ca(&self) -> &Ca {
        &self.peer_ca
    }

    /// The CA of the API and of nodes.
    pub fn ca(&self) -> &Ca {
        &self.ca
    }

    /// The key that signs service-account tokens: ECDSA P-256, PKCS #8 PEM.
    pub fn service_account_key_pem(&self) -> &str {
        &self.keys.service_account_key_pem
    }

    /// Loads the identity in `<name>.crt` and `<name>.key`. It is reissued if it is missing,
    /// damaged, revoked, not yet valid, about to expire, or has another CA or profile.
    ///
    /// # Errors
    /// The files cannot be read or written.
    pub fn load_or_issue_identity(
        &self,
        name: &str,
        profile: &CertificateProfile,
    ) -> Result<Identity, Error> {
        self.load_or_issue(&self.ca, name, profile)
    }

    /// As [`Pki::load_or_issue_identity`], issued by another CA than that of the API.
    ///
    /// # Errors
    /// The files cannot be read or written.
    pub fn load_or_issue(
        &self,
        ca: &Ca,
        name: &str,
        profile: &CertificateProfile,
    ) -> Result<Identity, Error> {
        let (cert_path, key_path, profile_path) = (
            self.dir.join(format!("{name}.crt")),
            self.dir.join(format!("{name}.key")),
            self.dir.join(format!("{name}.profile")),
        );
        // `<name>.profile` records the certificate's subject, names and usages, and the SHA-256
        // hash of its CA's public key.
        let expected = format!(
            "{profile:?} by {}\n{}",
            ca.public_key_pin()?,
            ca.chain_pem()
        );
        let read = files::read_unless_damaged;
        if let (Some(cert_pem), Some(key_pem), Some(stored)) =
            (read(&cert_path)?, read(&key_path)?, read(&profile_path)?)
        {
            let identity = Identity { cert_pem, key_pem };
            let summary = CertificateSummary::from_pem(&identity.cert_pem);
            let is_usable = stored == expected
                && summary.is_some_and(|s| !self.revocations.contains(&s))
                && tls::certified_key(&identity).is_ok()
                && matches!(
                    crate::ca::has_wrong_signature(&identity.cert_pem, ca.cert_pem()),
                    Ok(false)
                );
            let validities = (
                Validity::from_pem(&identity.cert_pem),
                Validity::from_pem(ca.cert_pem())?,
            );
            if is_usable
                && matches!(validities, (Ok(own), of_ca) if !is_due(own, of_ca, now_seconds()))
            {
                return Ok(identity);
            }
        }
        let identity = ca.issue(profile)?;
        files::write(&key_path, &identity.key_pem, ReadableBy::Owner)?;
        files::write(&cert_path, &identity.cert_pem, ReadableBy::Everyone)?;
        files::write(&profile_path, &expected, ReadableBy::Everyone)?;
        Ok(identity)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_from_the_future_is_reissued_but_none_under_an_impossible_clock() {
        const DAY: i64 = 24 * 3600;
        let at = |day| jiff::Timestamp::from_second(day * DAY).expect("a time");
        let days = |from, to| Validity {
            not_before: at(from),
            not_after: at(to),
        };
        let (ca, certificate) = (days(100, 3750), days(500, 865));
        let due = [50, 200, 600, 800, 900, 4000].map(|day| is_due(certificate, ca, day * DAY));
        assert_eq!(due, [false, true, false, true, true, true]);
    }

    #[test]
    fn a_damaged_certificate_or_key_is_reissued() {
        let dir = tempfile::tempdir().expect("a directory");
        let pki = Pki::load_or_create(dir.path()).expect("keys");
        let profile = CertificateProfile::client("user", "group");
        let load = || {
            pki.load_or_issue_identity("user", &profile)
                .expect("an identity")
        };
        for (file, content) in [("user.key", &b"half"[..]), ("user.crt", &[0xff, 0xfe])] {
            let before = load();
            std::fs::write(dir.path().join(file), content).expect("written");
            assert_ne!(load().cert_pem, before.cert_pem);
        }

        // The last bytes of a certificate are its signature.
        let damaged = |pem: &str| {
            let (_, mut pem) = x509_parser::pem::parse_x509_pem(pem.as_bytes()).expect("PEM");
            *pem.contents.last_mut().expect("not empty") ^= 1;
            crate::pem::encode_pem("CERTIFICATE", &pem.contents)
        };
        let user = damaged(&load().cert_pem);
        std::fs::write(dir.path().join("user.crt"), &user).expect("written");
        assert_ne!(load().cert_pem, user);
        std::fs::write(dir.path().join("ca.crt"), damaged(pki.ca().cert_pem())).expect("written");
        assert!(Pki::load(dir.path()).is_err_and(|e| e.is_damage()));
    }
    use crate::sign::{CertificateUsage, SigningPolicy};

    #[test]
    fn identities_are_reissued_for_new_names() {
        let dir = tempfile::tempdir().expect("a directory");
        let first = Pki::load_or_create(dir.path()).expect("made");
        let profile = CertificateProfile::server("x", &["a".into()], &[]);
        let id = first
            .load_or_issue_identity("apiserver", &profile)
            .expect("issued");
        let again = Pki::load_or_create(dir.path()).expect("loaded");
        assert_eq!(first.ca().cert_pem(), again.ca().cert_pem());
        assert_eq!(
            first.service_account_key_pem(),
            again.service_account_key_pem()
        );
        assert_eq!(
            again
                .load_or_issue_identity("apiserver", &profile)
                .expect("kept")
                .cert_pem,
            id.cert_pem
        );
        let more = CertificateProfile::server("x", &["a".into(), "b".into()], &[]);
        assert_ne!(
            again
                .load_or_issue_identity("apiserver", &more)
                .expect("new")
                .cert_pem,
            id.cert_pem
        );
    }

    #[test]
    fn certificates_are_renewed_three_months_before_they_expire() {
        let dir = tempfile::tempdir().expect("a directory");
        let pki = Pki::load_or_create(dir.path()).expect("made");
        let profile = CertificateProfile::client("u", "g");
        let issued = || {
            pki.load_or_issue_identity("admin", &profile)
                .expect("issued")
                .cert_pem
        };
        let (first, now) = (issued(), jiff::Timestamp::now());
        assert_eq!(issued(), first);
        let request = crate::rotation::generate_request(&profile).expect("a request");
        let expires_in = |days: i64| {
            let policy = SigningPolicy {
                usages: vec![CertificateUsage::ClientAuth],
                not_before: now,
                not_after: now + jiff::SignedDuration::from_hours(24 * days),
            };
            let signed = pki.ca().sign(request.request_pem.as_bytes(), &policy);
            let signed = signed.expect("signed");
            let identity = request.clone().complete(&signed).expect("a pair");
            std::fs::write(dir.path().join("admin.crt"), &signed).expect("written");
            std::fs::write(dir.path().join("admin.key"), identity.key_pem).expect("written");
            signed
        };
        let good = expires_in(91);
        assert_eq!(issued(), good);
        let old = expires_in(89);
        assert_ne!(issued(), old);
    }

    #[test]
    fn masters_have_their_own_ca() {
        let dir = tempfile::tempdir().expect("a directory");
        let pki = Pki::load_or_create(dir.path()).expect("made");
        assert_ne!(
            pki.ca().public_key_pin().expect("pin"),
            pki.peer_ca().public_key_pin().expect("pin")
        );
        let master = pki.peer_ca().issue(&CertificateProfile::peer("m1", &[]));
        // Connections between masters accept the certificates of masters, but not of nodes.
        let kubelet = pki
            .load_or_issue_identity("kubelet", &CertificateProfile::client("n", "system:nodes"))
            .expect("issued");
        assert!(tls::is_valid_client_certificate_for_ca(
            &kubelet.cert_pem,
            pki.ca().cert_pem()
        ));
        assert!(!tls::is_valid_client_certificate_for_ca(
            &kubelet.cert_pem,
            pki.peer_ca().cert_pem()
        ));
        assert!(tls::is_valid_client_certificate_for_ca(
            &master.expect("issued").cert_pem,
            pki.peer_ca().cert_pem()
        ));
    }

    #[test]
    fn incomplete_pairs_and_garbage_are_refused_and_kept() {
        let dir = tempfile::tempdir().expect("a directory");
        Pki::load_or_create(dir.path()).expect("made");
        let key = dir.path().join("ca.key");
        std::fs::rename(&key, dir.path().join("elsewhere")).expect("moved");
        let e = Pki::load_or_create(dir.path()).expect_err("an incomplete pair");
        assert!(e.to_string().contains("restore it from a backup"), "{e}");
        std::fs::write(&key, "garbage").expect("written");
        let e = Pki::load_or_create(dir.path()).expect_err("garbage");
        assert!(e.to_string().contains("not usable"), "{e}");
        assert_eq!(
            std::fs::read_to_string(&key).expect("still there"),
            "garbage"
        );
    }
}
