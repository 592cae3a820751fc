//! What a worker keeps on its disk about its cluster: the masters, the CA and its certificates.

use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use jiff::Timestamp;
use kontiki_client::{ConnectionTimeouts, RestClient, RestClientConfig};
use kontiki_join::rotation;
use kontiki_membership::{MembershipRecord, MembershipStage};
use kontiki_pki::rotation::Validity;
use kontiki_pki::{Identity, files};

use crate::certificates::node_identity;
use crate::config::KontikiConfig;

/// The membership of a worker.
pub struct JoinedWorker {
    /// The masters that the worker joined through.
    seed_masters: Vec<String>,
    /// The most recent list of masters that the cluster published.
    published_masters: Vec<String>,
    /// The id of the cluster for API clients.
    pub cluster_id: Option<String>,
    /// The cluster's CA.
    pub ca_pem: String,
    /// The client certificate; `None` if it is missing, or was issued for another name.
    pub identity: Option<Identity>,
}

/// The file with the cluster's CA.
pub fn ca_path(config: &KontikiConfig) -> PathBuf {
    config.dirs().pki().join("ca.crt")
}

/// The PEM file with the client certificate for the API server, and its key.
pub fn client_certificate_path(config: &KontikiConfig) -> PathBuf {
    config.dirs().pki().join("kubelet-client.pem")
}

/// The PEM file with the serving certificate of the kubelet, and its key.
pub fn serving_certificate_path(config: &KontikiConfig) -> PathBuf {
    config.dirs().pki().join("kubelet-server.pem")
}

impl JoinedWorker {
    /// Reads the membership from the disk; `None` if this machine is not a worker.
    ///
    /// # Errors
    /// Files are missing or cannot be read, or the worker has joined under another name.
    pub fn read(config: &KontikiConfig) -> Result<Option<JoinedWorker>> {
        let Some(record) = MembershipRecord::read(&config.data_dir)? else {
            return Ok(None);
        };
        let MembershipStage::Worker {
            node,
            masters,
            known,
            cluster,
        } = record.stage
        else {
            return Ok(None);
        };
        if node != config.node.name {
            bail!(
                "this machine has joined as {node}, and not as {}: omit --node-name, or remove it from the cluster with `kontiki leave` first",
                config.node.name
            );
        }
        let path = ca_path(config);
        let ca_pem = files::read(&path)?.filter(|pem| kontiki_pki::ca::public_key_pin(pem).is_ok());
        let ca_pem = ca_pem.with_context(|| {
            format!(
                "{} is missing or damaged: copy the file of that name from another machine of the cluster",
                path.display()
            )
        })?;
        let identity = rotation::load(
            &client_certificate_path(config),
            &node_identity(config).client_profile(),
        )?;
        Ok(Some(JoinedWorker {
            seed_masters: masters,
            published_masters: known,
            cluster_id: cluster,
            ca_pem,
            identity,
        }))
    }

    /// Whether the client certificate is valid.
    pub fn has_valid_certificate(&self) -> bool {
        let validity = |i: &Identity| Validity::from_pem(&i.cert_pem).ok();
        self.identity
            .as_ref()
            .and_then(validity)
            .is_some_and(|v| v.not_after > Timestamp::now())
    }

    /// An API client with the identity of this worker.
    ///
    /// # Errors
    /// The client certificate is missing. An expired one is still good for asking for a new one.
    pub fn rest_client(&self, timeouts: ConnectionTimeouts) -> Result<RestClient> {
        if self.identity.is_none() {
            bail!(
                "the certificate of this worker is missing: join again with the command that `kontiki token create \
                 --print-join-command` on a master prints"
            );
        }
        Ok(RestClient::new(&RestClientConfig {
            masters: self.seed_masters.clone(),
            known_masters: self.published_masters.clone(),
            ca_pem: self.ca_pem.clone(),
            identity: self.identity.clone(),
            token: None,
            timeouts,
            cluster_id: self.cluster_id.clone(),
            local_address: None,
        })?)
    }
}

/// Replaces the masters that the worker has joined through.
///
/// # Errors
/// The record cannot be written.
pub fn add_masters(config: &KontikiConfig, new: &[String]) -> Result<()> {
    let Some(mut record) = MembershipRecord::read(&config.data_dir)? else {
        return Ok(());
    };
    if let MembershipStage::Worker { masters, known, .. } = &mut record.stage {
        // The published list is replaced as soon as a master answers.
        known.extend(std::mem::replace(masters, new.to_vec()));
        known.retain(|master| !new.contains(master));
        known.sort();
        known.dedup();
    }
    Ok(record.write(&config.data_dir)?)
}

/// Saves the current masters for the next start, because the masters that the machine joined
/// through may have been replaced by then.
///
/// # Errors
/// The record cannot be written.
pub fn save_masters(
    config: &KontikiConfig,
    masters: Vec<String>,
    id: Option<String>,
) -> Result<()> {
    let Some(mut record) = MembershipRecord::read(&config.data_dir)? else {
        return Ok(());
    };
    match &mut record.stage {
        MembershipStage::Worker { known, cluster, .. } if *known != masters || *cluster != id => {
            (*known, *cluster) = (masters, id);
        }
        _ => return Ok(()),
    }
    Ok(record.write(&config.data_dir)?)
}
