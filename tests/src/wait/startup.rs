//! [`StartupProbe`]: asks a starting node in process, so that `kontiki status` runs only when it is
//! likely to succeed.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

use super::Observer;

/// The command runs at least this often: it also tries addresses that the kubeconfig lacks.
const COMMAND_INTERVAL_MAX: Duration = Duration::from_secs(1);

pub(crate) struct StartupProbe {
    api: Observer<'static>,
    /// The Node that has to be Ready.
    node: Option<&'static str>,
    command_ended_at: Instant,
}

impl StartupProbe {
    pub(crate) fn new(kubeconfig: PathBuf, node: Option<&'static str>) -> StartupProbe {
        StartupProbe {
            api: Observer::new(kubeconfig, |_| bail!("the probe runs no kubectl")),
            node,
            command_ended_at: Instant::now(),
        }
    }

    /// Succeeds only if `command` does.
    pub(crate) fn check(&mut self, command: impl FnOnce() -> Result<()>) -> Result<()> {
        // An Observer has its own runtime, which cannot run within another.
        let is_async = tokio::runtime::Handle::try_current().is_ok();
        if !is_async && self.command_ended_at.elapsed() < COMMAND_INTERVAL_MAX {
            self.api.read_line("get --raw /readyz")?;
            if let Some(node) = self.node {
                self.api.check_node_is_ready(node)?;
            }
        }
        let result = command();
        self.command_ended_at = Instant::now();
        result
    }
}
