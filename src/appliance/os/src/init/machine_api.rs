//! Runs and implements the machine API of the node image, through which administrators read the
//! status, apply a machine config, upgrade, reboot and shut down.

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use kontiki_base::{Tasks, error_chain};
use kontiki_config::machine::{InitConfig, MachineConfig, MachineRole, diff};
use kontiki_machine::{LaunchSpec, check};
use kontiki_pki::{ClusterTrust, Identity, RevocationList};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};

use super::node_process::NodeProcess;
use super::serving_identity;
use crate::api::{self, MachineAction};
use crate::bootloader;
use crate::config_store::ConfigStore;
use crate::console::{self, Console, MachineStatus};

/// What process 1 needs of the Kubernetes node that it runs.
#[async_trait]
pub trait ImageNode: Send + Sync {
    /// The version of the program.
    fn version(&self) -> &str;

    /// The CAs that the cluster has assigned to the node, once it has joined.
    fn trust(&self) -> Option<ClusterTrust>;

    /// The node's copy of the cluster's revocations.
    fn revocations_file(&self) -> PathBuf;

    /// Keeps the node's health on the console current.
    async fn poll_readiness(&self, role: MachineRole, console: &Console) -> Infallible;

    /// Returns when the pods have exited, or their grace period is over.
    async fn terminate_pods(&self);

    /// What a reset keeps unless it is told to delete it.
    ///
    /// # Errors
    /// The node's settings cannot be read.
    async fn kept_data(&self) -> anyhow::Result<api::KeptData>;
}

/// The state behind the machine API.
pub(super) struct MachineApi {
    pub(super) image_node: Arc<dyn ImageNode>,
    console: Console,
    /// The current machine config, when it is known.
    config: Mutex<Option<MachineConfig>>,
    /// Holds one action, because the first action stops the machine.
    actions: mpsc::Sender<MachineAction>,
    config_changed: Notify,
    /// The CA and tokens of a new cluster that `kontiki machine bootstrap` has sent to this
    /// machine. They are kept only in memory, because the node process stores them when it creates
    /// the cluster.
    bootstrap: Mutex<Option<InitConfig>>,
    /// The node, once the boot has come so far.
    node: Mutex<Option<NodeProcess>>,
    /// The TLS configuration of the running server, and its tasks.
    server: Mutex<Option<(ServerTls, Tasks)>>,
    revocations: RevocationList,
}

/// Serving certificate and client CA.
struct ServerTls {
    identity: Identity,
    ca_pem: String,
}

impl PartialEq for ServerTls {
    fn eq(&self, other: &ServerTls) -> bool {
        (&self.identity.cert_pem, &self.ca_pem) == (&other.identity.cert_pem, &other.ca_pem)
    }
}

impl MachineApi {
    /// Returns the API and the receiver of requested actions.
    pub(super) fn new(
        console: Console,
        image_node: Arc<dyn ImageNode>,
    ) -> (Arc<MachineApi>, mpsc::Receiver<MachineAction>) {
        let (actions, received) = mpsc::channel(1);
        let api = MachineApi {
            image_node,
            console,
            config: Mutex::default(),
            actions,
            config_changed: Notify::new(),
            bootstrap: Mutex::default(),
            node: Mutex::default(),
            server: Mutex::default(),
            revocations: RevocationList::default(),
        };
        (Arc::new(api), received)
    }

    /// Waits for a new machine config that requires a restart of the node process.
    pub(super) async fn config_changed(&self) {
        self.config_changed.notified().await;
    }

    /// The arguments and environment of the node process: normally `kontiki join`, but after a
    /// bootstrap request `kontiki server` (a master) or `kontiki up` (a master that runs pods),
    /// which create the cluster.
    pub(super) fn launch_spec(&self, config: &MachineConfig) -> LaunchSpec {
        match &*self.bootstrap.lock() {
            Some(init) => LaunchSpec::bootstrap(config, init),
            None => LaunchSpec::of(config),
        }
    }

    /// Sets the current machine config, and serves the API for its CA.
    pub(super) async fn set_config(self: &Arc<Self>, config: &MachineConfig, tasks: &Tasks) {
        *self.config.lock() = Some(config.clone());
        self.ensure_server_is_current(tasks).await;
    }

    /// Sets the running node.
    pub(super) fn set_node(&self, node: NodeProcess) {
        *self.node.lock() = Some(node);
    }

    /// The node of a master whose cluster may be restored or recovered.
    fn failed_master(&self) -> Result<NodeProcess, String> {
        let status = self.console.status();
        if self
            .config
            .lock()
            .as_ref()
            .is_some_and(|c| !c.role.is_master())
        {
            return Err("this machine is a worker, which has no store".to_owned());
        }
        if status.health == console::READY {
            return Err("this master is ready, so its cluster works. To roll a cluster back, reset all of its masters first".to_owned());
        }
        let node = self.node.lock().clone();
        node.ok_or_else(|| format!("this machine is still booting: {}", status.health))
    }

