//! `kontiki init`: process 1 of the node image, and its worker process (a child process, unrelated
//! to the worker role of a node), which configures the machine and runs the node.

mod machine_api;
mod maintenance;
mod node_process;
// Selects the serving certificate of the machine API.
mod serving_identity;

use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use kontiki_base::{Backoff, DualStack, Tasks, logging};
use kontiki_config::NodeSettings;
use kontiki_config::machine::{MachineConfig, NetworkConfig, TimeConfig};
use kontiki_host::links::NetlinkLinks;
use kontiki_host::sysctl::{ProcSys, Sysctls};
use kontiki_host::{Links, Mac};
use kontiki_machine::metadata::MetadataClient;
use kontiki_machine::sources::{self, ConfigCandidate, ResolvedConfig, SourceError};
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};

use crate::api::{MachineAction, MachineControl as _};
use crate::console::{Console, MachineStatus};
use crate::network::{LinkStatuses, NetworkManager};
use crate::pid1::{self, PowerAction};
use crate::{
    bootloader, clock, cloud, config_files, config_store, config_volumes, daemons, encryption,
    guest_agent, identity, installer, kernel_modules, power_button, state_disk, tpm, watchdog,
};
pub use machine_api::ImageNode;
use machine_api::MachineApi;
use maintenance::Maintenance;
use node_process::NodeProcess;

const RETRY_INITIAL: Duration = Duration::from_secs(2);
const RETRY_MAX: Duration = Duration::from_secs(60);
/// How often the machine API checks for new certificates, CAs and revocations of the node.
const CERTIFICATE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Runs as process 1, or as its worker process.
///
/// # Errors
/// This machine does not run the node image, or the worker process fails.
pub fn run(is_worker: bool, node: Arc<dyn ImageNode>) -> Result<()> {
    if is_worker {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        return runtime.block_on(run_worker(node));
    }
    if std::process::id() != 1 {
        bail!(
            "`kontiki init` is process 1 of the node image; on this machine run `kontiki up`, `kontiki server` or `kontiki join`"
        );
    }
    match pid1::run(&["init", "--worker"])? {}
}

/// Runs the machine until it is shut down, rebooted or reset.
async fn run_worker(node: Arc<dyn ImageNode>) -> Result<()> {
    logging::init("info", logging::LogFormat::Text)?;
    let tasks = Tasks::default();
    let status = MachineStatus {
        version: node.version().into(),
        health: "starting".into(),
        ..MachineStatus::default()
    };
    let console = Console::start(status, &tasks);
    if let Err(e) = kernel_modules::load().await {
        tracing::error!(
            error = kontiki_base::error_chain(&e),
            "some hardware may not work"
        );
    }
    cloud::configure_kernel();
    watchdog::feed(&tasks);
    daemons::start_udev(&tasks);
    let (api, mut actions) = MachineApi::new(console.clone(), node.clone());
    // The node's updater sends it when the other slot has a new release.
    let mut reboot_requests = signal(SignalKind::user_defined1())?;
    let control = api.clone();
    guest_agent::start(console.clone(), move |a| control.start_action(a), &tasks);
    let action = tokio::select! {
        // The trial is looked up before the config is read: the ESP cannot be mounted for both.
        biased;
        () = power_button::wait_for_press() => MachineAction::Shutdown,
        _ = reboot_requests.recv() => MachineAction::Reboot,
        action = actions.recv() => action.unwrap_or(MachineAction::Reboot),
        // Returns only if the node is not ready in time after an upgrade. The reboot then starts
        // the previous version.
        () = bootloader::supervise_trial_boot(&console) => MachineAction::Reboot,
        never = run_node(&api, &console, &tasks) => match never {},
    };
    let (health, power_action) = match action {
        MachineAction::Shutdown => ("shutting down", PowerAction::PowerOff),
        MachineAction::Reboot => ("rebooting", PowerAction::Reboot),
        MachineAction::Reset(_) => ("resetting", PowerAction::Reboot),
    };
    console.update(|s| s.health = health.into());
    node.terminate_pods().await;
    tasks.stop().await;
    if let MachineAction::Reset(request) = action {
        let flags = [
            request.delete_volumes.then_some("--delete-volumes"),
            request.delete_snapshots.then_some("--delete-snapshots"),
            request
                .delete_recovery_file
                .then_some("--delete-recovery-file"),
        ];
        let reset = Command::new("/proc/self/exe")
            .args(["reset", "--yes"])
            .args(flags.into_iter().flatten())
            .env(kontiki_machine::launch::NODE_IMAGE_VARIABLE, "1")
            .status()
            .await;
        if !reset.as_ref().is_ok_and(std::process::ExitStatus::success) {
            tracing::error!(?reset, "the node was not removed completely");
        } else if encryption::is_active()
            && let Err(error) = config_store::ConfigStore::default().accept_source()
        {
            tracing::error!(%error, "the machine keeps its config");
        }
    }
    power_action.exit()
}

