//! Starts containerd or adopts the running process, and restarts it when it exits. Writes its
//! configuration, PID and log files.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use kontiki_base::{Backoff, Tasks, error_chain};
use kontiki_host::pid_file::{PidFile, Predecessor};
use sha2::{Digest, Sha256};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::time::Instant;

use crate::config::{ContainerdConfig, HostRestrictions, containerd_toml};
use crate::error::{Error, SOCKET_TIMEOUT};
use crate::{handlers, shim};

const RESTART_DELAY_INITIAL: Duration = Duration::from_millis(200);
const RESTART_DELAY_MAX: Duration = Duration::from_secs(30);
/// A containerd that has run for this long resets the restart backoff.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How often the liveness of an adopted containerd is polled: it is not a child of this process, so
/// there is no SIGCHLD.
const ADOPTED_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A larger log is moved to a file that ends in `.1`.
const LOG_BYTES_MAX: u64 = 16 << 20;
const LOG_CHECK_INTERVAL: Duration = Duration::from_mins(1);
/// By how many percent containerd's heap grows between collections. The shim does not pass it on.
const GOGC: &str = "40";
const HYBRID_CGROUPS: &str = "/sys/fs/cgroup/unified";
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// A supervised containerd whose socket accepts connections.
#[derive(Clone, Debug)]
pub struct Containerd {
    config: ContainerdConfig,
}

enum ContainerdProcess {
    Child(Child),
    Adopted(Predecessor),
}

impl Containerd {
    /// Adopts or starts containerd, supervises it in `tasks`, and returns once its socket accepts
    /// connections. Stopping `tasks` ends the supervision and leaves containerd running.
    ///
    /// # Errors
    /// A binary is missing, a path cannot be written, or the socket does not accept connections in
    /// time.
    pub async fn start(mut config: ContainerdConfig, tasks: &Tasks) -> Result<Containerd, Error> {
        if config.is_externally_managed {
            wait_for_socket(&config).await?;
            return Ok(Containerd { config });
        }
        check_binaries(&config)?;
        // With containerd's shim, crun may refuse a host that has both versions of cgroups.
        let can_run_crun =
            shim::find(&config.shim_dir()).is_some() || !Path::new(HYBRID_CGROUPS).exists();
        if config.default_handler.is_none() && can_run_crun {
            let name = handlers::choose_default(&config.handlers, &config.binary).await;
            config.default_handler = Some(name.to_owned());
        }
        handlers::check_stock_shim(&config.handlers, &config.binary).await;
        if let Some(warning) = kontiki_host::selinux::warning() {
            tracing::warn!("{warning}");
        }
        for dir in [&config.root_dir, &config.state_dir, &config.cni_conf_dir] {
            create_dir(dir)?;
        }
        for file in [&config.socket, &config.log_file, &config.config_file] {
            create_dir(file.parent().unwrap_or(Path::new("/")))?;
        }
        // The configuration depends on what the host supports, such as AppArmor, SELinux and
        // overlayfs.
        let settings = config_text(&config);
        if fs::read_to_string(&config.config_file).ok() != Some(settings) {
            // A running containerd does not reload its configuration. Containers keep running
            // without it.
            stop(&config).await;
        }
        let running = match find_running(&config) {
            Some(process) => {
                tracing::info!(pid = process.pid(), "adopted the running containerd");
                ContainerdProcess::Adopted(process)
            }
            None => ContainerdProcess::Child(spawn(&config)?),
        };
        let supervised = config.clone();
        tasks.spawn_until_cancelled("containerd", async move {
            tokio::join!(
                supervise(&supervised, running),
                limit_log(&supervised.log_file)
            );
        });
        wait_for_socket(&config).await?;
        Ok(Containerd { config })
    }

    /// The configuration that containerd was started with.
    pub fn config(&self) -> &ContainerdConfig {
        &self.config
    }
}

