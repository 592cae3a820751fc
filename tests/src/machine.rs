//! [`TestMachine`]: the name, address and data directories of one `kontiki` process on a test host
//! (a network namespace). It starts, stops and restarts the process.

use std::fs::File;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use kontiki_base::files::ignore_not_found;

use crate::{process, wait};

/// Deadline for a command that has to be refused.
const REFUSAL_DEADLINE: Duration = Duration::from_secs(60);
/// Deadline for the exit of a process.
const EXIT_DEADLINE: Duration = Duration::from_secs(20);

/// The name, address and disk of a process.
#[derive(Debug)]
pub struct TestMachine {
    program: PathBuf,
    name: String,
    address: Ipv4Addr,
    /// Options that are added to every command that does not have them.
    options: Vec<[String; 2]>,
    dir: tempfile::TempDir,
    child: Option<Child>,
}

impl TestMachine {
    /// A machine on the calling thread's test host, with empty directories.
    ///
    /// # Errors
    /// The address cannot be added to the host.
    pub fn new(program: &Path, name: &str, address: Ipv4Addr) -> Result<TestMachine> {
        let cidr = format!("{address}/24");
        process::run("ip", &["addr", "add", &cidr, "dev", "uplink"])?;
        let dir = tempfile::Builder::new().prefix("kontiki-test-").tempdir()?;
        let mut machine = TestMachine {
            program: program.to_owned(),
            name: name.to_owned(),
            address,
            options: Vec::new(),
            dir,
            child: None,
        };
        for (flag, subdirectory) in process::DIRECTORY_OPTIONS {
            let path = machine.path(subdirectory).display().to_string();
            machine.add_default_option(flag, &path);
        }
        machine.add_default_option("--node-name", name);
        machine.add_default_option("--node-ip", &address.to_string());
        machine.add_default_option("--node-bind-address", &address.to_string());
        Ok(machine)
    }

    /// Adds an option to every command that does not have it.
    pub fn add_default_option(&mut self, flag: &str, value: &str) {
        self.options.push([flag.to_owned(), value.to_owned()]);
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Its address.
    pub fn address(&self) -> Ipv4Addr {
        self.address
    }

    /// A path under its directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// The id of the process.
    ///
    /// # Errors
    /// The process is not running.
    pub fn pid(&self) -> Result<u32> {
        self.child
            .as_ref()
            .map(Child::id)
            .context("the process does not run")
    }

    /// The program.
    pub fn program(&self) -> &Path {
        &self.program
    }

    /// The command with this machine's options; those of `args` take precedence.
    fn command(&self, args: &[&str]) -> Command {
        let mut c = Command::new(&self.program);
        c.args(args);
        let missing = |o: &&[String; 2]| !args.contains(&o[0].as_str());
        c.args(self.options.iter().filter(missing).flatten());
        c.stdin(Stdio::null());
        c
    }

    /// Starts `kontiki ARGS`.
    ///
    /// # Errors
    /// The process cannot be started.
    pub fn spawn(&mut self, args: &[&str]) -> Result<()> {
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.path("log"))?;
        let child = self
            .command(args)
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .with_context(|| format!("cannot run {}", self.program.display()))?;
        self.child = Some(child);
        Ok(())
    }

    /// Waits until a condition holds while the process runs.
    ///
    /// # Errors
    /// The process exits or the deadline passes; the message has the end of the log.
    pub fn wait_until(
        &mut self,
        deadline: Duration,
        mut condition: impl FnMut() -> Result<()>,
    ) -> Result<()> {
        let start = Instant::now();
        loop {
            let ended = self.child.as_mut().map(Child::try_wait).transpose()?;
            if let Some(Some(status)) = ended {
                bail!("{} ended with {status}:\n{}", self.name, self.log_tail());
            }
            match condition() {
                Ok(()) => return Ok(()),
                Err(e) if start.elapsed() > deadline => {
                    bail!("{} is not ready: {e:#}\n{}", self.name, self.log_tail())
                }
                Err(_) => std::thread::park_timeout(Duration::from_millis(30)),
            }
        }
    }

    /// Runs `kontiki ARGS`, which has to succeed; returns its output.
    ///
    /// # Errors
    /// The command fails; the message has its output.
    pub fn run(&self, args: &[&str]) -> Result<String> {
        let out = self.command(args).output()?;
        let text = String::from_utf8_lossy(&[out.stdout, out.stderr].concat()).into_owned();
        if !out.status.success() {
            bail!("kontiki {}: {text}", args.join(" "));
        }
        Ok(text)
    }

