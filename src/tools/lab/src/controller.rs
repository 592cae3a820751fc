//! Executes the requests to the supervisor of a lab (a local test cluster), one at a time: starts
//! and kills nodes, injects and removes faults, and writes the lab's configuration and kubeconfig.

use std::collections::HashMap;
use std::time::Duration;

use kontiki_client::RestClient;
use kontiki_pki::files::ReadableBy;
use tokio::process::Child;

use crate::bridge::{self, DroppedFrames};
use crate::cluster::{self, ClusterCredentials, MasterView};
use crate::lab_dir::{LabConfig, LabDir};
use crate::node::LabNode;
use crate::node_init::LabNodeSpec;
use crate::probe::ReadinessProbe;
use crate::protocol::{LabNodeStatus, LabRequest, LabStatus, PowerState, TrafficDirection};
use crate::topology::{NodeConfig, NodeRole, address_with_prefix, hosts_file};
use crate::{Error, fake_nodes, kubeconfig, network_faults, node_args};

/// The nodes of a running lab and their faults.
pub(crate) struct LabController {
    dir: LabDir,
    config: LabConfig,
    nodes: Vec<LabNode>,
    /// The network partitions: pairs of bridge ports (from, to) between which Ethernet frames are
    /// dropped.
    dropped_frames: DroppedFrames,
    credentials: Option<ClusterCredentials>,
    /// API clients by the name of their master.
    clients: HashMap<String, RestClient>,
    fake_node_process: Option<Child>,
}

impl LabController {
    pub(crate) fn new(dir: LabDir, config: LabConfig, nodes: Vec<LabNode>) -> LabController {
        LabController {
            dir,
            config,
            nodes,
            dropped_frames: DroppedFrames::new(),
            credentials: None,
            clients: HashMap::new(),
            fake_node_process: None,
        }
    }

    /// Starts the fake nodes, if the lab has any. Returns the arguments for waiting for their
    /// readiness. A master has to be ready.
    pub(crate) fn start_fake_nodes(&mut self) -> Result<Option<(RestClient, LabDir, u32)>, Error> {
        if self.config.fake_nodes == 0 {
            return Ok(None);
        }
        self.load_credentials()?;
        let master = self.joined_master().map(|n| &*n);
        let (root, master) = (
            master.and_then(LabNode::root_dir),
            master.map(|n| n.config.clone()),
        );
        let client = master.map(|m| self.client(&m)).transpose()?.flatten();
        let (Some(client), Some(root)) = (client, root) else {
            return Err(Error::Refused(
                "there is no master for the fake nodes".into(),
            ));
        };
        let ca = cluster::read_ca(&root)?;
        self.fake_node_process = Some(fake_nodes::start(&self.dir, &self.config, &ca)?);
        Ok(Some((client, self.dir.clone(), self.config.fake_nodes)))
    }

    /// Whether the process of the fake nodes has exited.
    pub(crate) fn has_fake_node_process_exited(&mut self) -> bool {
        let process = self.fake_node_process.as_mut();
        process.is_some_and(|process| matches!(process.try_wait(), Ok(Some(_))))
    }

    /// Executes a request that does not wait for readiness.
    pub(crate) async fn execute(&mut self, request: LabRequest) -> Result<(), Error> {
        match request {
            LabRequest::Kill { nodes } => self.kill(&nodes).await,
            LabRequest::Start { node } => self.start(&node).await,
            LabRequest::Restart { node } => self.node(&node)?.restart_kontiki_process(),
            LabRequest::Wipe { node } => {
                self.kill(std::slice::from_ref(&node)).await?;
                self.wipe(&node)
            }
            LabRequest::Pause { node } => self.node(&node)?.pause(),
            LabRequest::Resume { node } => {
                self.node(&node)?.resume();
                Ok(())
            }
            LabRequest::Cut {
                node,
                from,
                direction,
            } => self.partition(&node, &from, direction).await,
            LabRequest::SlowDisk { node, latency_ms } => {
                let latency = Duration::from_millis(latency_ms);
                self.node(&node)?.slow_disk(latency)
            }
            LabRequest::FillDisk { node } => self.node(&node)?.fill_disk(),
            LabRequest::CopyDisk { node } => self.node(&node)?.copy_disk().await,
            LabRequest::DamageDisk { node, damage } => {
                self.node(&node)?.check_damage(damage)?;
                self.kill(std::slice::from_ref(&node)).await?;
                self.node(&node)?.damage_disk(damage).await
            }
            LabRequest::SetClock {
                node,
                offset_seconds,
            } => self.node(&node)?.set_clock(offset_seconds),
            LabRequest::Heal { node } => self.heal(node.as_deref()).await,
            LabRequest::Down => self.down().await,
            LabRequest::Up | LabRequest::Ready { .. } | LabRequest::Status => {
                unreachable!("the supervisor executes these without the lock of the controller")
            }
        }
    }