/// Applies the machine config and runs the node, with retries. A new config restarts the node.
async fn run_node(api: &Arc<MachineApi>, console: &Console, tasks: &Tasks) -> Infallible {
    let mut retry = Backoff::new(RETRY_INITIAL, RETRY_MAX);
    loop {
        let attempt = tasks.child();
        let failed = tokio::select! {
            Err(e) = start(api, console, &attempt, tasks) => Some(e),
            () = api.config_changed() => None,
        };
        if let Some(e) = &failed {
            tracing::error!("{e:#}");
            console.update(|s| s.error = Some(format!("{e:#}")));
        }
        attempt.stop().await;
        if failed.is_some() {
            let _elapsed = tokio::time::timeout(retry.next_delay(), api.config_changed()).await;
        } else {
            retry.reset();
        }
    }
}

/// Configures the machine and starts the node. `tasks` belong to this attempt; the machine API is
/// in `machine_tasks` and outlives it.
async fn start(
    api: &Arc<MachineApi>,
    console: &Console,
    tasks: &Tasks,
    machine_tasks: &Tasks,
) -> Result<Infallible> {
    let links: Arc<dyn Links> = Arc::new(NetlinkLinks::open(tasks)?);
    console.update(|s| s.health = "loading the machine config".into());
    let config = wait_for_config(api, console, &links, tasks).await?;
    api.set_config(&config, machine_tasks).await;
    console.update(|s| {
        s.role = config.role.description().into();
        s.health = "preparing the disk".into();
    });
    // The config that has named the clients of the API is not protected like the disk.
    if tpm::is_open() {
        api.stop_server().await;
    }
    let prepared = state_disk::prepare(Some(&config.disks)).await;
    if matches!(
        prepared,
        Err(state_disk::StateDiskError::Encryption(
            encryption::EncryptionError::Locked
        ))
    ) {
        // The code outlasts the retries of the boot.
        let code = kontiki_pki::SetupCode::random()?;
        console.update(|s| s.setup_code = s.setup_code.take().or(Some(code)));
    } else {
        console.update(|s| s.setup_code = None);
    }
    if prepared.is_err() {
        api.ensure_server_is_current(machine_tasks).await;
        // The administrator needs the machine API, to see the error or to unlock the disk.
        let name = node_name(&config);
        let network = NetworkManager::start(&config.network, name, &links, tasks).await?;
        let links = network.wait_for_address().await;
        console.update(|s| s.addresses = addresses(&links.unwrap_or_default()));
    }
    prepared?;
    clock::resume_from(crate::supervisor::LOG_FILE);
    // A config that an administrator has applied stays in use until the config from the source
    // changes.
    let store = config_store::ConfigStore::default();
    let config = store.choose_and_store(config, encryption::is_active())?;
    api.set_config(&config, machine_tasks).await;
    identity::set_machine_id().context("cannot set the machine ID")?;
    // Errors of these steps are returned later, so that they do not keep the machine API from the
    // network.
    let mut sysctls = config.kernel.sysctls.iter();
    let sysctls = sysctls
        .try_for_each(|(name, value)| ProcSys::default().set(&name.replace('.', "/"), value));
    // The result is true if the arguments take effect only after a reboot.
    if bootloader::set_kernel_arguments(&config.kernel.arguments)
        .context("the kernel's arguments cannot be set")?
    {
        tracing::info!("the machine reboots with other kernel arguments");
        api.start_action(MachineAction::Reboot);
        return std::future::pending().await;
    }
    let launch = api.launch_spec(&config);
    let files = config_files::write(&launch, "/".as_ref());

    console.update(|s| s.health = "waiting for an address".into());
    let name = node_name(&config);
    let network = NetworkManager::start(&config.network, name, &links, tasks).await?;
    // A cloud can add the card of a private network after the boot. The next attempt finds it.
    if let Some(IpAddr::V4(own)) = config
        .settings
        .get(NodeSettings::ip)
        .map(DualStack::primary)
    {
        let mut links = network.watch();
        let has_it = links.wait_for(|links| addresses(links).contains(&own.into()));
        let in_time = tokio::time::timeout(RETRY_MAX, has_it).await.is_ok();
        ensure!(
            in_time,
            "no link has {own}, the `node.ip` of the machine config"
        );
    }
    let link_statuses = network.wait_for_address().await?;
    let name = hostname(&config, &link_statuses, network.first_mac());
    identity::set_hostname(&name).with_context(|| format!("cannot set the hostname to {name}"))?;
    let disks = state_disk::mount_further_disks(&config.disks).await;
    if let Some(iscsi) = &config.disks.iscsi {
        daemons::start_iscsid(iscsi, &name, tasks).context("cannot start the iSCSI initiator")?;
    }
    console.update(|s| {
        s.addresses = addresses(&link_statuses);
        s.name = name;
        s.health = "setting the clock".into();
    });
    sysctls?;
    files?;
    disks?;
    clock::start(time_servers(&config, &link_statuses), tasks).await;
    console.update(|s| {
        s.health = "starting the node".into();
        s.error = None;
    });
    api.set_node(NodeProcess::spawn(launch, console, tasks));
    let mut changes = network.watch();
    let health = api.image_node.poll_readiness(config.role, console);
    tokio::pin!(health);
    loop {
        tokio::select! {
            never = &mut health => match never {},
            () = tokio::time::sleep(CERTIFICATE_CHECK_INTERVAL) => api.ensure_server_is_current(machine_tasks).await,
            changed = changes.changed() => {
                changed.context("the network configuration has stopped")?;
                let addresses = addresses(&changes.borrow_and_update());
                console.update(|s| s.addresses = addresses);
            }
        }
    }
}

