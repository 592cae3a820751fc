//! [`Node`]: the processes of a worker, of Kontiki or of upstream.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use kontiki_host::mounts::{KernelMounts, Mounts};
use kontiki_tests::worker::TestWorker;
use kontiki_tests::{process, wait};
use rustix::process::Signal;
use tempfile::TempDir;

use crate::scale::cluster::{Candidate, ControlPlane};
use crate::scale::upstream_worker::UpstreamWorker;

const KILL_DEADLINE: Duration = Duration::from_secs(30);

pub(super) enum Node {
    Kontiki {
        worker: Box<TestWorker>,
        /// Has a copy of the program, so that the worker shares no memory with the master.
        _program: TempDir,
    },
    Upstream(Box<UpstreamWorker>),
}

impl Node {
    /// Starts a worker that has the image of the web server.
    pub(super) fn start(
        candidate: Candidate<'_>,
        plane: &ControlPlane,
        runtime: Option<&Path>,
    ) -> Result<Node> {
        let image = xtask::artefacts::web_image()?;
        match (candidate, plane) {
            (Candidate::Kontiki(program), ControlPlane::Master(master)) => {
                let _program = tempfile::tempdir()?;
                let copy = _program.path().join("kontiki");
                std::fs::copy(program, &copy)?;
                let line = master.run_kontiki(&["token", "create", "--print-join-command"])?;
                let mut worker = Box::new(TestWorker::new(&copy, 1)?);
                worker.start(&Vec::from_iter(line.split_whitespace().skip(1)), master)?;
                worker.run(&["image", "import", &image])?;
                Ok(Node::Kontiki { worker, _program })
            }
            (Candidate::Upstream(program), plane) => {
                let kubeconfig = plane.kubeconfig();
                let worker = UpstreamWorker::start(program, &kubeconfig, image.as_ref(), runtime)?;
                Ok(Node::Upstream(Box::new(worker)))
            }
            _ => bail!("a worker of Kontiki needs a master"),
        }
    }

    /// The command lines of all its processes contain this path.
    fn dir(&self) -> PathBuf {
        match self {
            Node::Kontiki { worker, .. } => worker.path(""),
            Node::Upstream(worker) => worker.dir().to_owned(),
        }
    }

    /// Those of the agent, of containerd and of the shims.
    pub(super) fn processes(&self) -> [Vec<u32>; 3] {
        let dir = self.dir().display().to_string();
        ["", "containerd", "containerd-shim"].map(|kind| {
            let is_of_kind = |command: &str| {
                let program = command.split(' ').next().unwrap_or_default();
                let program = program.rsplit('/').next().unwrap_or_default();
                let mut kinds = ["containerd-shim", "containerd", ""].into_iter();
                kinds.find(|kind| program.starts_with(kind)) == Some(kind)
            };
            Vec::from_iter(process::find_all(|_, command| {
                command.contains(&dir) && is_of_kind(command)
            }))
        })
    }

    /// Kills all processes, and removes the mounts and the state that a reboot would lose.
    pub(super) fn cut_power(&mut self) -> Result<()> {
        match self {
            Node::Kontiki { worker, .. } => worker.kill()?,
            Node::Upstream(worker) => worker.kill(),
        }
        wait::until("all processes have ended", KILL_DEADLINE, || {
            let left = self.processes().concat();
            for pid in &left {
                let _exited = process::signal(*pid, Signal::KILL);
            }
            ensure!(left.is_empty());
            Ok(())
        })?;
        if let Node::Kontiki { worker, .. } = self {
            process::kill_pods(&worker.cgroup_root());
        }
        for mount in KernelMounts.mount_points_strictly_below(&self.dir())? {
            KernelMounts.unmount(&mount)?;
        }
        Ok(std::fs::remove_dir_all(self.dir().join("run"))?)
    }

    pub(super) fn boot(&mut self) -> Result<()> {
        match self {
            Node::Kontiki { worker, .. } => worker.spawn(&["agent"]),
            Node::Upstream(worker) => worker.spawn(),
        }
    }
}