    /// Stops the server, and ends its calls.
    pub(super) async fn stop_server(&self) {
        let server = self.server.lock().take();
        if let Some((_, tasks)) = server {
            tasks.stop().await;
        }
    }

    /// Starts the server, or restarts it if its certificate or the CA has changed.
    pub(super) async fn ensure_server_is_current(self: &Arc<Self>, tasks: &Tasks) {
        // Only the config on an encrypted disk may name the clients that get access to it.
        let api = if crate::encryption::is_active() {
            ConfigStore::default().current().and_then(|c| c.machine_api)
        } else {
            self.config
                .lock()
                .as_ref()
                .and_then(|c| c.machine_api.clone())
        };
        // The node reports a damaged file.
        let _earlier_list_stays = self.revocations.load(&self.image_node.revocations_file());
        let new = api.map(|mut api| {
            // After a rotation, the CA of the machine config stands for those that have replaced
            // it.
            if let Some(trust) = self
                .image_node
                .trust()
                .filter(|trust| trust.knows_any_of(&api.ca))
            {
                api.ca = trust.ca_pem;
            }
            ServerTls {
                identity: serving_identity::load(serving_identity::PKI_DIR.as_ref(), &api),
                ca_pem: api.ca,
            }
        });
        if self.server.lock().as_ref().map(|(tls, _)| tls) == new.as_ref() {
            return;
        }
        self.stop_server().await;
        let Some(tls) = new else { return };
        let group = tasks.child();
        match api::serve(&tls.identity, &tls.ca_pem, self.clone(), &group).await {
            Ok(_) => *self.server.lock() = Some((tls, group)),
            // The node can run without the machine API.
            Err(e) => tracing::error!(error = error_chain(&e), "the machine API is not served"),
        }
    }
}

#[async_trait]
impl api::MachineControl for MachineApi {
    fn status(&self) -> MachineStatus {
        let mut status = self.console.status();
        // After an upgrade the new version runs on trial: a reboot would start the old version
        // until the new one is committed as the boot loader's default. Clients must not see `ready`
        // before that.
        if status.is_trial && status.health == console::READY {
            status.health = "confirming the upgrade; do not reboot yet".to_owned();
        }
        status
    }

    fn revocations(&self) -> RevocationList {
        self.revocations.clone()
    }

    fn config(&self) -> String {
        let config = self.config.lock();
        config.as_ref().map_or_default(MachineConfig::to_yaml)
    }

    fn apply_config(&self, config: &str, dry_run: bool) -> Result<String, String> {
        let new =
            check::parse(config).map_err(|e| format!("the machine config is not valid: {e:#}"))?;
        let mut current = self.config.lock();
        let Some(old) = &*current else {
            return Err("this machine has not found its machine config yet".to_owned());
        };
        let text = diff::describe(&diff::changes(old, &new));
        let action = diff::changes(old, &new)
            .iter()
            .map(|c| c.required_action)
            .max();
        let (Some(action), false) = (action, dry_run) else {
            return Ok(text);
        };
        if action == diff::RequiredAction::NewCluster {
            return Err(text);
        }
        if action == diff::RequiredAction::Reset {
            return Err(format!(
                "{text}Replace the machine config at its source, then run `kontiki machine reset`"
            ));
        }
        ConfigStore::default()
            .apply(old, &new)
            .map_err(|e| error_chain(&e))?;
        let arguments = new.kernel.arguments.clone();
        *current = Some(new);
        match action {
            // A machine that has not joined may be waiting for this change, for instance for a new
            // token.
            diff::RequiredAction::None if self.console.status().health != console::READY => {
                self.config_changed.notify_one();
            }
            diff::RequiredAction::None
            | diff::RequiredAction::Reset
            | diff::RequiredAction::NewCluster => {}
            diff::RequiredAction::Restart => self.config_changed.notify_one(),
            diff::RequiredAction::Reboot => {
                // On failure, the next start sets the kernel arguments and reboots once more.
                if let Err(e) = bootloader::set_kernel_arguments(&arguments) {
                    tracing::warn!(error = %e, "the kernel's arguments are not set yet");
                }
                self.start_action(MachineAction::Reboot);
            }
        }
        Ok(text)
    }