async fn supervise(config: &ContainerdConfig, mut running: ContainerdProcess) {
    let mut backoff = Backoff::new(RESTART_DELAY_INITIAL, RESTART_DELAY_MAX);
    loop {
        let since = Instant::now();
        match running {
            ContainerdProcess::Child(mut child) => {
                let status = child.wait().await;
                tracing::warn!(?status, log = %config.log_file.display(), "containerd exited, restarting it");
            }
            ContainerdProcess::Adopted(process) => {
                while process.is_running() {
                    tokio::time::sleep(ADOPTED_POLL_INTERVAL).await;
                }
                tracing::warn!(
                    pid = process.pid(),
                    "the adopted containerd exited, restarting it"
                );
            }
        }
        if since.elapsed() > BACKOFF_RESET_AFTER {
            backoff.reset();
        }
        running = loop {
            tokio::time::sleep(backoff.next_delay()).await;
            match spawn(config) {
                Ok(child) => break ContainerdProcess::Child(child),
                Err(e) => {
                    tracing::error!(error = error_chain(&e), "cannot start containerd, retrying");
                }
            }
        };
    }
}

async fn limit_log(log: &Path) {
    loop {
        if let Err(error) = rotate_large_log(log).await {
            tracing::warn!(%error, log = %log.display(), "cannot rotate the log of containerd");
        }
        tokio::time::sleep(LOG_CHECK_INTERVAL).await;
    }
}

/// containerd keeps the file open, and appends to it.
async fn rotate_large_log(log: &Path) -> std::io::Result<()> {
    if !fs::metadata(log).is_ok_and(|m| m.len() > LOG_BYTES_MAX) {
        return Ok(());
    }
    // A full disk has no room for the copy.
    let copied = tokio::fs::copy(log, log.with_added_extension("1")).await;
    fs::File::options().write(true).open(log)?.set_len(0)?;
    copied.map(drop)
}

fn check_binaries(config: &ContainerdConfig) -> Result<(), Error> {
    let dir = config.binary.parent().unwrap_or(Path::new("/usr/bin"));
    let mut required = vec![(config.binary.clone(), "containerd")];
    required.extend(["ctr", "containerd-shim-runc-v2"].map(|p| (dir.join(p), "containerd")));
    for (binary, package) in required {
        if !binary.exists() {
            return Err(Error::BinaryMissing { binary, package });
        }
    }
    if kontiki_host::command::find_program("runc", &config.search_path()).is_none() {
        return Err(Error::BinaryMissing {
            binary: PathBuf::from("/usr/sbin/runc"),
            package: "runc",
        });
    }
    config.check_handlers()
}

fn create_dir(dir: &Path) -> Result<(), Error> {
    fs::create_dir_all(dir).map_err(|source| Error::Write {
        path: dir.to_owned(),
        source,
    })
}

/// The configuration file. It changes with the variables for HTTP proxies, which restarts
/// containerd; they can have passwords, so it has their hash.
fn config_text(config: &ContainerdConfig) -> String {
    let text = containerd_toml(config, HostRestrictions::detect(&config.root_dir));
    let is_proxy = |name: &OsString| name.to_string_lossy().to_uppercase().ends_with("_PROXY");
    let proxies = std::env::vars_os().filter(|(name, _)| is_proxy(name));
    let proxies: BTreeMap<_, _> = proxies.collect();
    if proxies.is_empty() {
        return text;
    }
    let hash = hex::encode(Sha256::digest(format!("{proxies:?}")));
    format!("{text}# For the proxies {hash}.\n")
}

fn spawn(config: &ContainerdConfig) -> Result<Child, Error> {
    let cgroups = kontiki_host::cgroups::KernelCgroups::default();
    handlers::kill_containers_without_runtime(&config.state_dir, &cgroups);
    let text = config_text(config);
    fs::write(&config.config_file, text).map_err(|source| Error::Write {
        path: config.config_file.clone(),
        source,
    })?;
    let log = fs::OpenOptions::new()
        .create(true)
        .append(true)
        .mode(0o640)
        .open(&config.log_file)
        .and_then(|f| Ok((f.try_clone()?, f)));
    let (out, err) = log.map_err(|source| Error::Write {
        path: config.log_file.clone(),
        source,
    })?;
    let child = Command::new(&config.binary)
        .arg("--config")
        .arg(&config.config_file)
        .env(
            "PATH",
            shim::prepend_to(config.search_path(), &config.shim_dir()),
        )
        .env("GOGC", std::env::var_os("GOGC").unwrap_or(GOGC.into()))
        // runc would wait for each container to report its readiness to systemd.
        .env_remove("NOTIFY_SOCKET")
        // Shims and plugins inherit the environment, and need no join token.
        .env_remove("KONTIKI_TOKEN")
        .stdin(Stdio::null())
        .stdout(out)
        .stderr(err)
        // containerd gets its own process group, so that signals to this process's group do not
        // reach it.
        .process_group(0)
        .kill_on_drop(false)
        .spawn()
        .map_err(|source| Error::Spawn {
            program: config.binary.display().to_string(),
            source,
        })?;
    let pid = child.id().unwrap_or_default();
    let path = config.pid_file();
    let written = PidFile(path.clone()).write(pid);
    written.map_err(|source| Error::Write { path, source })?;
    tracing::info!(pid, socket = %config.socket.display(), "containerd started");
    Ok(child)
}

