//! The clusters that the scenarios run against. Dropping one removes it.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;
use xtask::process::{Run, command};

const KUBECTL_TIMEOUT: &str = "300s";
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// A process that is killed when it is dropped.
pub(super) struct Background(Child);

impl Background {
    pub(super) fn start(command: &mut Command) -> Result<Self> {
        let child = command.spawn();
        Ok(Self(
            child.with_context(|| format!("cannot start {command:?}"))?,
        ))
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        self.0.kill().and_then(|()| self.0.wait()).ok();
    }
}

/// A master on loopback, with its files in a directory.
pub(super) struct Master {
    _process: Background,
    dir: TempDir,
}

impl Master {
    /// Starts `kontiki server` with further options, and waits until it is ready.
    pub(super) fn start(kontiki: &str, dir: TempDir, options: &str) -> Result<Self> {
        let dir_option = |name| format!("--{name}-dir={}/{name}", dir.path().display());
        let process = Background::start(
            command(
                kontiki,
                "server --bind-address=127.0.0.1 --node-ip=127.0.0.1 --peer-port=0",
            )
            .arg("--log-level=error")
            .args(["data", "config", "run"].map(dir_option))
            .args(options.split_whitespace()),
        )?;
        let mut status = command(kontiki, "status --server-only --wait=60 --quiet");
        status.arg(dir_option("config")).run()?;
        Ok(Self {
            _process: process,
            dir,
        })
    }

    pub(super) fn kubeconfig(&self) -> String {
        format!("{}/config/admin.kubeconfig", self.dir.path().display())
    }

    pub(super) fn kubectl(&self, arguments: &str) -> Command {
        kubectl(&self.kubeconfig(), self.dir.path(), arguments)
    }
}

/// A cluster of `kontiki lab`.
pub(super) struct Lab<'a> {
    kontiki: &'a str,
    /// Takes the lab down when its input closes, which also happens if this program is interrupted.
    remover: Child,
    pub(super) dir: TempDir,
}

impl<'a> Lab<'a> {
    /// Runs `kontiki lab up` with these options.
    pub(super) fn start(kontiki: &'a str, options: &str) -> Result<Self> {
        let dir = TempDir::new()?;
        let remover = command("sh", "-c")
            .args([
                r#"read -r line; "$0" lab down >/dev/null; rm -rf "$1""#,
                kontiki,
            ])
            .arg(dir.path())
            .env("KONTIKI_LAB_DIR", dir.path().join("lab"))
            .stdin(Stdio::piped())
            .process_group(0)
            .spawn()?;
        let lab = Self {
            kontiki,
            remover,
            dir,
        };
        lab.command(&format!("up {options}"))
            .stdout(Stdio::null())
            .run()?;
        Ok(lab)
    }

    /// A subcommand of `kontiki lab`.
    pub(super) fn command(&self, arguments: &str) -> Command {
        let mut command = command(self.kontiki, &format!("lab {arguments}"));
        command.env("KONTIKI_LAB_DIR", self.dir.path().join("lab"));
        command
    }

    pub(super) fn kubeconfig(&self) -> String {
        format!("{}/lab/kubeconfig", self.dir.path().display())
    }

    pub(super) fn kubectl(&self, arguments: &str) -> Command {
        kubectl(&self.kubeconfig(), self.dir.path(), arguments)
    }

    /// The result of a JSONPath template for what `kubectl get` finds.
    pub(super) fn get(&self, objects: &str, template: &str) -> Result<String> {
        let mut get = self.kubectl(&format!("get {objects} -o"));
        get.arg(format!("jsonpath={template}")).read()
    }
}

impl Drop for Lab<'_> {
    fn drop(&mut self) {
        // Waiting closes the input first.
        self.remover.wait().ok();
    }
}

fn kubectl(kubeconfig: &str, dir: &Path, arguments: &str) -> Command {
    let mut kubectl = command(
        "timeout",
        &format!("--foreground {KUBECTL_TIMEOUT} kubectl {arguments}"),
    );
    kubectl.env("KUBECONFIG", kubeconfig);
    kubectl.env("KUBECACHEDIR", dir.join("cache"));
    kubectl
}

/// Repeats an attempt until it succeeds. After the time-out it returns the last error.
pub(super) fn retry<T>(timeout: Duration, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + timeout;
    loop {
        match attempt() {
            #[allow(
                clippy::disallowed_methods,
                reason = "this is the wait with a deadline"
            )]
            Err(_) if Instant::now() < deadline => std::thread::sleep(RETRY_INTERVAL),
            result => return result,
        }
    }
}

/// Waits until `observe` returns exactly this text.
#[track_caller]
pub(super) fn expect(
    timeout: Duration,
    expected: &str,
    observe: impl Fn() -> Result<String>,
) -> Result<()> {
    let at = std::panic::Location::caller();
    retry(timeout, || {
        let text = observe()?;
        ensure!(
            text == expected,
            "{at}: expected {expected:?}, not {text:?}"
        );
        Ok(())
    })
}