    fn bootstrap(&self, init: InitConfig) -> Result<(), String> {
        let config = self.config.lock();
        let Some(config) = &*config else {
            return Err("this machine has not found its machine config yet".to_owned());
        };
        if !config.role.is_master() {
            return Err(
                "this machine is a worker; a cluster is bootstrapped on a master".to_owned(),
            );
        }
        if self.console.status().health == console::READY {
            return Err("this machine already belongs to a cluster".to_owned());
        }
        let ca = init.ca.as_ref().ok_or("there is no CA")?;
        check::check_ca(ca, config.cluster.ca_pin.as_deref()).map_err(|e| format!("{e:#}"))?;
        *self.bootstrap.lock() = Some(init);
        self.config_changed.notify_one();
        Ok(())
    }

    fn check_is_failed_master(&self) -> Result<(), String> {
        self.failed_master().map(drop)
    }

    async fn run_offline(&self, arguments: Vec<String>) -> Result<String, String> {
        self.failed_master()?.run_offline(arguments).await
    }

    async fn kept_data(&self) -> Result<api::KeptData, String> {
        let data = self.image_node.kept_data().await;
        data.map_err(|e| format!("{e:#}"))
    }

    fn resume_boot(&self) {
        self.config_changed.notify_one();
    }

    fn start_action(&self, action: MachineAction) {
        // If the channel is full or closed, the machine is stopping already.
        let _result = self.actions.try_send(action);
    }
}

#[cfg(test)]
mod tests {
    use crate::api::MachineControl as _;
    use kontiki_config::machine::{ClusterConfig, KeyPair};
    use kontiki_pki::Ca;

    use super::*;

    struct NoNode;

    #[async_trait]
    impl ImageNode for NoNode {
        fn version(&self) -> &str {
            ""
        }

        fn trust(&self) -> Option<ClusterTrust> {
            None
        }

        fn revocations_file(&self) -> PathBuf {
            PathBuf::new()
        }

        async fn poll_readiness(&self, _: MachineRole, _: &Console) -> Infallible {
            std::future::pending().await
        }

        async fn terminate_pods(&self) {}

        async fn kept_data(&self) -> anyhow::Result<api::KeptData> {
            Ok(api::KeptData::default())
        }
    }

    #[tokio::test]
    async fn a_cluster_is_bootstrapped_on_a_waiting_master() {
        let tasks = Tasks::default();
        let (api, _actions) = MachineApi::new(
            Console::start(MachineStatus::default(), &tasks),
            Arc::new(NoNode),
        );
        let (ca, other) = ["a", "b"].map(|n| Ca::create(n).expect("made")).into();
        let init = |ca: &Ca| InitConfig {
            ca: Some(KeyPair {
                certificate: ca.cert_pem().to_owned(),
                key: ca.key_pem().into(),
            }),
            ..InitConfig::default()
        };
        let machine_config = |role| MachineConfig {
            cluster: ClusterConfig {
                endpoints: vec!["192.0.2.1:6443".into()],
                token: Some("abcdef.0123456789abcdef".into()),
                ca_pin: Some(ca.public_key_pin().expect("a pin")),
                init: None,
            },
            ..MachineConfig::new(role)
        };
        let refused = |ca: &Ca| api.bootstrap(init(ca)).expect_err("refused");
        assert!(refused(&ca).contains("not found its machine config"));
        api.set_config(&machine_config(MachineRole::Worker), &tasks)
            .await;
        assert!(refused(&ca).contains("this machine is a worker"));
        let no_restore = || api.check_is_failed_master().expect_err("refused");
        assert!(no_restore().contains("is a worker"));
        let master = machine_config(MachineRole::Master);
        api.set_config(&master, &tasks).await;
        assert!(refused(&other).contains("is not the pin"));
        // The master waits to join until it is bootstrapped. Then it runs `kontiki server`, the
        // command of a master, which creates the cluster.
        assert_eq!(api.launch_spec(&master).arguments[0], "join");
        api.bootstrap(init(&ca)).expect("the bootstrap is accepted");
        api.config_changed().await;
        assert_eq!(api.launch_spec(&master).arguments, ["server"]);
        api.console.update(|s| s.health = console::READY.into());
        assert!(refused(&ca).contains("already belongs to a cluster"));
        assert!(no_restore().contains("its cluster works"));
        tasks.stop().await;
    }

    #[tokio::test]
    async fn only_the_first_action_is_kept() {
        let tasks = Tasks::default();
        let (api, mut actions) = MachineApi::new(
            Console::start(MachineStatus::default(), &tasks),
            Arc::new(NoNode),
        );
        api.start_action(MachineAction::Shutdown);
        api.start_action(MachineAction::Reset(api::ResetRequest::default()));
        assert_eq!(actions.try_recv(), Ok(MachineAction::Shutdown));
        assert!(actions.is_empty());
        tasks.stop().await;
    }
}
