//! Runs the daemons of the machine beside its node: udev, and the iSCSI initiator. Their output
//! goes to the kernel's log.

use std::fs;
use std::io;
use std::path::Path;
use std::time::Duration;

use kontiki_base::{Tasks, error_chain};
use kontiki_config::machine::IscsiConfig;
use kontiki_host::command::{CommandError, HostProgram};
use tokio::process::Command;

use crate::kernel_modules;
use crate::pid1::KERNEL_LOG;
use crate::supervisor::{self, ProgramLog};

const UDEVADM: HostProgram = HostProgram {
    name: "udevadm",
    package: "udev",
};
const UDEV_SOCKET: &str = "/run/udev/control";
const UDEV_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Starts udev, which creates the links in `/dev/disk`, and loads the modules of devices that are
/// added later. The boot does not wait for it.
pub fn start_udev(tasks: &Tasks) {
    run(
        &["/usr/lib/systemd/systemd-udevd", "--children-max=2"],
        tasks,
    );
    tasks.spawn_transient_until_cancelled("devices before udev", async {
        if let Err(e) = add_earlier_devices().await {
            let error = error_chain(&e);
            tracing::error!(
                error,
                "a device may lack its driver, or its link in /dev/disk"
            );
        }
    });
}

/// udev hears only of devices that appear once it listens.
async fn add_earlier_devices() -> Result<(), CommandError> {
    while !Path::new(UDEV_SOCKET).exists() {
        tokio::time::sleep(UDEV_POLL_INTERVAL).await;
    }
    UDEVADM.run(&["control", "--ping"], b"").await?;
    // For those that have appeared since the modules were loaded at the start.
    let loaded = kernel_modules::load().await;
    let arguments = ["trigger", "--subsystem-match=block"];
    UDEVADM.run(&arguments, b"").await.and(loaded)
}

/// Starts the iSCSI initiator. The state disk has to be mounted.
///
/// # Errors
/// Its files cannot be written.
pub fn start_iscsid(config: &IscsiConfig, host_name: &str, tasks: &Tasks) -> io::Result<()> {
    let default = || format!("iqn.2026-01.dev.kontiki:{host_name}");
    let name = config.initiator_name.clone().unwrap_or_else(default);
    fs::write(
        "/etc/iscsi/initiatorname.iscsi",
        format!("InitiatorName={name}\n"),
    )?;
    for dir in ["/run/lock/iscsi", "/var/lib/iscsi"] {
        fs::create_dir_all(dir)?;
    }
    run(&["/usr/sbin/iscsid", "--foreground"], tasks);
    Ok(())
}

fn run(arguments: &'static [&'static str], tasks: &Tasks) {
    let (program, token) = (arguments[0], tasks.token().clone());
    tasks.spawn(program, async move {
        let command = || {
            let mut command = Command::new(program);
            // iscsid sends SIGTERM to its whole process group when it stops.
            command.args(&arguments[1..]).process_group(0);
            command
        };
        let on_exit = |why: String| tracing::error!(program, why, "a daemon exited, restarting it");
        supervisor::supervise(command, &ProgramLog::new(KERNEL_LOG), &token, on_exit).await;
    });
}
