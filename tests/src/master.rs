//! [`TestMaster`]: runs `kontiki server` or `kontiki join --server` with its own address and
//! directories. Several masters share one test host (a network namespace).

use std::net::Ipv4Addr;
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use kontiki_json::Value;

use crate::machine::TestMachine;
use crate::wait::{Observer, StartupProbe};
use crate::{process, wait};

/// Deadline for a master to become ready.
const START_DEADLINE: Duration = Duration::from_secs(60);

/// The machine of a master.
#[derive(Debug)]
pub struct TestMaster(TestMachine);

impl Deref for TestMaster {
    type Target = TestMachine;

    fn deref(&self) -> &TestMachine {
        &self.0
    }
}

impl DerefMut for TestMaster {
    fn deref_mut(&mut self) -> &mut TestMachine {
        &mut self.0
    }
}

impl TestMaster {
    /// A machine on the calling thread's test host, with an empty disk. Its name and address end
    /// with `n`.
    ///
    /// # Errors
    /// The address cannot be given to the host.
    pub fn new(program: &Path, n: u8) -> Result<TestMaster> {
        let address = Ipv4Addr::new(192, 0, 2, 100 + n);
        let mut machine = TestMachine::new(program, &format!("m{n}"), address)?;
        // The only controller that runs signs the ConfigMap `cluster-info` with the bootstrap
        // tokens.
        machine.add_default_option("--controllers", "bootstrap-signer-controller");
        Ok(TestMaster(machine))
    }

    /// The API server's address, in the form that `kontiki join` takes.
    pub fn endpoint(&self) -> String {
        format!("{}:6443", self.address())
    }

    /// Starts `kontiki ARGS` and waits until its API is ready.
    ///
    /// # Errors
    /// The master does not become ready; the message has the end of its log.
    pub fn start(&mut self, args: &[&str]) -> Result<()> {
        self.spawn(args)?;
        let (program, config) = (self.program().to_owned(), self.path("config"));
        let status = [
            "status",
            "--quiet",
            "--server-only",
            "--ignore-other-masters",
        ];
        let mut probe = StartupProbe::new(config.join("admin.kubeconfig"), None);
        self.wait_until(START_DEADLINE, || {
            probe.check(|| run_with_kubeconfig(&program, &config, &status).map(drop))
        })
    }

    /// Writes the certificate and the key of the cluster's CA to a file, for fake nodes.
    ///
    /// # Errors
    /// The master has not started.
    pub fn write_ca_file(&self) -> Result<PathBuf> {
        let keys = kontiki_pki::ClusterKeys::load(&self.path("config/pki"))?;
        let (keys, path) = (keys.context("the master has no CA")?, self.path("ca.pem"));
        std::fs::write(&path, keys.ca_cert_pem + &keys.ca_key_pem)?;
        Ok(path)
    }

    /// Runs an administrative `kontiki` command with this master's kubeconfig.
    ///
    /// # Errors
    /// The command fails; the message has its output.
    pub fn run_kontiki(&self, args: &[&str]) -> Result<String> {
        run_with_kubeconfig(self.program(), &self.path("config"), args)
    }

    /// Runs an administrative `kontiki` command that has to fail, with this master's kubeconfig;
    /// returns its output.
    ///
    /// # Errors
    /// The command succeeds.
    pub fn kontiki_failing(&self, args: &[&str]) -> Result<String> {
        match self.run_kontiki(args) {
            Ok(text) => bail!("kontiki {}: it succeeds: {text}", args.join(" ")),
            Err(e) => Ok(format!("{e:#}")),
        }
    }

    /// Runs kubectl against this master.
    ///
    /// # Errors
    /// kubectl fails; the message has its output.
    pub fn kubectl(&self, args: &[&str]) -> Result<String> {
        let config = self.path("config/admin.kubeconfig").display().to_string();
        let cache = self.path("kubectl").display().to_string();
        let mut all = vec!["--kubeconfig", &config, "--cache-dir", &cache];
        all.extend(args);
        process::run("kubectl", &all)
    }

    /// Reads and watches objects at this master.
    pub fn observer(&self) -> Observer<'_> {
        Observer::new(self.path("config/admin.kubeconfig"), |args| {
            self.kubectl(args)
        })
    }

    /// The Raft members, as this master lists them.
    ///
    /// # Errors
    /// The list cannot be read.
    pub fn members(&self) -> Result<Vec<Value>> {
        let list: Value =
            serde_json::from_str(&self.run_kontiki(&["get", "--raw", "/kontiki/v1/members"])?)?;
        list["members"]
            .as_array()
            .cloned()
            .context("the output has no list of members")
    }

    /// Waits until all members are healthy and match `want`: `NAME ROLE` strings, sorted by name.
    ///
    /// # Errors
    /// The deadline passes; the message has the last list.
    pub fn wait_members(&self, want: &[&str]) -> Result<()> {
        wait::until("the members", Duration::from_secs(30), || {
            let members = self.members()?;
            let text = |m: &Value, k: &str| m[k].as_str().unwrap_or_default().to_owned();
            let mut seen: Vec<String> = members
                .iter()
                .map(|m| format!("{} {}", text(m, "name"), text(m, "role")))
                .collect();
            seen.sort();
            if seen != want || members.iter().any(|m| m["healthy"] != true) {
                bail!("they are {members:?}")
            }
            Ok(())
        })
    }

    /// Waits until the members have these roles, in alphabetical order, and all are healthy.
    ///
    /// # Errors
    /// The roles differ until the deadline; the message has them.
    pub fn wait_roles(&self, want: &[&str]) -> Result<()> {
        wait::until("the members", Duration::from_secs(30), || {
            let members = self.members()?;
            let mut seen: Vec<&str> = members.iter().filter_map(|m| m["role"].as_str()).collect();
            seen.sort_unstable();
            if seen != want || members.iter().any(|m| m["healthy"] != true) {
                bail!("they are {members:?}")
            }
            Ok(())
        })
    }
}

/// Runs an administrative `kontiki` command with the kubeconfig of a configuration directory.
fn run_with_kubeconfig(program: &Path, config: &Path, args: &[&str]) -> Result<String> {
    let config = config.display().to_string();
    let mut all = args.to_vec();
    all.extend(["--config-dir", &config]);
    process::run(&program.display().to_string(), &all)
}
