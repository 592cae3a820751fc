//! [`HostTools`]: runs the host programs that attach and mount volumes, behind a trait that tests
//! can fake.

use std::time::Duration;

use async_trait::async_trait;
use kontiki_host::command::{CommandError, HostProgram};

/// How often a program without a timeout is reported while it runs.
const REPORT_INTERVAL: Duration = Duration::from_mins(2);

/// Runs programs of the host.
#[async_trait]
pub(super) trait HostTools: Send + Sync + 'static {
    /// Runs a program and returns its output.
    async fn run(&self, program: HostProgram, args: &[&str]) -> Result<String, CommandError>;

    /// Runs a program whose work grows with a disk, without a timeout.
    async fn run_to_end(&self, program: HostProgram, args: &[&str]) -> Result<(), CommandError> {
        self.run(program, args).await.map(drop)
    }
}

/// Runs the programs that are installed on the host.
#[derive(Clone, Copy, Debug)]
pub(super) struct InstalledTools;

#[async_trait]
impl HostTools for InstalledTools {
    async fn run(&self, program: HostProgram, args: &[&str]) -> Result<String, CommandError> {
        // The standard input is empty.
        let output = program.run(args, &[]).await?;
        Ok(String::from_utf8_lossy(&output).into_owned())
    }

    async fn run_to_end(&self, program: HostProgram, args: &[&str]) -> Result<(), CommandError> {
        let mut running = std::pin::pin!(program.run_to_end(args, &[]));
        loop {
            if let Ok(result) = tokio::time::timeout(REPORT_INTERVAL, &mut running).await {
                return result.map(drop);
            }
            tracing::warn!(
                program = program.name,
                ?args,
                "a volume still waits for this program; its disk is large, slow or unreachable"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The paused clock passes every deadline while the process runs.
    #[tokio::test(start_paused = true)]
    async fn work_on_a_disk_has_no_timeout() {
        let sleep = HostProgram {
            name: "sleep",
            package: "coreutils",
        };
        let limited = InstalledTools.run(sleep, &["5"]).await;
        assert!(matches!(limited, Err(CommandError::Timeout { .. })));
        let unlimited = InstalledTools.run_to_end(sleep, &["0.1"]).await;
        unlimited.expect("it is not killed");
    }
}