    fn node(&mut self, name: &str) -> Result<&mut LabNode, Error> {
        let names: Vec<&str> = self.config.nodes.iter().map(|n| n.name.as_str()).collect();
        let not_found = Error::Refused(format!(
            "there is no node {name:?} in this lab; its nodes are {}",
            names.join(", ")
        ));
        let node = self.nodes.iter_mut().find(|n| n.config.name == name);
        node.ok_or(not_found)
    }

    /// Returns the masters that can start on their own: the masters that have joined, or else the
    /// first master, which creates the cluster.
    pub(crate) fn masters_to_start_first(&self) -> Vec<String> {
        let masters = || self.nodes.iter().filter(|n| n.is_master());
        let mut independent: Vec<String> = masters()
            .filter(|n| n.config.has_joined)
            .map(|n| n.config.name.clone())
            .collect();
        if independent.is_empty() {
            independent.extend(masters().map(|n| n.config.name.clone()).take(1));
        }
        independent
    }

    pub(crate) fn stopped_nodes(&mut self) -> Vec<String> {
        self.nodes
            .iter_mut()
            .filter_map(|n| (n.power_state() == PowerState::Off).then(|| n.config.name.clone()))
            .collect()
    }

    pub(crate) async fn start(&mut self, name: &str) -> Result<(), Error> {
        if self.node(name)?.power_state() != PowerState::Off {
            return Err(Error::Refused(format!("{name} runs already")));
        }
        let spec = self.node_spec(name).await?;
        let disk_mib = self.config.disk_mib;
        self.clients.remove(name);
        self.node(name)?.start(&spec, disk_mib).await
    }

    /// A running master that belongs to the cluster.
    fn joined_master(&mut self) -> Option<&mut LabNode> {
        self.nodes
            .iter_mut()
            .filter(|n| n.is_master() && n.config.has_joined)
            .find_map(|n| (n.power_state() == PowerState::On).then_some(n))
    }

    async fn node_spec(&mut self, name: &str) -> Result<LabNodeSpec, Error> {
        let node = self.node(name)?.config.clone();
        let common = node_args::common_args(&node, &self.config);
        let run_args = node_args::run_args(&node, &common);
        let mut masters = self.nodes.iter().filter(|n| n.is_master());
        let has_cluster = masters.any(|n| n.config.has_joined);
        let creates_cluster = node.role == NodeRole::Master && !has_cluster;
        // The node's program gets `first_args` until the node belongs to a cluster, and `run_args`
        // from then on.
        let first_args = if creates_cluster || node.has_joined {
            run_args.clone()
        } else {
            self.join_args(&node, &common).await?
        };
        Ok(LabNodeSpec {
            addresses: node
                .address
                .families()
                .map(|family| address_with_prefix(family, node.address_host_part())),
            damage: self.node(name)?.damage_at_next_start.take(),
            name: node.name,
            image: self.dir.node_disk(name),
            hosts: hosts_file(&self.config.nodes),
            first_args,
            run_args,
        })
    }

    async fn join_args(
        &mut self,
        node: &NodeConfig,
        common: &[String],
    ) -> Result<Vec<String>, Error> {
        self.load_credentials()?;
        let Some(master) = self.joined_master() else {
            return Err(Error::Refused(format!(
                "{} has an empty disk and there is no master to join; start another one first",
                node.name
            )));
        };
        let (master, pid) = (master.config.clone(), master.pid().expect("the node runs"));
        let token = node_args::create_token(pid, node.role).await?;
        let Some(access) = &self.credentials else {
            return Err(Error::Supervisor(format!(
                "{} has no admin kubeconfig",
                master.name
            )));
        };
        node_args::join_args(node, &master, &token, access, common)
    }