/// Returns the machine config. A machine that has never had one waits in maintenance mode, unless
/// it is in a cloud. One that runs from the ISO gets no further.
async fn wait_for_config(
    api: &Arc<MachineApi>,
    console: &Console,
    links: &Arc<dyn Links>,
    tasks: &Tasks,
) -> Result<MachineConfig> {
    let found = find_config(links, tasks).await;
    let found = found.map(|ResolvedConfig { source, config }| {
        tracing::info!(%source, "found the machine config");
        config
    });
    let maintenance = Maintenance::new(api, console);
    if installer::runs_from_iso() {
        match maintenance.run_installer(found, links, tasks).await? {}
    }
    let why = match found {
        Ok(config) => return Ok(config),
        Err(e) => match cached_config(e).await {
            Err(e) if is_not_found(&e) && installer::has_esp() && cloud::detect().is_none() => e,
            cached => return cached,
        },
    };
    if encryption::is_active() {
        // The console must not give access to an open disk.
        return Err(why);
    }
    tokio::select! {
        failed = maintenance.clone().wait(&why, links, tasks) => match failed? {},
        () = maintenance.wait_for_volume() => console.update(|s| s.setup_code = None),
    }
    bail!("a volume with a machine config has appeared; starting again")
}

fn is_not_found(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(SourceError::NotFound))
}

/// Returns the machine config cached by the last start, for when no source provides one any more.
/// An invalid config is an error.
async fn cached_config(error: anyhow::Error) -> Result<MachineConfig> {
    let is_missing = is_not_found(&error) || error.downcast_ref::<io::Error>().is_some();
    if !is_missing {
        return Err(error);
    }
    match state_disk::prepare(None).await {
        Err(state_disk::StateDiskError::Missing(_)) => return Err(error),
        // Only a config can name the clients that may unlock it.
        Err(e @ state_disk::StateDiskError::Encryption(_)) => bail!("{e}, and {error}"),
        prepared => prepared?,
    }
    let config = config_store::ConfigStore::default()
        .current()
        .ok_or(error)?;
    tracing::warn!("there is no machine config; using that of the last start");
    Ok(config)
}