/// The containerd that an earlier agent has started.
fn find_running(config: &ContainerdConfig) -> Option<Predecessor> {
    PidFile(config.pid_file()).running_process()
}

async fn wait_for_socket(config: &ContainerdConfig) -> Result<(), Error> {
    let deadline = Instant::now() + SOCKET_TIMEOUT;
    while UnixStream::connect(&config.socket).await.is_err() {
        if Instant::now() > deadline {
            return Err(Error::SocketTimeout {
                socket: config.socket.clone(),
                log: config.log_file.clone(),
            });
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Terminates containerd and waits for its exit; containers keep running.
pub(crate) async fn stop(config: &ContainerdConfig) {
    let Some(process) = find_running(config) else {
        return;
    };
    let deadline = Instant::now() + STOP_TIMEOUT;
    while process.is_running() {
        if Instant::now() > deadline {
            process.kill();
        } else {
            process.terminate();
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    // The file may not exist.
    let _ = fs::remove_file(config.pid_file());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_error_about_a_missing_binary_names_its_package() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut config = ContainerdConfig::new(dir.path(), dir.path());
        config.binary = dir.path().join("containerd");
        let e = Containerd::start(config, &Tasks::default())
            .await
            .expect_err("nothing there");
        assert!(
            e.to_string().ends_with("apt-get install -y containerd"),
            "{e}"
        );
    }

    #[tokio::test]
    async fn a_large_log_is_rotated_while_it_is_open() {
        use std::io::Write;
        let dir = tempfile::tempdir().expect("a directory");
        let log = dir.path().join("containerd.log");
        let open = fs::File::options().create(true).append(true).open(&log);
        let mut open = open.expect("created");
        open.set_len(LOG_BYTES_MAX + 1).expect("grown");
        for line in ["one\n", "two\n"] {
            rotate_large_log(&log).await.expect("rotated");
            open.write_all(line.as_bytes()).expect("written");
        }
        assert_eq!(fs::read_to_string(&log).expect("read"), "one\ntwo\n");
        let earlier = fs::metadata(dir.path().join("containerd.log.1"));
        assert_eq!(earlier.expect("kept").len(), LOG_BYTES_MAX + 1);
    }

    #[test]
    fn a_foreign_process_is_not_adopted() {
        let dir = tempfile::tempdir().expect("a directory");
        let config = ContainerdConfig::new(dir.path(), dir.path());
        let with_other_start_time = format!("{} 0\n", std::process::id());
        fs::write(config.pid_file(), with_other_start_time).expect("written");
        assert!(find_running(&config).is_none());
    }

    #[tokio::test]
    async fn a_recorded_process_is_adopted_and_stopped() {
        let dir = tempfile::tempdir().expect("a directory");
        let config = ContainerdConfig::new(dir.path(), dir.path());
        let mut shell = std::process::Command::new("sh");
        shell.args(["-c", "echo; read line"]);
        shell.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = shell.spawn().expect("there is a shell");
        let output = child.stdout.as_mut().expect("piped");
        std::io::Read::read_exact(output, &mut [0]).expect("it runs");
        let pid_file = PidFile(config.pid_file());
        pid_file.write(child.id()).expect("written");
        assert_eq!(find_running(&config).map(|p| p.pid()), Some(child.id()));
        // The process is a zombie until the test waits for it.
        stop(&config).await;
        assert_eq!(child.wait().expect("it has exited").code(), None);
    }
}
