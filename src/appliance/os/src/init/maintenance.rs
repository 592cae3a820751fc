//! The maintenance mode: a machine that has no config, or that runs from the ISO, serves the
//! machine API to the holder of the code on its console, and waits for `kontiki machine install`.

use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use kontiki_base::Tasks;
use kontiki_config::machine::{InitConfig, MachineConfig};
use kontiki_host::Links;
use kontiki_machine::check;
use kontiki_machine::sources::{self, ConfigCandidate, ConfigSource};
use kontiki_pki::SetupCode;
use parking_lot::Mutex;
use tokio::task::spawn_blocking;

use super::machine_api::MachineApi;
use crate::api::{self, InstallRequest, MachineAction, MachineControl};
use crate::console::{Console, MachineStatus};
use crate::network::NetworkManager;
use crate::{config_volumes, installer};

const NOT_CONFIGURED: &str = "this machine is in maintenance mode: use `kontiki machine install`";
const VOLUME_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// A machine in maintenance mode.
pub(super) struct Maintenance {
    api: Arc<MachineApi>,
    console: Console,
    /// Is locked during an installation.
    is_installed: Mutex<bool>,
}

impl Maintenance {
    pub(super) fn new(api: &Arc<MachineApi>, console: &Console) -> Arc<Maintenance> {
        Arc::new(Maintenance {
            api: api.clone(),
            console: console.clone(),
            is_installed: Mutex::new(false),
        })
    }

    /// On the ISO: with a config from a volume, installs on the only empty disk. Otherwise waits.
    pub(super) async fn run_installer(
        self: Arc<Self>,
        found: Result<MachineConfig>,
        links: &Arc<dyn Links>,
        tasks: &Tasks,
    ) -> Result<Infallible> {
        let disks = spawn_blocking(installer::disks).await?;
        let why = match (found, installer::choose(&disks, None, false)) {
            (_, Err(why)) => anyhow!(why),
            (Err(why), Ok(disk)) if super::is_not_found(&why) => {
                anyhow!("there is no machine config yet. An installation would use {disk}")
            }
            (Err(why), Ok(_)) => why,
            // The next boot finds the config in the same source.
            (Ok(_), Ok(_)) => {
                let this = self.clone();
                match spawn_blocking(move || this.try_install(&InstallRequest::default())).await? {
                    Ok(_) => return std::future::pending().await,
                    Err(why) => why,
                }
            }
        };
        self.wait(&why, links, tasks).await
    }

    /// Serves the machine API until the machine reboots.
    pub(super) async fn wait(
        self: Arc<Self>,
        why: &anyhow::Error,
        links: &Arc<dyn Links>,
        tasks: &Tasks,
    ) -> Result<Infallible> {
        let code = SetupCode::random()?;
        let (ca_pem, identity) = code.credentials(api::EMERGENCY_GROUP)?;
        let served = api::serve(&identity, &ca_pem, self.clone(), tasks).await;
        served.context("the machine API is not served")?;
        self.console.update(|s| {
            s.health = "in maintenance mode, waiting for `kontiki machine install`".into();
            s.error = Some(format!("{why:#}"));
            s.setup_code = Some(code);
        });
        let network = NetworkManager::connect_any(links, tasks).await?;
        let mut changes = network.watch();
        loop {
            let addresses = super::addresses(&changes.borrow_and_update());
            self.console.update(|s| s.addresses = addresses);
            let changed = changes.changed().await;
            changed.context("the network configuration has stopped")?;
        }
    }

    /// Returns when a volume has a config, as one that was attached late.
    pub(super) async fn wait_for_volume(self: Arc<Self>) {
        loop {
            tokio::time::sleep(VOLUME_POLL_INTERVAL).await;
            let this = self.clone();
            let has_config = spawn_blocking(move || {
                let is_installed = this.is_installed.lock();
                !*is_installed && config_volumes::read_all().is_ok_and(|all| !all.is_empty())
            });
            if has_config.await.unwrap_or(false) {
                return;
            }
        }
    }

    /// An empty `document` is not stored.
    fn try_install(&self, request: &InstallRequest) -> Result<String> {
        let mut is_installed = self.is_installed.lock();
        ensure!(!*is_installed, "the machine is installed, and reboots");
        if !request.document.is_empty() {
            check_other_sources(&request.document)?;
        }
        let named = (!request.disk.is_empty()).then(|| Path::new(&request.disk));
        let mut done = "has its config, and reboots".to_owned();
        if installer::runs_from_iso() {
            let disks = installer::disks();
            let disk = installer::choose(&disks, named, request.erase).map_err(|e| anyhow!(e))?;
            tracing::info!(%disk, "installing");
            installer::install(disk).with_context(|| format!("cannot install on {disk}"))?;
            done = format!(
                "is installed on {}, and reboots. If it boots the ISO again, remove that and reset the machine",
                disk.path().display()
            );
        } else {
            ensure!(
                named.is_none(),
                "this machine runs from its disk; --disk is for a boot from the ISO"
            );
        }
        if !request.document.is_empty() {
            installer::save_config(&request.document).context("cannot store the machine config")?;
        }
        *is_installed = true;
        self.start_action(MachineAction::Reboot);
        Ok(format!("the machine {done}"))
    }
}

/// Checks that the next boot can use this config: it reads the other volumes too.
fn check_other_sources(document: &str) -> Result<()> {
    let mut candidates = config_volumes::read_all()?;
    candidates.retain(|candidate| candidate.source != ConfigSource::Esp);
    candidates.push(ConfigCandidate {
        source: ConfigSource::Esp,
        text: document.into(),
        host_name: None,
    });
    let resolved = sources::resolve("", candidates);
    resolved
        .map(drop)
        .context("nothing was installed, because of a volume of the machine")
}

impl MachineControl for Maintenance {
    fn status(&self) -> MachineStatus {
        self.console.status()
    }

    fn config(&self) -> String {
        String::new()
    }

    fn apply_config(&self, _: &str, _: bool) -> Result<String, String> {
        Err(NOT_CONFIGURED.to_owned())
    }

    fn bootstrap(&self, _: InitConfig) -> Result<(), String> {
        Err(NOT_CONFIGURED.to_owned())
    }

    fn install(&self, request: &InstallRequest) -> Result<String, String> {
        let valid = check::parse(&request.document);
        let valid = valid.context("the machine config is not valid");
        let done = valid.and_then(|_| self.try_install(request));
        done.map_err(|e| format!("{e:#}"))
    }

    fn start_action(&self, action: MachineAction) {
        self.api.start_action(action);
    }
}
