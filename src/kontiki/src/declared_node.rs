//! [`DeclaredNode`]: the configuration of a node, from its flags and from what the cluster has
//! assigned to it, and the node as its updater sees it.

pub(crate) mod documents;
mod profile;
mod report;

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use anyhow::{Context, Result};
use kontiki_api::own_kinds::{OwnKindWrite, WriteRefusal};
use kontiki_apiserver::RecentClients;
use kontiki_base::logging;
use kontiki_cluster::Profile;
use kontiki_config::machine::MachineRole;
use kontiki_config::{
    BackupSettings, Cloud, CloudSettings, Effect, FieldErrors, HostFacts, Layers, Origin, Setting,
    Settings,
};
use kontiki_fencing::Guard;
use kontiki_installation::config::{self, resolve};
use kontiki_installation::{
    HostRecord, KontikiConfig, RestartRequested, effective_settings, host_facts,
};
use kontiki_pki::{ClusterKeys, RevocationList, ca};
use kontiki_updater::{Applied, NodeState};
use tokio::sync::watch;

use documents::Documents;

pub(crate) use report::{MasterParts, NodeParts};

/// A node that has joined, or creates a cluster.
pub(crate) struct DeclaredNode {
    pub(crate) role: MachineRole,
    /// Set as soon as the watchdog may run.
    pub(crate) guard: OnceLock<Guard>,
    /// As of the start.
    pub(crate) config: KontikiConfig,
    /// With the later changes that need no restart.
    pub(crate) live_config: watch::Sender<KontikiConfig>,
    pub(crate) state: Arc<NodeState>,
    pub(crate) revocations: RevocationList,
    pub(crate) recent_clients: Arc<RecentClients>,
    /// The flags together with the configuration file.
    pub(crate) local: Layers,
    host: HostFacts,
    started_with: Applied,
}

/// The admission of Kontiki's own kinds.
pub(crate) fn check_own_kind(write: &OwnKindWrite<'_>) -> Result<Vec<String>, WriteRefusal> {
    kontiki_cluster::admission::check(write, check_on_any_machine)
}

/// Each machine checks the rest with its own addresses and flags.
fn check_on_any_machine(layers: &Layers) -> Result<(), FieldErrors> {
    let identity = layers.get(CloudSettings::worker_identity);
    let cloud = identity.map(|name| {
        if name.starts_with("arn:") {
            Cloud::Aws
        } else {
            Cloud::Google
        }
    });
    let mut own = Settings::default();
    own.set(CloudSettings::name, &cloud);
    let layers = layers.clone().with_defaults(Origin::Computed, own);
    let config = KontikiConfig::resolve(&layers, &HostFacts::any())?;
    Documents::of(&config).map(drop)
}

fn publish_settings(config: &KontikiConfig, role: MachineRole) {
    if let Err(error) = effective_settings::publish(config.resolved(), role) {
        tracing::warn!(%error, "`kontiki config show` does not show the settings in effect");
    }
}

impl DeclaredNode {
    /// Lets the pods outlive this process, although the node is subject to fencing.
    pub(crate) async fn release_watchdog(&self) {
        if let Some(guard) = self.guard.get() {
            guard.release().await;
        }
    }

    /// Writes the files of the node's assignment. A node without one runs with the settings that
    /// its flags would give to a new cluster.
    ///
    /// # Errors
    /// The options or the files that they name are not valid, or a file cannot be written.
    pub(crate) async fn prepare(role: MachineRole, local: Layers) -> Result<Arc<DeclaredNode>> {
        let dirs = config::updater_dirs(&local);
        kontiki_migrations::directories::migrate(&dirs.data, &dirs.config);
        let host = host_facts::read_for(&local).await;
        let applied = if let Some(stored) = Applied::read(&dirs) {
            stored
        } else {
            let config = resolve(&local, None, &host)?;
            let given = local.merged();
            let defaults = config.cluster_settings().as_defaults(&given);
            let mut settings = given.or(&defaults).for_new_cluster();
            if role.is_master() {
                Documents::of(&config)?;
                config.snapshots().check()?;
            } else {
                settings = settings.for_workers();
            }
            Applied::of(Profile {
                settings,
                ..Profile::default()
            })
        };
        let config = resolve(&local, Some(&applied), &host)?;
        applied
            .write_files(&dirs)
            .context("the cluster's settings cannot be written")?;
        publish_settings(&config, role);
        let revocations = RevocationList::default();
        if let Err(error) = revocations.load(&dirs.revocations()) {
            tracing::error!(%error, "revoked certificates are accepted until the cluster answers");
        }
        Ok(Arc::new(DeclaredNode {
            state: Arc::new(NodeState::new(dirs, applied.clone())),
            recent_clients: Arc::default(),
            started_with: applied,
            role,
            guard: OnceLock::new(),
            live_config: watch::Sender::new(config.clone()),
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
        !self.state.dirs.has_assignment()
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
        anyhow::ensure!(!needs_restart, RestartRequested);
        self.apply_live_settings();
        Ok(())
    }

    /// Applies the settings of the node's assignment that need no restart.
    fn apply_live_settings(&self) {
        let applied = self.state.running();
        let layers = applied.layers(&self.local, &self.state.dirs);
        if let Err(error) = logging::set_level(&config::log_settings(&layers).filter()) {
            tracing::error!(%error, "the log level stays");
        }
        match resolve(&self.local, Some(&applied), &self.host) {
            Ok(config) => {
                publish_settings(&config, self.role);
                self.live_config.send_replace(config);
            }
            Err(error) => tracing::error!("the old settings stay: {error:#}"),
        }
    }

    /// Whether the node would start differently with an assignment than it has.
    fn needs_restart(&self, new: &Applied, host: &HostFacts) -> Result<bool> {
        let (dirs, old) = (&self.state.dirs, &self.started_with);
        let config = resolve(&self.local, Some(new), host)?;
        Documents::of(&config)?;
        let [before, after] = [old, new].map(|applied| applied.layers(&self.local, dirs).merged());
        let changed = before.differences(&after);
        let changed: Vec<&Setting> = changed.filter(|s| s.is_used_by(self.role)).collect();
        if self.role.is_master()
            && dirs.has_assignment()
            && changed
                .iter()
                .any(|s| s.section == BackupSettings::destination.section)
            && config.backups.s3_credentials_secret.is_none()
        {
            config.snapshots().check()?;
        }
        let has_same_cas = match &new.profile.keys {
            Some(keys) => ClusterKeys::load(&self.config.dirs().pki())?.as_ref() == Some(keys),
            None => {
                let trusted = kontiki_pki::files::read(&self.config.dirs().pki().join("ca.crt"))?;
                ca::public_key_pins(&trusted.unwrap_or_default())
                    == ca::public_key_pins(&new.profile.trust.ca_pem)
            }
        };
        Ok(!has_same_cas
            || old.profile.logins != new.profile.logins
            || changed.iter().any(|setting| setting.effect != Effect::Live))
    }
}
