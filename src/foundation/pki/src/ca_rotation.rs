//! The steps in which [`ClusterKeys`] replace their CAs, and what is trusted in between.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::Error;
use crate::ca::{Ca, EXPIRED_CA_GRACE, public_key_pins};
use crate::cluster_keys::{CA_NAME, ClusterKeys, FormerCa, OtherCas, PEER_CA_NAME, RotationPhase};
use crate::rotation::Validity;

/// Each former CA adds a certificate to every handshake, and TLS libraries limit their number.
const CROSS_CERTIFICATES_MAX: usize = 3;

/// What every machine knows of the cluster's CAs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ClusterTrust {
    /// The trusted CAs; the first one issues.
    pub ca_pem: String,
    /// The pins of the CAs that have been replaced. Machine configs may still have them.
    pub former_pins: Vec<String>,
    /// The [generation](Ca::generation) of the CA that issues.
    pub generation: u32,
}

impl ClusterTrust {
    /// The pins of all CAs that the cluster has or had.
    pub fn pins(&self) -> Vec<String> {
        [public_key_pins(&self.ca_pem), self.former_pins.clone()].concat()
    }

    /// Whether one of these certificates is or was a CA of the cluster.
    pub fn knows_any_of(&self, bundle_pem: &str) -> bool {
        let pins = self.pins();
        public_key_pins(bundle_pem)
            .iter()
            .any(|pin| pins.contains(pin))
    }
}

impl ClusterKeys {
    /// `None` unless a rotation is under way.
    pub fn rotation_phase(&self) -> Option<RotationPhase> {
        self.rotated.other.as_ref().map(|other| other.phase)
    }

    /// The keys of the next phase: with new CAs that are trusted, with these as the ones that
    /// issue, or without the old ones. `is_stolen` also withdraws the cross-signed certificates in
    /// the last step, so that clients which still trust the old CA fail.
    ///
    /// # Errors
    /// A key cannot be generated, or signing failed.
    pub fn in_next_phase(&self, is_stolen: bool) -> Result<ClusterKeys, Error> {
        let (mut keys, ca) = (self.clone(), self.ca()?);
        match keys.rotated.other.take() {
            None => {
                let next = ca.create_successor(CA_NAME)?;
                let next_peer = ca.create_successor(PEER_CA_NAME)?;
                keys.rotated.other = Some(OtherCas {
                    phase: RotationPhase::Trusting,
                    ca_cert_pem: next.cert_pem().to_owned(),
                    ca_key_pem: next.key_pem().to_owned(),
                    peer_ca_cert_pem: next_peer.cert_pem().to_owned(),
                    peer_ca_key_pem: next_peer.key_pem().to_owned(),
                });
            }
            Some(mut other) if other.phase == RotationPhase::Trusting => {
                std::mem::swap(&mut keys.ca_cert_pem, &mut other.ca_cert_pem);
                std::mem::swap(&mut keys.ca_key_pem, &mut other.ca_key_pem);
                std::mem::swap(&mut keys.peer_ca_cert_pem, &mut other.peer_ca_cert_pem);
                std::mem::swap(&mut keys.peer_ca_key_pem, &mut other.peer_ca_key_pem);
                other.phase = RotationPhase::Issuing;
                keys.rotated.other = Some(other);
                let former = FormerCa {
                    cert_pem: ca.cert_pem().to_owned(),
                    front_proxy_cert_pem: ca.front_proxy_ca()?.cert_pem().to_owned(),
                    cross_cert_pem: Some(ca.cross_sign(&keys.ca()?)?),
                };
                keys.rotated.former.insert(0, former);
                keys.keep_cross_certificates(CROSS_CERTIFICATES_MAX);
            }
            Some(_) => {
                if is_stolen {
                    keys.keep_cross_certificates(0);
                }
                let inherited = keys.rotated.inherited.take().map(|ca| FormerCa {
                    front_proxy_cert_pem: ca.cert_pem.clone(),
                    cert_pem: ca.cert_pem,
                    cross_cert_pem: None,
                });
                keys.rotated.former.extend(inherited);
            }
        }
        Ok(keys)
    }

