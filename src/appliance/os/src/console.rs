//! Writes the machine's status to its consoles, which have no login prompt.

use std::fmt;
use std::fs;
use std::io::Write;
use std::net::IpAddr;
use std::path::Path;

use kontiki_base::Tasks;
use tokio::sync::watch;

/// The consoles that the kernel writes to.
const ACTIVE_CONSOLES_FILE: &str = "/sys/class/tty/console/active";
/// The health of a machine whose node is ready.
pub const READY: &str = "ready";

/// The status of a machine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MachineStatus {
    /// The program's version.
    pub version: String,
    /// The node's name; empty until it is known.
    pub name: String,
    /// The machine's addresses.
    pub addresses: Vec<IpAddr>,
    /// The machine's role in the cluster.
    pub role: String,
    /// The current boot step, or the health of the node.
    pub health: String,
    /// The last error, until the step that failed succeeds.
    pub error: Option<String>,
    /// The code of the maintenance mode, or of a locked disk. Only the console shows it.
    pub setup_code: Option<kontiki_pki::SetupCode>,
    /// Whether the running version is on trial, meaning that the upgrade is not committed yet. It
    /// is not shown on the console.
    pub is_trial: bool,
}

impl fmt::Display for MachineStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let addresses: Vec<String> = self.addresses.iter().map(ToString::to_string).collect();
        let or_dash = |text: &str| if text.is_empty() { "-" } else { text }.to_owned();
        writeln!(f, "Kontiki {}", self.version)?;
        writeln!(f, "  name     {}", or_dash(&self.name))?;
        writeln!(f, "  address  {}", or_dash(&addresses.join(", ")))?;
        writeln!(f, "  role     {}", or_dash(&self.role))?;
        writeln!(f, "  health   {}", or_dash(&self.health))?;
        if let Some(code) = &self.setup_code {
            writeln!(f, "  code     {code}")?;
        }
        if let Some(error) = &self.error {
            writeln!(f, "  error    {error}")?;
        }
        Ok(())
    }
}

/// A handle to the shown status. Clones share it.
#[derive(Clone, Debug)]
pub struct Console(watch::Sender<MachineStatus>);

impl Console {
    /// Shows the status now and after every change.
    pub fn start(status: MachineStatus, tasks: &Tasks) -> Console {
        let (sender, mut receiver) = watch::channel(status);
        let token = tasks.token().clone();
        tasks.spawn("console", async move {
            let mut last = String::new();
            loop {
                let text = format!("\n{}\n", *receiver.borrow_and_update());
                if text != last {
                    last.clone_from(&text);
                    // Writing to a serial line can block for long.
                    let _shown =
                        tokio::task::spawn_blocking(move || write_to_consoles(&text)).await;
                }
                tokio::select! {
                    () = token.cancelled() => return,
                    changed = receiver.changed() => if changed.is_err() { return },
                }
            }
        });
        Console(sender)
    }

    /// Changes the status.
    pub fn update(&self, change: impl FnOnce(&mut MachineStatus)) {
        self.0.send_if_modified(|status| {
            let before = status.clone();
            change(status);
            *status != before
        });
    }

    /// Waits until the status satisfies a condition.
    pub async fn wait_until(&self, condition: impl FnMut(&MachineStatus) -> bool) {
        let mut receiver = self.0.subscribe();
        // `self` keeps the channel open.
        let _status = receiver.wait_for(condition).await;
    }

    /// The current status.
    pub fn status(&self) -> MachineStatus {
        self.0.borrow().clone()
    }
}

fn write_to_consoles(text: &str) {
    let active = fs::read_to_string(ACTIVE_CONSOLES_FILE).unwrap_or_default();
    for name in active.split_whitespace() {
        let console = fs::File::options()
            .write(true)
            .open(Path::new("/dev").join(name));
        if let Ok(mut console) = console {
            // A console may disappear.
            let _ = console.write_all(text.replace('\n', "\r\n").as_bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_is_shown_as_lines() {
        let status = MachineStatus {
            version: "1".into(),
            name: "raft-1".into(),
            addresses: vec!["192.0.2.1".parse().expect("an address")],
            role: "worker".into(),
            health: "starting".into(),
            error: Some("the token has expired".into()),
            ..MachineStatus::default()
        };
        let want = "Kontiki 1\n  name     raft-1\n  address  192.0.2.1\n  role     worker\n  health   starting\n  error    the token has expired\n";
        assert_eq!(status.to_string(), want);
    }

    #[tokio::test]
    async fn an_update_without_a_change_is_not_shown() {
        let tasks = Tasks::default();
        let console = Console::start(MachineStatus::default(), &tasks);
        let mut receiver = console.0.subscribe();
        console.update(|s| s.health = String::new());
        assert!(!receiver.has_changed().expect("the console is open"));
        console.update(|s| s.health = "ready".into());
        assert!(receiver.has_changed().expect("the console is open"));
        assert_eq!(receiver.borrow_and_update().health, "ready");
        tasks.stop().await;
    }
}
