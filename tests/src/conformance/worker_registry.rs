//! Runs an image registry on the loopback address of each worker of a lab (a local cluster of
//! `kontiki lab`), and configures containerd to pull the conformance specs' images from it.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Stdio};

use anyhow::{Context, Result, ensure};

use crate::lab::TestLab;
use crate::registry::{Images, Registry};

/// The first argument of a process that is such a registry.
pub const SERVE_IMAGES_SUBCOMMAND: &str = "serve-images";
/// Port 5000 stays free for the registry that some specs run in the host's network.
const ADDRESS: &str = "127.0.0.1:5999";
/// containerd's default registry configuration.
const CONFIG_DIR: &str = "/etc/kontiki/registries/_default";

/// The registry process of a worker. It is killed on drop.
#[derive(Debug)]
pub(super) struct WorkerImageRegistry(Child);

impl WorkerImageRegistry {
    /// Starts a registry with the images of an archive, and makes it the mirror of all registries.
    pub(super) fn start(
        lab: &TestLab,
        worker: &str,
        archive: &Path,
    ) -> Result<WorkerImageRegistry> {
        let config = format!("[host.\"http://{ADDRESS}\"]\ncapabilities = [\"pull\", \"resolve\"]");
        let write =
            format!("mkdir -p {CONFIG_DIR} && printf '%s\\n' '{config}' > {CONFIG_DIR}/hosts.toml");
        lab.run_subcommand("exec", &[worker, "--", "sh", "-c", &write])?;
        let mut command = lab.exec_command(worker);
        command
            .arg(std::env::current_exe()?)
            .arg(SERVE_IMAGES_SUBCOMMAND)
            .arg(archive)
            .stdin(Stdio::null())
            .stdout(Stdio::piped());
        let child = command.spawn().context("cannot start a registry")?;
        let mut registry = WorkerImageRegistry(child);
        let output = registry
            .0
            .stdout
            .take()
            .context("the registry has no stdout pipe")?;
        let mut line = String::new();
        BufReader::new(output).read_line(&mut line)?;
        ensure!(!line.is_empty(), "the registry of {worker} does not start");
        Ok(registry)
    }
}

impl Drop for WorkerImageRegistry {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Serves the images of an archive until the process ends. `ready` is called when it accepts
/// connections.
///
/// # Errors
/// The archive cannot be read, or the address is in use.
pub fn serve_images(archive: &Path, ready: impl FnOnce(SocketAddr)) -> Result<()> {
    let images = Images::open(archive)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let registry = Registry::serve(images, ADDRESS.parse()?).await?;
        ready(registry.address());
        std::future::pending().await
    })
}