    /// Whether the last CA was replaced so late that machines still have time to leave it after its
    /// end. That time has a start too, so that a clock which was far ahead does not prolong it.
    pub fn is_former_ca_in_grace(&self, now: Timestamp) -> bool {
        let newest = self.rotated.former.first();
        let cross = newest.and_then(|f| Validity::from_pem(f.cross_cert_pem.as_deref()?).ok());
        let remaining = cross.map(|validity| validity.not_after.duration_since(now));
        // Twice the time, as the next leader's clock may be behind.
        remaining.is_some_and(|time| !time.is_negative() && time < EXPIRED_CA_GRACE * 2)
    }

    fn keep_cross_certificates(&mut self, count: usize) {
        for former in self.rotated.former.iter_mut().skip(count) {
            former.cross_cert_pem = None;
        }
    }

    /// The CA that issues. Clients of former CAs accept its certificates too.
    ///
    /// # Errors
    /// The key is not usable.
    pub fn ca(&self) -> Result<Ca, Error> {
        let chain = self
            .rotated
            .former
            .iter()
            .filter_map(|f| f.cross_cert_pem.as_deref());
        Ok(Ca::from_pem(&self.ca_cert_pem, &self.ca_key_pem)?.with_chain(chain.collect()))
    }

    /// The certificates of the CAs that `derive` returns for each trusted CA.
    ///
    /// # Errors
    /// A key is not usable.
    pub fn derived_cas_pem(&self, derive: fn(&Ca) -> Result<Ca, Error>) -> Result<String, Error> {
        let other = self
            .rotated
            .other
            .iter()
            .map(|o| Ca::from_pem(&o.ca_cert_pem, &o.ca_key_pem));
        let all = [self.ca()].into_iter().chain(other);
        all.map(|ca| Ok(derive(&ca?)?.cert_pem().to_owned()))
            .collect()
    }

    /// The trusted and the former CAs.
    pub fn trust(&self) -> ClusterTrust {
        let other = self.rotated.other.as_ref().map(|o| o.ca_cert_pem.as_str());
        let former = self.rotated.former.iter();
        let inherited = self.rotated.inherited.as_ref().map(|ca| &*ca.cert_pem);
        ClusterTrust {
            ca_pem: bundle(&bundle(&self.ca_cert_pem, other), inherited),
            former_pins: former.flat_map(|f| public_key_pins(&f.cert_pem)).collect(),
            generation: self.ca().map_or(1, |ca| ca.generation()),
        }
    }

    /// The trusted CAs of peers.
    pub fn peer_cas_pem(&self) -> String {
        let other = self.rotated.other.as_ref();
        bundle(
            &self.peer_ca_cert_pem,
            other.map(|o| o.peer_ca_cert_pem.as_str()),
        )
    }

    /// The keys of the trusted CAs of peers, for [`crate::WrappingKey::derive`].
    pub fn peer_ca_keys_pem(&self) -> Vec<String> {
        let other = self.rotated.other.iter().map(|o| o.peer_ca_key_pem.clone());
        [self.peer_ca_key_pem.clone()]
            .into_iter()
            .chain(other)
            .collect()
    }

    /// The former CAs with which a client can still verify the API server.
    pub fn cross_signing_cas_pem(&self) -> String {
        let former = self
            .rotated
            .former
            .iter()
            .filter(|f| f.cross_cert_pem.is_some());
        former.map(|f| bundle(&f.cert_pem, Some(""))).collect()
    }

    /// The certificates of the client CAs and front proxy CAs that are no longer trusted.
    pub fn retired_cas_pem(&self) -> Vec<String> {
        let is_newest_trusted = self.rotation_phase() == Some(RotationPhase::Issuing);
        let retired = self.rotated.former.iter().skip(is_newest_trusted.into());
        retired
            .flat_map(|f| [f.cert_pem.clone(), f.front_proxy_cert_pem.clone()])
            .collect()
    }

    /// Whether both are the keys of one cluster, perhaps before and after rotations.
    pub fn is_same_cluster(&self, other: &ClusterKeys) -> bool {
        self.service_account_key_pem == other.service_account_key_pem
            && (self.trust().knows_any_of(&other.ca_cert_pem)
                || other.trust().knows_any_of(&self.ca_cert_pem))
    }
}

