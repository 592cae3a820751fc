//! [`Extras`]: the components that run beside the API server, which envtest does not have.

use std::net::Ipv4Addr;
use std::sync::Arc;

use kontiki_api::catalogue::by_name;
use kontiki_api::local_volumes;
use kontiki_apiserver::RunningApiServer;
use kontiki_base::{Metrics, Tasks};
use kontiki_controllers::{Controllers, ControllersConfig, enabled_controllers};
use kontiki_reconcile::{Client, SharedInformerFactory};
use kontiki_scheduler::{Scheduler, SchedulerConfig};

use crate::Error;
use crate::arguments::Arguments;

const CONTROLLERS_FLAG: &str = "kontiki-controllers";
const SCHEDULER_FLAG: &str = "kontiki-scheduler";
const FAKE_NODES_FLAG: &str = "kontiki-fake-nodes";

/// These give a new node its pod range, and remove its taint.
const NODE_CONTROLLERS: [&str; 2] = ["node-ipam-controller", "node-lifecycle-controller"];

/// The components that run beside the API server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Extras {
    /// In the syntax of kube-controller-manager's `--controllers`.
    pub controllers: Vec<String>,
    /// Whether the scheduler runs without fake nodes too.
    pub scheduler: bool,
    /// The number of nodes whose pods become ready without running.
    pub fake_nodes: u8,
}

impl Extras {
    pub(crate) fn take(arguments: &mut Arguments) -> Result<Extras, Error> {
        let extras = Extras {
            controllers: arguments.take_list(CONTROLLERS_FLAG),
            scheduler: arguments.take(SCHEDULER_FLAG)?.unwrap_or(false),
            fake_nodes: arguments.take(FAKE_NODES_FLAG)?.unwrap_or(0),
        };
        extras.check()?;
        Ok(extras)
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        let enabled = enabled_controllers(&self.controllers);
        enabled.map(drop).map_err(|e| Error::Failed(e.to_string()))
    }

    /// Whether pods are scheduled to Nodes whose taint `not-ready` no controller would remove.
    pub(crate) fn needs_untainted_nodes(&self) -> bool {
        self.scheduler && self.fake_nodes == 0
    }

    /// The flags that [`Extras::take`] reads.
    pub(crate) fn to_flags(&self) -> [String; 3] {
        [
            format!("--{CONTROLLERS_FLAG}={}", self.controllers.join(",")),
            format!("--{SCHEDULER_FLAG}={}", self.scheduler),
            format!("--{FAKE_NODES_FLAG}={}", self.fake_nodes),
        ]
    }

    /// Starts the components. `root_ca_pem` is published in namespaces and tokens.
    pub(crate) async fn start(
        &self,
        apiserver: &Arc<RunningApiServer>,
        root_ca_pem: String,
        metrics: &Metrics,
        tasks: &Tasks,
    ) -> Result<(), Error> {
        let api = &apiserver.in_process;
        let informers = SharedInformerFactory::new(api.clone(), tasks.clone());
        let mut controllers = self.controllers.clone();
        if self.fake_nodes > 0 {
            controllers.extend(NODE_CONTROLLERS.map(String::from));
        }
        if self.scheduler || self.fake_nodes > 0 {
            Scheduler::start(SchedulerConfig::default(), &informers, api, metrics, tasks);
        }
        let signer = apiserver.clone();
        let config = ControllersConfig {
            controllers,
            root_ca_pem,
            token_signer: Some(Arc::new(move |t| {
                signer.token_for_secret((t.namespace, t.secret), t.account, t.account_uid)
            })),
            ..ControllersConfig::default()
        };
        Controllers::start(&config, &informers, api, metrics, tasks)
            .map_err(Error::cannot("start the controllers"))?;
        if self.fake_nodes > 0 {
            let classes =
                by_name("storage.k8s.io", "v1", "storageclasses").expect("it is in the catalogue");
            let (client, class) = (
                Client::new(api.clone(), "kontiki"),
                local_volumes::built_in_class(),
            );
            match client.create(classes, "", &class).await {
                Err(e) if !e.is_already_exists() => {
                    return Err(Error::cannot("create the StorageClass")(e));
                }
                _ => {}
            }
        }
        for number in 1..=self.fake_nodes {
            // The range of RFC 2544, which no host has.
            let address = Ipv4Addr::new(198, 18, 0, number).into();
            let name = format!("fake-{number}");
            kontiki_lab::start_fake_node(name, address, api.clone(), &tasks.child());
        }
        Ok(())
    }
}
