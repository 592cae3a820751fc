//! [`DeclaredNode`]: the configuration of a node, from its flags and from what the cluster has
//! assigned to it, and the node as its updater sees it.

mod report;

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, anyhow};
use kontiki_api::own_kinds::OwnKindWrite;
use kontiki_apiserver::RecentClients;
use kontiki_base::logging;

use kontiki_cluster::{Profile, Settings};
use kontiki_json::Map;
use kontiki_machine::MachineRole;
use kontiki_machine::options::Cloud;
use kontiki_membership::MembershipRecord;
use kontiki_pki::{ClusterKeys, RevocationList, ca};
use kontiki_updater::{Applied, NodeState, UpdaterDirs};

use crate::config::documents::{Documents, read_file};
use crate::config::host_facts::HostFacts;
use crate::config::{self, KontikiConfig, Options};
use crate::host_record::HostRecord;

pub(crate) use report::{MasterParts, NodeParts};

/// The error with which a node stops in order to start again.
#[derive(Debug, thiserror::Error)]
#[error("the node starts again with what the cluster has assigned to it")]
pub(crate) struct RestartRequested;

/// A node that has joined, or creates a cluster.
pub(crate) struct DeclaredNode {
    pub(crate) role: MachineRole,
    pub(crate) config: KontikiConfig,
    pub(crate) state: Arc<NodeState>,
    pub(crate) revocations: RevocationList,
    pub(crate) recent_clients: Arc<RecentClients>,
    /// The flags together with the configuration file.
    pub(crate) local: Options,
    host: HostFacts,
    started_with: Applied,
}

/// The options of a machine with an assignment.
///
/// # Errors
/// A setting does not have the type of its option.
pub(crate) fn assigned_options(
    local: &Options,
    applied: &Applied,
    dirs: &UpdaterDirs,
) -> Result<Options> {
    let (settings, own) = (&applied.profile.settings, &applied.assignment.options);
    settings
        .apply(local, own, &dirs.documents())
        .map_err(|e| anyhow!(e))
}

/// Resolves the configuration of a machine. Without an assignment, the settings that it has joined
/// with are the defaults.
///
/// # Errors
/// An option is invalid, or conflicts with the cluster.
pub(crate) fn resolve(
    local: &Options,
    applied: Option<&Applied>,
    host: &HostFacts,
) -> Result<KontikiConfig> {
    let dirs = config::updater_dirs(local);
    let mut options =
        applied.map_or_else(|| Ok(local.clone()), |a| assigned_options(local, a, &dirs))?;
    let Some(record) = MembershipRecord::read(&dirs.data)? else {
        return KontikiConfig::resolve(options, host);
    };
    let mut complete = match record.immutable_settings() {
        Some(joined) if applied.is_some() => {
            // A second family stays, also if the change that has added it is undone.
            if options
                .cluster_cidr
                .is_some_and(|own| joined.cluster_cidr.adds_second_family_to(own))
            {
                options.cluster_cidr = Some(joined.cluster_cidr);
                options.service_cluster_ip_range = Some(joined.service_cluster_ip_range);
            }
            let removal = joined.api_virtual_ip.map(|_| Ipv4Addr::UNSPECIFIED.into());
            Options {
                api_virtual_ip: options.api_virtual_ip.or(removal),
                ..options.clone()
            }
        }
        Some(joined) => joined.apply_as_defaults(options.clone()),
        None => options.clone(),
    };
    complete.node_name = complete
        .node_name
        .or(config::registered_name(&record, &options));
    let config = KontikiConfig::resolve(complete, host)?;
    record.check_options_match_cluster_settings(
        &options,
        &config.cluster_settings(),
        &config.data_dir,
    )?;
    Ok(config)
}

/// Checks what [`KontikiConfig::resolve`] does not, without the files of the settings.
fn check_rest(config: &KontikiConfig, options: &Options, settings: &Settings) -> Result<()> {
    let documents = settings.documents();
    let read = |path: &Path| {
        let text = path
            .file_name()
            .and_then(|name| documents.get(name.to_str()?));
        text.cloned()
            .ok_or_else(|| std::io::ErrorKind::NotFound.into())
    };
    Documents::read(config, &read)?;
    let (level, _) = config::log_options(options)?;
    Ok(logging::check_level(level)?)
}

/// The admission of Kontiki's own kinds.
pub(crate) fn check_own_kind(write: &OwnKindWrite<'_>) -> Result<Vec<String>, String> {
    kontiki_cluster::admission::check(write, |settings, own| {
        check_on_any_machine(settings, own).map_err(|e| format!("{e:#}").replace("/spec/", "spec."))
    })
}