/// An administrator's certificate may lack the last line break.
fn bundle(first: &str, second: Option<&str>) -> String {
    second.map_or_else(
        || first.to_owned(),
        |second| format!("{}\n{second}", first.trim_end()),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::is_valid_client_certificate_for_ca as is_valid;
    use crate::{CertificateProfile, CertificateSummary, WrappingKey};

    /// The keys before a rotation, in its two phases, and after it.
    fn rotation(first: ClusterKeys, is_stolen: bool) -> Vec<ClusterKeys> {
        let next = |keys: &ClusterKeys| keys.in_next_phase(is_stolen).ok();
        std::iter::successors(Some(first), next).take(4).collect()
    }

    fn certificate(keys: &ClusterKeys) -> String {
        let issued = keys
            .ca()
            .and_then(|ca| ca.issue(&CertificateProfile::client("a", "b")));
        issued.expect("issued").cert_pem
    }

    #[test]
    fn machines_in_neighbouring_phases_accept_one_another() {
        let phases = rotation(ClusterKeys::create().expect("keys"), true);
        let wrapping =
            |k: &ClusterKeys| WrappingKey::derive(&k.peer_ca_keys_pem(), "t").expect("a key");
        for pair in phases.windows(2) {
            for (a, b) in [(&pair[0], &pair[1]), (&pair[1], &pair[0])] {
                assert!(is_valid(&certificate(a), &b.trust().ca_pem));
                assert!(b.peer_cas_pem().contains(&a.peer_ca_cert_pem));
                let kubelets = a.ca().and_then(|ca| ca.kubelet_serving_ca()).expect("a CA");
                let trusted = b.derived_cas_pem(Ca::kubelet_serving_ca).expect("CAs");
                assert!(trusted.contains(kubelets.cert_pem()));
                let wrapped = wrapping(a).encrypt(b"", b"key").expect("encrypted");
                assert!(wrapping(b).decrypt(b"", &wrapped).is_ok());
            }
        }
        let (old, new) = (&phases[0], &phases[3]);
        assert!(!is_valid(&certificate(old), &new.trust().ca_pem));
        assert!(
            !is_valid(&certificate(new), &old.ca_cert_pem),
            "the key was stolen"
        );
        assert!(
            !new.to_json()
                .contains(old.peer_ca_key_pem.lines().nth(1).expect("a key"))
        );
        assert!(new.is_same_cluster(old) && old.is_same_cluster(new));
        assert!(!new.is_same_cluster(&ClusterKeys::create().expect("keys")));
        assert!(
            phases[2].retired_cas_pem().is_empty()
                && new.retired_cas_pem().contains(&old.ca_cert_pem)
        );
    }

    #[test]
    fn clients_of_the_first_ca_go_on_after_several_rotations() {
        let first = ClusterKeys::create().expect("keys");
        let mut keys = first.clone();
        for generation in 2..=4 {
            keys = rotation(keys, false).remove(3);
            assert!(is_valid(&certificate(&keys), &first.ca_cert_pem));
            let summary = CertificateSummary::from_pem(&certificate(&keys)).expect("a summary");
            assert_eq!(
                (summary.ca_generation, keys.trust().generation),
                (generation, generation)
            );
        }
    }

    #[test]
    fn each_phase_is_read_as_it_was_installed() {
        let dir = tempfile::tempdir().expect("a directory");
        let phases = rotation(ClusterKeys::create().expect("keys"), false);
        for keys in phases.iter().chain(phases.iter().rev()) {
            keys.install(dir.path()).expect("installed");
            assert_eq!(
                ClusterKeys::load(dir.path()).expect("read").as_ref(),
                Some(keys)
            );
        }
    }

    #[test]
    fn an_expired_ca_vouches_for_its_successor_for_a_limited_time() -> Result<(), Error> {
        let key = crate::ca::generate_key().expect("a key");
        let expired = Ca::self_signed(CA_NAME, &key, 100_000..200_000)?;
        let mut keys = ClusterKeys::create()?;
        keys.ca_cert_pem = expired.cert_pem().into();
        keys.ca_key_pem = expired.key_pem().into();
        let keys = keys.in_next_phase(false)?.in_next_phase(false)?;
        let issued = keys.ca()?.issue(&CertificateProfile::client("u", "g"))?;
        assert!(is_valid(&issued.cert_pem, expired.cert_pem()));
        let now = Timestamp::from_second(crate::ca::now_seconds()).expect("a time");
        let after = |days: i64| now + jiff::SignedDuration::from_hours(24 * days);
        let in_grace = [-400, -1, 29, 31].map(|days| keys.is_former_ca_in_grace(after(days)));
        assert_eq!(in_grace, [false, true, true, false]);
        Ok(())
    }
}
