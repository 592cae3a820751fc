//! [`Command`]: what each command implements, and [`Program`]: what the main crate gives to them.

use anyhow::{Result, ensure};
use futures::future::LocalBoxFuture;
use kontiki_config::Layers;
use kontiki_config::machine::MachineRole;

/// The parts of the program that compose a node.
#[derive(Clone, Copy, Debug)]
pub struct Program {
    /// Runs a node with these flags and this file until it stops. The caller holds the lock of its
    /// run directory.
    pub run_node: fn(MachineRole, Layers) -> LocalBoxFuture<'static, Result<()>>,
    /// Replaces the process by a new one, if that helps against the error of its node.
    pub restart_if_it_helps: fn(&anyhow::Error),
}

/// A command. Its doc comments are its help.
pub(crate) trait Command {
    /// Lines of the form `kontiki … # Comment`, with two spaces before the `#`. Each subcommand has
    /// at least one.
    const EXAMPLES: &str;

    /// # Errors
    /// The command has failed. [`crate::report::ProblemFound`] says that it has found a problem.
    fn run(self, program: &Program) -> Result<()>;
}

/// An async runtime.
pub(crate) fn runtime(threads: usize) -> std::io::Result<tokio::runtime::Runtime> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.worker_threads(threads).enable_all().build()
}

/// Runs the async part of a command.
pub(crate) fn block_on(command: impl Future<Output = Result<()>>) -> Result<()> {
    runtime(1)?.block_on(Box::pin(command))
}

/// For a command that changes the containers and the network of the machine. Without root it would
/// fail late, and leave a partial state.
pub(crate) fn require_root(command: &str) -> Result<()> {
    ensure!(
        rustix::process::geteuid().is_root(),
        "`kontiki {command}` requires root to manage the containers and the network of this machine; use sudo"
    );
    Ok(())
}