/// Each machine checks the rest with its own addresses and flags.
fn check_on_any_machine(settings: &Settings, own: &Map) -> Result<()> {
    let mut options = settings
        .apply(&Options::default(), own, "/spec".as_ref())
        .map_err(|e| anyhow!(e))?;
    // No range and no machine has these addresses.
    let addresses = ["240.0.0.1", "100::1"].map(|text| text.parse().expect("an address"));
    let host = HostFacts {
        name: Some("any".into()),
        addresses: addresses.into(),
        ..HostFacts::default()
    };
    let identity = options.cloud_worker_identity.as_ref();
    options.cloud = identity.map(|name| {
        if name.starts_with("arn:") {
            Cloud::Aws
        } else {
            Cloud::Google
        }
    });
    let config = KontikiConfig::resolve(options.clone(), &host)?;
    check_rest(&config, &options, settings)?;
    let destination = &config.snapshots.destination;
    anyhow::ensure!(
        destination.starts_with("s3://") || destination.starts_with('/'),
        "--snapshot-destination {destination:?} is neither an absolute path nor s3://BUCKET/PREFIX"
    );
    Ok(())
}

impl DeclaredNode {
    /// Writes the files of the node's assignment. A node without one runs with the settings that
    /// its flags would give to a new cluster.
    ///
    /// # Errors
    /// The options or the files that they name are not valid, or a file cannot be written.
    pub(crate) async fn prepare(role: MachineRole, local: Options) -> Result<Arc<DeclaredNode>> {
        let dirs = config::updater_dirs(&local);
        let host = HostFacts::read(local.pod_bridge.as_deref()).await;
        let applied = if let Some(stored) = Applied::read(&dirs) {
            stored
        } else {
            let config = resolve(&local, None, &host)?;
            let explicit = config.cluster_settings().apply_as_defaults(local.clone());
            let settings = if role.is_master() {
                Documents::read(&config, &read_file)?;
                config.snapshots.check()?;
                Settings::from_options(&explicit, &read_file)
            } else {
                Settings::from_options(&explicit, &|_| Ok("{}".into())).map(|s| s.for_workers())
            };
            Applied::of(Profile {
                settings: settings.map_err(|e| anyhow!(e))?,
                ..Profile::default()
            })
        };
        let config = resolve(&local, Some(&applied), &host)?;
        applied
            .write_files(&dirs)
            .context("the cluster's settings cannot be written")?;
        let revocations = RevocationList::default();
        if let Err(error) = revocations.load(&dirs.revocations()) {
            tracing::error!(%error, "revoked certificates are accepted until the cluster answers");
        }
        Ok(Arc::new(DeclaredNode {
            state: Arc::new(NodeState::new(dirs, applied.clone())),
            recent_clients: Arc::default(),
            started_with: applied,
            role,
            config,
            revocations,
            local,
            host,
        }))
    }

    /// The host on which the node has started.
    pub(crate) fn host_record(&self) -> HostRecord {
        HostRecord::current(&self.config, &self.host)
    }

    /// Stops the node because another host runs as it. The next start stops the pods, and fails
    /// with the remedy.
    pub(crate) fn stop_as_duplicate(&self, other: IpAddr) {
        self.host_record().mark_as_duplicate(other, &self.config);
        self.state.restart.cancel();
    }

    /// Whether the node has just joined, and should ask for the cluster's profile before it serves.
    pub(crate) fn needs_first_profile(&self) -> bool {
        !self.state.dirs.has_assignment() && !self.state.dirs.predates_cluster_config()
    }

    /// Stores the first profile of a node.
    ///
    /// # Errors
    /// [`RestartRequested`] if the node has to start with it; or it cannot.
    pub(crate) fn adopt_first_profile(&self, profile: Profile) -> Result<()> {
        let applied = Applied::of(profile);
        let needs_restart = self
            .needs_restart(&applied, &self.host)
            .context("the ClusterConfig does not fit this machine")?;
        self.state
            .adopt(applied)
            .context("the cluster's settings cannot be saved")?;
        if needs_restart {
            Err(RestartRequested.into())
        } else {
            Ok(())
        }
    }

    /// Whether the node would start differently with an assignment than it has.
    fn needs_restart(&self, new: &Applied, host: &HostFacts) -> Result<bool> {
        let (dirs, old) = (&self.state.dirs, &self.started_with);
        let options = assigned_options(&self.local, new, dirs)?;
        let config = resolve(&self.local, Some(new), host)?;
        check_rest(&config, &options, &new.profile.settings)?;
        if self.role.is_master()
            && dirs.has_assignment()
            && new.profile.settings.get("backups") != old.profile.settings.get("backups")
            && new.profile.settings.s3_secret().is_none()
        {
            config.snapshots.check()?;
        }
        let files = |a: &Applied| {
            (
                a.profile.settings.documents(),
                a.profile.settings.registries(),
                a.profile.logins.clone(),
            )
        };
        let has_same_cas = match &new.profile.keys {
            Some(keys) => ClusterKeys::load(&self.config.dirs().pki())?.as_ref() == Some(keys),
            None => {
                let trusted = kontiki_pki::files::read(&self.config.dirs().pki().join("ca.crt"))?;
                ca::public_key_pins(&trusted.unwrap_or_default())
                    == ca::public_key_pins(&new.profile.trust.ca_pem)
            }
        };
        Ok(!has_same_cas
            || files(old) != files(new)
            || options != assigned_options(&self.local, old, dirs)?)
    }
}