    /// Reads the credentials of the first running master, and writes the kubeconfig of the lab.
    /// They change when the CA is rotated.
    fn load_credentials(&mut self) -> Result<(), Error> {
        for n in self.nodes.iter().filter(|n| n.is_master()) {
            let Some(root) = n.root_dir() else { continue };
            // The disk of a master that is being killed can fail.
            let Ok(Some(access)) = ClusterCredentials::read(&root) else {
                continue;
            };
            if self
                .credentials
                .as_ref()
                .is_some_and(|known| known.admin.ca_pem == access.admin.ca_pem)
            {
                break;
            }
            let masters = self.config.nodes.iter();
            let masters = masters.filter(|n| n.role == NodeRole::Master);
            let masters: Vec<_> = masters.map(|n| (n.name.clone(), n.port)).collect();
            let text = kubeconfig::render(&access.admin, self.config.port, &masters);
            kontiki_pki::files::write(&self.dir.kubeconfig(), &text, ReadableBy::Owner)
                .map_err(|e| cluster::pki_error("write the kubeconfig", e))?;
            self.credentials = Some(access);
            self.clients.clear();
            break;
        }
        Ok(())
    }

    /// The readiness probes for a node, or for all nodes.
    pub(crate) fn readiness_probes(
        &mut self,
        node: Option<&str>,
    ) -> Result<Vec<ReadinessProbe>, Error> {
        if let Some(name) = node {
            self.node(name)?;
        }
        self.load_credentials()?;
        let nodes = self.config.nodes.clone();
        let mut probes = Vec::new();
        for config in nodes
            .iter()
            .filter(|n| node.is_none_or(|name| name == n.name))
        {
            // The Node of a worker is read from any master.
            let master = match config.role {
                NodeRole::Master => Some(config.clone()),
                NodeRole::Worker => self.joined_master().map(|n| n.config.clone()),
            };
            let node = self.node(&config.name)?;
            let is_on = node.power_state() == PowerState::On;
            let since = node.started_at().unwrap_or_default();
            let client = match master {
                Some(master) if is_on => self.client(&master)?,
                _ => None,
            };
            probes.push(ReadinessProbe {
                node: config.clone(),
                client,
                started_at: since,
            });
        }
        Ok(probes)
    }

    fn client(&mut self, master: &NodeConfig) -> Result<Option<RestClient>, Error> {
        if let Some(client) = self.clients.get(&master.name) {
            return Ok(Some(client.clone()));
        }
        let Some(access) = &self.credentials else {
            return Ok(None);
        };
        let client = access.client(master)?;
        self.clients.insert(master.name.clone(), client.clone());
        Ok(Some(client))
    }

    /// Records that nodes have been ready with their current disk, so they no longer need a join
    /// token.
    pub(crate) fn record_joined(&mut self, names: &[String]) -> Result<(), Error> {
        let mut is_changed = false;
        for name in names {
            let node = self.node(name)?;
            is_changed |= !std::mem::replace(&mut node.config.has_joined, true);
        }
        if is_changed {
            self.write_config()
        } else {
            Ok(())
        }
    }

    fn write_config(&mut self) -> Result<(), Error> {
        self.config.nodes = self.nodes.iter().map(|n| n.config.clone()).collect();
        self.dir.write_config(&self.config)
    }

    async fn kill(&mut self, names: &[String]) -> Result<(), Error> {
        for name in names {
            self.node(name)?;
        }
        let mut selected: Vec<&mut LabNode> = self
            .nodes
            .iter_mut()
            .filter(|n| names.contains(&n.config.name))
            .collect();
        // The kernel closes the sockets of killed processes, which a power failure does not.
        bridge::unplug(selected.iter().map(|n| &n.config)).await;
        for n in &mut selected {
            n.kill();
        }
        let mut result = Ok(());
        for n in &mut selected {
            let stopped = n.wait_killed().await;
            result = result.and(stopped);
        }
        for name in names {
            self.clients.remove(name);
        }
        result
    }