    /// Runs `kontiki ARGS`, which has to fail; returns its output.
    ///
    /// # Errors
    /// The command succeeds, or does not exit in time.
    pub fn run_failing(&self, args: &[&str]) -> Result<String> {
        let path = self.path("refusal");
        let mut child = self
            .command(args)
            .stdout(Stdio::null())
            .stderr(File::create(&path)?)
            .spawn()?;
        let deadline = Instant::now() + REFUSAL_DEADLINE;
        let status = loop {
            if let Some(status) = child.try_wait()? {
                break Some(status);
            }
            if Instant::now() > deadline {
                child.kill()?;
                child.wait()?;
                break None;
            }
            std::thread::park_timeout(Duration::from_millis(30));
        };
        let text = std::fs::read_to_string(&path)?;
        std::fs::remove_file(&path)?;
        match status {
            Some(s) if !s.success() => Ok(text),
            Some(_) => bail!("kontiki {}: it succeeds:\n{text}", args.join(" ")),
            None => bail!("kontiki {} did not exit:\n{text}", args.join(" ")),
        }
    }

    /// Kills the process with SIGKILL.
    ///
    /// # Errors
    /// The signal cannot be sent.
    pub fn kill(&mut self) -> Result<()> {
        if let Some(mut child) = self.child.take() {
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }

    /// Stops the process with SIGTERM.
    ///
    /// # Errors
    /// The process does not exit.
    pub fn stop(&mut self) -> Result<()> {
        if let Some(child) = &self.child {
            process::signal(child.id(), rustix::process::Signal::TERM)?;
        }
        self.wait_for_exit()
    }

    /// Waits until the process exits by itself.
    ///
    /// # Errors
    /// The deadline passes.
    pub fn wait_for_exit(&mut self) -> Result<()> {
        self.wait_for_exit_within(EXIT_DEADLINE)
    }

    /// A process that outlives the deadline stays in `child`, so that dropping the machine kills
    /// it.
    fn wait_for_exit_within(&mut self, deadline: Duration) -> Result<()> {
        if let Some(child) = &mut self.child {
            wait::until("the end of the process", deadline, || {
                child.try_wait()?.context("the process did not exit")
            })?;
        }
        self.child = None;
        Ok(())
    }

    /// The files that remain in the machine's directories.
    pub fn files(&self) -> Vec<String> {
        let mut all = Vec::new();
        for subdirectory in ["data", "config", "run", "pods"] {
            add_files(&self.path(subdirectory), &mut all);
        }
        all
    }

    /// Empties the machine's directories.
    ///
    /// # Errors
    /// A file cannot be removed.
    pub fn wipe(&self) -> Result<()> {
        for name in ["data", "config", "run"] {
            ignore_not_found(std::fs::remove_dir_all(self.path(name)))?;
        }
        Ok(())
    }

    /// The end of its log.
    pub fn log_tail(&self) -> String {
        process::log_tail(&self.path("log"))
    }
}

fn add_files(dir: &Path, all: &mut Vec<String>) {
    for e in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = e.path();
        if path.is_dir() {
            add_files(&path, all);
        } else {
            all.push(path.display().to_string());
        }
    }
}

impl Drop for TestMachine {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            // The process may have exited already.
            let _ = child.kill();
            let _ = child.wait();
        }
        if std::thread::panicking() {
            report(&self.name, &self.log_tail());
        }
    }
}

#[allow(clippy::print_stderr, reason = "a failing test shows the logs")]
fn report(name: &str, text: &str) {
    eprintln!("--- {name} ---\n{text}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_does_not_exit_is_killed_with_its_machine() {
        let mut machine = TestMachine {
            program: "sleep".into(),
            name: "m".to_owned(),
            address: Ipv4Addr::LOCALHOST,
            options: Vec::new(),
            dir: tempfile::tempdir().expect("a directory"),
            child: None,
        };
        machine.spawn(&["60"]).expect("started");
        let proc_dir = PathBuf::from(format!("/proc/{}", machine.pid().expect("it runs")));
        assert!(machine.wait_for_exit_within(Duration::ZERO).is_err());
        drop(machine);
        assert!(!proc_dir.exists());
    }
}