/// Finds the machine config: on the disks, on the kernel's command line, or in the metadata service
/// of the cloud.
async fn find_config(links: &Arc<dyn Links>, tasks: &Tasks) -> Result<ResolvedConfig> {
    let command_line = std::fs::read_to_string("/proc/cmdline")?;
    let cloud = cloud::detect();
    let comes_first = move |source| cloud.is_none_or(|cloud| cloud.is_outranked_by(source));
    let candidates = tokio::task::spawn_blocking(move || config_volumes::read(comes_first));
    let found = sources::resolve(&command_line, candidates.await??);
    let (Err(SourceError::NotFound), Some(service)) = (&found, cloud) else {
        return Ok(found?);
    };
    // This network configuration is temporary, because the machine config can have another one.
    let temporary = tasks.child();
    let network = NetworkManager::start(&NetworkConfig::default(), None, links, &temporary).await?;
    network.wait_for_address().await?;
    let candidate = MetadataClient::new(service).fetch_config().await;
    temporary.stop().await;
    let candidate: Option<ConfigCandidate> = candidate
        .with_context(|| format!("{} does not provide the machine config", service.cloud))?;
    let candidates = match candidate {
        Some(user_data) => vec![user_data],
        None => tokio::task::spawn_blocking(config_volumes::read_all).await??,
    };
    Ok(sources::resolve(&command_line, candidates)?)
}

fn node_name(config: &MachineConfig) -> Option<&str> {
    config.settings.value(&NodeSettings::name)?.as_str()
}

fn hostname(config: &MachineConfig, link_statuses: &LinkStatuses, mac: Mac) -> String {
    let by_dhcp = || {
        link_statuses
            .values()
            .find_map(|link| link.hostname.clone())
    };
    let name = node_name(config).map(str::to_owned).or_else(by_dhcp);
    let name = name.unwrap_or_else(|| identity::default_hostname(mac));
    // The hostname from DHCP can be fully qualified.
    name.split('.').next().unwrap_or_default().to_lowercase()
}

fn addresses(link_statuses: &LinkStatuses) -> Vec<IpAddr> {
    let all = link_statuses.values().flat_map(|link| &link.addresses);
    all.map(ipnet::IpNet::addr).collect()
}

/// The NTP servers of the machine config. Servers from DHCP replace only the default.
fn time_servers(config: &MachineConfig, link_statuses: &LinkStatuses) -> Vec<String> {
    let dhcp_servers: Vec<String> = link_statuses
        .values()
        .flat_map(|link| &link.ntp)
        .map(ToString::to_string)
        .collect();
    if config.time == TimeConfig::default() && !dhcp_servers.is_empty() {
        dhcp_servers
    } else {
        config.time.servers.clone()
    }
}

#[cfg(test)]
mod tests {
    use crate::network::LinkStatus;

    use super::*;

    fn parsed(more: &str) -> MachineConfig {
        let text = format!(
            "apiVersion: kontiki.dev/v1\nkind: MachineConfig\nrole: master-worker\ncluster: {{init: {{}}}}\n{more}"
        );
        kontiki_config::machine::parse(&text).expect("valid")
    }

    #[test]
    fn the_hostname_is_from_the_config_then_dhcp_then_the_mac_address() {
        let mac = Mac([2, 0, 0, 0, 0, 1]);
        let mut link_statuses = LinkStatuses::from([("eth0".into(), LinkStatus::default())]);
        assert_eq!(hostname(&parsed(""), &link_statuses, mac), "kontiki-000001");
        link_statuses.get_mut("eth0").expect("there").hostname = Some("Raft-7.example.com".into());
        assert_eq!(hostname(&parsed(""), &link_statuses, mac), "raft-7");
        let named = parsed("node: {name: raft-1}");
        assert_eq!(hostname(&named, &link_statuses, mac), "raft-1");
    }

    #[test]
    fn time_servers_of_dhcp_replace_only_the_default() {
        let with_ntp = LinkStatus {
            ntp: vec!["192.0.2.123".parse().expect("an address")],
            ..LinkStatus::default()
        };
        let link_statuses = LinkStatuses::from([("eth0".into(), with_ntp)]);
        assert_eq!(time_servers(&parsed(""), &link_statuses), ["192.0.2.123"]);
        let none = parsed("time: {servers: []}");
        assert!(time_servers(&none, &link_statuses).is_empty());
        assert!(!time_servers(&parsed(""), &LinkStatuses::new()).is_empty());
    }
}
