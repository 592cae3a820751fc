//! [`NodeProcess`]: runs the Kontiki node as a child process, and stops it for commands that need
//! its directories.

use kontiki_base::Tasks;
use kontiki_machine::LaunchSpec;
use kontiki_machine::launch::NODE_IMAGE_VARIABLE;
use tokio::process::Command;
use tokio::sync::{mpsc, oneshot};

use crate::console::Console;
use crate::supervisor::{self, LOG_FILE, ProgramLog};

/// The arguments of `kontiki`, and the sender of its output.
type OfflineCommand = (Vec<String>, oneshot::Sender<Result<String, String>>);

/// The node's program.
#[derive(Clone)]
pub(super) struct NodeProcess(mpsc::Sender<OfflineCommand>);

impl NodeProcess {
    /// Runs the node, and restarts it when it exits, until the task group stops.
    pub(super) fn spawn(launch: LaunchSpec, console: &Console, tasks: &Tasks) -> NodeProcess {
        let (console, token) = (console.clone(), tasks.token().clone());
        let (sender, mut commands) = mpsc::channel::<OfflineCommand>(1);
        let handle = NodeProcess(sender.clone());
        tasks.spawn("program", async move {
            // The node goes on without any handle.
            let _open = sender;
            let node = || {
                let mut program = program(&launch, &launch.arguments);
                // A `hostPath` volume can create the directory by which systemd is recognized.
                program.arg("--foreground");
                program
            };
            let on_exit = |why: String| {
                tracing::error!(why, "the node's process exited, restarting it");
                console.update(|s| s.error = Some(why));
            };
            let log = ProgramLog::new(LOG_FILE);
            loop {
                let stop = token.child_token();
                let next = async {
                    let command = token.run_until_cancelled(commands.recv()).await;
                    stop.cancel();
                    command.flatten()
                };
                let ((), next) =
                    tokio::join!(supervisor::supervise(node, &log, &stop, on_exit), next);
                let Some((arguments, reply)) = next else {
                    return;
                };
                tracing::info!(?arguments, "the node is stopped for a command");
                let output = run(program(&launch, &arguments));
                let Some(output) = token.run_until_cancelled(output).await else {
                    return;
                };
                // The client may have reached this machine through the node's program.
                console.update(|s| s.error = output.clone().err());
                let _disconnected = reply.send(output);
            }
        });
        handle
    }

    /// Stops the node, runs `kontiki` with these arguments, and starts the node again. Pods go on.
    /// The command runs to its end even if this call is dropped.
    ///
    /// # Errors
    /// The output of a command that has failed, or why it did not run.
    pub(super) async fn run_offline(&self, arguments: Vec<String>) -> Result<String, String> {
        const STOPPED: &str = "the machine is restarting its node; try again";
        let (reply, output) = oneshot::channel();
        self.0.send((arguments, reply)).await.or(Err(STOPPED))?;
        output.await.or(Err(STOPPED))?
    }
}

fn program(launch: &LaunchSpec, arguments: &[String]) -> Command {
    let mut program = Command::new("/proc/self/exe");
    program.args(arguments).env(NODE_IMAGE_VARIABLE, "1");
    for (name, value) in &launch.environment {
        program.env(name, value.expose());
    }
    program
}

async fn run(mut program: Command) -> Result<String, String> {
    program.args(["--log-level", "warn,openraft=error"]);
    let output = program.kill_on_drop(true).output().await;
    let output = output.map_err(|e| format!("cannot run the binary: {e}"))?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() {
        Ok(text)
    } else {
        Err(text.trim_end().replace("kontiki: ", ""))
    }
}
