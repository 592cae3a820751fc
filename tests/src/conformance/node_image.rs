//! A cluster whose workers boot the node image in virtual machines, so that specs meet what users
//! run: the image's kernel and containerd, IPVS and cgroup v2.
//!
//! The master and the specs run on the host, in the network of the machines.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Result, ensure};
use kontiki_vm::node_vm::{self, Lan};
use kontiki_vm::{HostMaster, worker_config};
use rustix::process::Signal;

use super::{LOAD_BALANCER_POOL, Options, WORKERS};
use crate::process;

/// The last number of the first worker's address.
const FIRST_WORKER: u8 = 11;
/// Specs of resources create pods that request more than a processor and a gibibyte.
const WORKER_SIZE: &str = "-m 4G -smp 2";
const BOOT_TIMEOUT: Duration = Duration::from_secs(600);
const VM_LIFETIME_MAX: Duration = Duration::from_secs(6 * 3600);

/// One master and the workers. They are killed on drop.
#[derive(Debug)]
pub(super) struct NodeImageCluster {
    workers: Vec<Worker>,
    master: HostMaster,
    lan: Lan,
}

/// The process of QEMU, and the thread that copies its console to a file.
#[derive(Debug)]
struct Worker {
    pid: u32,
    console: Option<std::thread::JoinHandle<()>>,
}

impl NodeImageCluster {
    /// Builds the image, starts the cluster and waits until the workers are Ready. The master's log
    /// and the consoles go to the directory of the logs.
    pub(super) fn start(options: &Options) -> Result<NodeImageCluster> {
        let kontiki = process::kontiki_path()?;
        let image = node_vm::build_test_image(&kontiki)?;
        let lan = Lan::new();
        let pool = format!("--network-load-balancer-pool {LOAD_BALANCER_POOL}");
        let log = options.log_dir.join("master-1.log");
        let mut cluster = NodeImageCluster {
            workers: Vec::new(),
            master: HostMaster::start(&lan, &kontiki, &pool, &log)?,
            lan,
        };
        let kubeconfig = cluster.master.kubeconfig_flag();
        let create = ["token", "create", "--print-join-command", &kubeconfig];
        let join = (cluster.lan).run_until(BOOT_TIMEOUT, &kontiki, &create, |_| true)?;
        for (name, number) in WORKERS.into_iter().zip(FIRST_WORKER..) {
            let config = worker_config(&join, name, number)? + "disks: {state: /dev/vdb}\n";
            let mut vm = cluster.lan.create_vm(number, &config)?;
            vm.add_arguments(WORKER_SIZE);
            if let Some(archive) = &options.images {
                vm.preload_state_disk(&[(archive, "lib/kontiki/images/specs.tar")])?;
            }
            let (log, image) = (options.log_dir.join(format!("{name}.log")), image.clone());
            cluster.workers.push(Worker::start(&log, move || {
                Ok((vm.start(&image, VM_LIFETIME_MAX)?, vm))
            })?);
        }
        cluster.wait_for_workers(&kontiki)?;
        Ok(cluster)
    }

    fn wait_for_workers(&self, kontiki: &Path) -> Result<()> {
        let kubeconfig = self.master.kubeconfig_flag();
        for name in WORKERS {
            let get = [
                "get",
                "--raw",
                &format!("/api/v1/nodes/{name}"),
                &kubeconfig,
            ];
            let is_ready = |node: &str| node.contains("KubeletReady");
            let node = self.lan.run_until(BOOT_TIMEOUT, kontiki, &get, is_ready)?;
            ensure!(
                node.contains(r#""kontiki.dev/proxy-mode":"ipvs""#),
                "{name} does not use IPVS: {node}"
            );
        }
        Ok(())
    }

    /// A command that runs upstream's test binary against this cluster.
    pub(super) fn e2e_command(&self, e2e: &Path) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.lan.namespace().path()));
        command.arg(e2e).arg(self.master.kubeconfig_flag());
        command
    }
}

impl Worker {
    /// `boot` runs on a thread of its own, because QEMU ends with the thread that started it.
    fn start(
        log: &Path,
        boot: impl FnOnce() -> Result<(kontiki_vm::QemuProcess, node_vm::NodeVm)> + Send + 'static,
    ) -> Result<Worker> {
        let mut log = File::create(log)?;
        let (send, receive) = mpsc::channel();
        let console = std::thread::spawn(move || match boot() {
            Ok((mut qemu, _disks)) => {
                let _unread = send.send(Ok(qemu.pid()));
                while let Ok(Some(line)) = qemu.next_line() {
                    let _best_effort = writeln!(log, "{line}");
                }
            }
            Err(error) => drop(send.send(Err(error))),
        });
        Ok(Worker {
            pid: receive.recv()??,
            console: Some(console),
        })
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        if let Some(console) = self.console.take().filter(|c| !c.is_finished()) {
            // QEMU may have exited meanwhile.
            let _ = process::signal(self.pid, Signal::KILL);
            let _ = console.join();
        }
    }
}
