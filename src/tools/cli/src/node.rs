//! The options of commands for the node on this machine, and its settings as they see them.
//!
//! All of these commands accept the flags of all settings, so that one list of flags serves them
//! all. Each shows those that it uses.

use std::path::PathBuf;

use anyhow::Result;
use kontiki_config::{
    ApiSettings, BackupSettings, Config, KubeletSettings, Layers, NodeSettings, Origin,
    RuntimeSettings, Setting, Settings, StoreSettings,
};
use kontiki_installation::{HostRecord, KontikiConfig, config, host_facts};
use kontiki_membership::MembershipRecord;
use kontiki_updater::{Applied, UpdaterDirs, launcher};

use crate::report::OutputFormat;

/// Options of the commands for a node.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct NodeArgs {
    /// Configuration file with settings, as `kubelet: {maxPods: 50}` for --kubelet-max-pods 50
    /// [default: config.yaml in the configuration directory]
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) settings: Settings,
}

/// Options of the commands that report on a node.
#[derive(Debug, clap::Args)]
pub(crate) struct NodeReportArgs {
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    #[command(flatten)]
    pub(crate) format: OutputFormat,
}

/// Whether a setting says where a node has its state or its keys.
pub(crate) fn is_directory(setting: &Setting) -> bool {
    *setting == Config::data_dir || *setting == Config::config_dir
}

/// Whether a setting says where a node has its files or its containers.
pub(crate) fn locates_runtime(setting: &Setting) -> bool {
    is_directory(setting) || *setting == Config::run_dir || *setting == RuntimeSettings::endpoint
}

/// Whether a setting says where a master has its files, or how other masters know it.
pub(crate) fn identifies_master(setting: &Setting) -> bool {
    is_directory(setting)
        || *setting == NodeSettings::name
        || *setting == ApiSettings::advertise_address
        || *setting == StoreSettings::peer_address
        || *setting == StoreSettings::peer_port
}

impl NodeArgs {
    /// Reads the file, starts logging, and goes on in the program that the node runs. Returns the
    /// flags and the file.
    pub(crate) fn begin(&self) -> Result<(Layers, UpdaterDirs)> {
        let local = config::local_layers(&self.settings, self.config.as_deref())?;
        config::start_logging(&local)?;
        let dirs = config::updater_dirs(&local);
        launcher::run_active_program(&dirs);
        Ok((local, dirs))
    }

    /// The flags of the command, else what the cluster has assigned to the node, else the file.
    pub(crate) fn layers(&self) -> Result<Layers> {
        let (local, dirs) = self.begin()?;
        let Some(applied) = Applied::read(&dirs) else {
            return Ok(local);
        };
        let mut assigned = applied.layers(&local, &dirs);
        // The service of the cluster's bucket does not go with a directory.
        let destination = self.settings.get(BackupSettings::destination);
        if destination.is_some_and(|d| !d.starts_with("s3://")) {
            assigned = assigned.without(&BackupSettings::s3_endpoint);
        }
        Ok(assigned.overridden_by(Origin::Flag, self.settings.clone()))
    }

    /// The settings of the node.
    pub(crate) async fn config(&self) -> Result<KontikiConfig> {
        let layers = self.layers()?;
        Ok(KontikiConfig::resolve(
            &layers,
            &host_facts::read_for(&layers).await,
        )?)
    }

    /// Like [`NodeArgs::config`], for commands that also work on a machine without a network.
    pub(crate) async fn offline_config(&self) -> Result<KontikiConfig> {
        let layers = self.layers()?;
        let host = host_facts::read_for(&layers).await;
        Ok(KontikiConfig::resolve(&layers, &host.or_any_address())?)
    }

    /// Like [`NodeArgs::config`], with the address ranges of the node's cluster, which identify the
    /// routes to remove. They come from `cluster.json`, which is ignored if it is unusable. The
    /// default cgroup may have the pods of another kubelet, so the node's last one replaces it.
    pub(crate) async fn teardown_config(&self) -> Result<KontikiConfig> {
        let mut layers = self.layers()?;
        let host = host_facts::read_for(&layers).await;
        let last_start = HostRecord::read(&KontikiConfig::resolve(&layers, &host)?);
        if let Some(root) = last_start.and_then(|record| record.cgroup_root) {
            let mut recorded = Settings::default();
            recorded.set(KubeletSettings::cgroup_root, &root);
            layers = layers.with_defaults(Origin::Joined, recorded);
        }
        let record = MembershipRecord::read(&layers.get(Config::data_dir))
            .ok()
            .flatten();
        let in_cluster = record.and_then(|record| {
            let defaults = record.settings.as_defaults(&layers.merged());
            let layers = layers.clone().with_defaults(Origin::Joined, defaults);
            KontikiConfig::resolve(&layers, &host).ok()
        });
        Ok(in_cluster.map_or_else(|| KontikiConfig::resolve(&layers, &host), Ok)?)
    }

    /// Like [`NodeArgs::config`], with the settings of this node's cluster as defaults. Also
    /// returns the settings without those.
    pub(crate) async fn config_with_cluster_defaults(&self) -> Result<(Layers, KontikiConfig)> {
        let layers = self.layers()?;
        let config = config::resolve(&layers, None, &host_facts::read_for(&layers).await)?;
        Ok((layers, config))
    }
}