    fn wipe(&mut self, name: &str) -> Result<(), Error> {
        let node = self.node(name)?;
        node.remove_disk()?;
        node.config.has_joined = false;
        self.write_config()
    }

    async fn partition(
        &mut self,
        name: &str,
        from: &[String],
        direction: TrafficDirection,
    ) -> Result<(), Error> {
        for other in from {
            self.node(other)?;
        }
        let node = self.node(name)?.config.clone();
        let others: Vec<&NodeConfig> = self
            .config
            .nodes
            .iter()
            .filter(|n| from.is_empty() || from.contains(&n.name))
            .collect();
        let frames = bridge::dropped_frames(&node, &others, direction);
        self.dropped_frames.extend(frames);
        bridge::apply_dropped_frames(&self.dropped_frames).await
    }

    async fn heal(&mut self, name: Option<&str>) -> Result<(), Error> {
        let mut selected: Vec<NodeConfig> = match name {
            Some(name) => vec![self.node(name)?.config.clone()],
            None => self.config.nodes.clone(),
        };
        let ports: Vec<String> = selected.iter().map(NodeConfig::bridge_port).collect();
        self.dropped_frames
            .retain(|(from, to)| !ports.contains(from) && !ports.contains(to));
        bridge::apply_dropped_frames(&self.dropped_frames).await?;
        for n in &selected {
            self.node(&n.name)?.remove_faults()?;
        }
        // Nodes that have not joined need a running master.
        selected.sort_by_key(|n| !n.has_joined);
        for n in &selected {
            if self.node(&n.name)?.power_state() == PowerState::Off {
                self.start(&n.name).await?;
            }
        }
        Ok(())
    }

    async fn down(&mut self) -> Result<(), Error> {
        if let Some(mut process) = self.fake_node_process.take() {
            let killed = process.kill().await;
            killed.map_err(Error::system("stop the fake nodes"))?;
        }
        for n in &mut self.nodes {
            n.kill();
        }
        for n in &mut self.nodes {
            n.wait_killed().await?;
        }
        Ok(())
    }

    /// Returns the timeout error for a node, or for the first node. `unmet_condition` is the unmet
    /// condition, such as `is not ready`.
    pub(crate) fn timeout_error(
        &self,
        unmet_condition: &str,
        seconds: u64,
        node: Option<&str>,
    ) -> Error {
        let found = self
            .nodes
            .iter()
            .find(|n| node.is_none_or(|name| name == n.config.name));
        let node = found.expect("a lab has nodes");
        node.timeout_error(unmet_condition, seconds)
    }

    /// The status of the lab. `ready` and `removed` are the names of nodes.
    pub(crate) fn status(
        &mut self,
        ready: &[String],
        masters: &[MasterView],
        removed: &[String],
    ) -> LabStatus {
        let url = |port: u16| format!("https://127.0.0.1:{port}");
        let configs = self.config.nodes.clone();
        let configs: Vec<&NodeConfig> = configs.iter().collect();
        let nodes = self.nodes.iter_mut().map(|n| {
            let power = n.power_state();
            let config = &n.config;
            let mut faults = network_faults::describe(config, &configs, &self.dropped_frames);
            faults.extend(n.machine_faults());
            let member = masters.iter().find(|m| m.name == config.name);
            LabNodeStatus {
                name: config.name.clone(),
                role: config.role,
                power,
                address: config.address.primary().to_string(),
                server: if config.port == 0 {
                    String::new()
                } else {
                    url(config.port)
                },
                leader: member.is_some_and(|m| m.leader),
                // The role of a master in Raft.
                vote: if removed.contains(&config.name) {
                    "removed".to_owned()
                } else {
                    member.map_or_else(String::new, |m| m.role.clone())
                },
                ready: ready.contains(&config.name),
                faults,
                pid: n.pid(),
                log: n.log_path().display().to_string(),
            }
        });
        LabStatus {
            nodes: nodes.collect(),
            server: url(self.config.port),
            kubeconfig: self.dir.kubeconfig().display().to_string(),
        }
    }
}
