//! Long cluster test: PostgreSQL and ZooKeeper, deployed as their Helm charts do, keep every
//! acknowledged write through node faults in a lab (a local cluster of `kontiki lab`).

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kontiki_tests::lab::TestLab;
use kontiki_tests::{process, wait};
use rustix::process::Signal;

use super::POLL_INTERVAL;

const MANIFEST: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/manifests/databases.yaml");
const NODES: [&str; 4] = ["master-1", "worker-1", "worker-2", "worker-3"];
const ZOOKEEPERS: [&str; 3] = ["zookeeper-0", "zookeeper-1", "zookeeper-2"];
const DEADLINE: Duration = Duration::from_secs(240);
/// The number of rows that PostgreSQL has acknowledged when a fault begins, and the maximum number
/// that it is sent.
const ROWS_BEFORE_FAULT: usize = 200;
const ROWS_MAX: usize = 100_000;

struct Databases {
    lab: TestLab,
    /// The name of each fault so far, and the last row that was acknowledged during it.
    acknowledged: Vec<(&'static str, usize)>,
}

impl Databases {
    fn kubectl_command(&self, args: &[&str]) -> Command {
        let mut c = Command::new("kubectl");
        c.arg("--kubeconfig").arg(self.lab.lab().kubeconfig());
        c.arg("--cache-dir")
            .arg(self.lab.path().with_file_name("kubectl"));
        c.args(["--namespace", "databases"]).args(args);
        c
    }

    fn kubectl(&self, args: &[&str]) -> Result<String> {
        let out = self.kubectl_command(args).output()?;
        let [text, errors] = [&out.stdout, &out.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        ensure!(
            out.status.success(),
            "kubectl {}: {text}{errors}",
            args.join(" ")
        );
        Ok(text.trim().to_owned())
    }

    fn wait<T>(&self, what: &str, condition: impl Fn() -> Result<T>) -> Result<T> {
        let throttled = || condition().inspect_err(|_| std::thread::park_timeout(POLL_INTERVAL));
        wait::until(what, DEADLINE, throttled).with_context(|| self.state())
    }

    fn state(&self) -> String {
        let table = self.kubectl(&["get", "pods,pvc,events", "-o", "wide"]);
        table.unwrap_or_default()
    }

    fn wait_for_output(&self, line: &str, expected: &str) -> Result<()> {
        let args = Vec::from_iter(["-n", "databases"].into_iter().chain(line.split(' ')));
        let api = self.lab.observer();
        let waited = api.wait_for(&args, DEADLINE, |output| output.trim() == expected);
        waited.map(drop).with_context(|| self.state())
    }

    /// Runs a statement through the Service, as soon as PostgreSQL answers.
    fn sql(&self, statement: &str) -> Result<String> {
        let psql = [
            "timeout",
            "30",
            "psql",
            "-h",
            "postgresql",
            "-Atqc",
            statement,
        ];
        let args = [&["exec", "postgresql-0", "--"], &psql[..]].concat();
        self.wait(statement, || self.kubectl(&args))
    }

    /// Runs a command of ZooKeeper's client at one server, and returns its output.
    fn zookeeper(&self, pod: &str, command: &str) -> Result<String> {
        let server = format!("{pod}.zookeeper-headless:2181");
        let script = format!(
            "echo srvr | nc -w 4 127.0.0.1 2181 | grep Mode && exec timeout 60 java org.apache.zookeeper.ZooKeeperMain -server {server} {command}"
        );
        self.kubectl(&["exec", pod, "--", "sh", "-c", &script])
    }

    fn wait_ready(&self) -> Result<()> {
        let ready = "get pods -o jsonpath={.items[*].status.containerStatuses[0].ready}";
        self.wait_for_output(ready, "true true true true")
    }

    /// Writes to both databases, causes a fault while PostgreSQL still commits, and checks all
    /// writes so far. Returns whether PostgreSQL was restarted.
    fn write_during_fault(
        &mut self,
        name: &'static str,
        fault: impl Fn(&Databases) -> Result<()>,
    ) -> Result<bool> {
        self.wait_ready()?;
        let started = self.sql("select pg_postmaster_start_time()")?;
        self.wait("ZooKeeper has the znode", || {
            // A failed attempt may still have created the znode.
            let created = self.zookeeper(ZOOKEEPERS[0], &format!("create /{name}"));
            created.or_else(|_| self.zookeeper(ZOOKEEPERS[0], &format!("stat /{name}")))
        })?;
        let inserts = format!(
            "seq {ROWS_MAX} | sed \"s/.*/insert into writes values ('{name}', &) returning n; select from pg_sleep(0.005);/\" | psql -h postgresql -Atq -v ON_ERROR_STOP=1"
        );
        let mut writer =
            self.kubectl_command(&["exec", "postgresql-0", "--", "sh", "-c", &inserts]);
        let mut writer = writer
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()?;
        let lines = BufReader::new(writer.stdout.take().context("stdout is not piped")?).lines();
        let mut rows = lines
            .map_while(Result::ok)
            .filter_map(|line| line.parse::<usize>().ok());
        let before = rows.nth(ROWS_BEFORE_FAULT - 1);
        let fault_result = before
            .context("PostgreSQL accepts no writes")
            .and_then(|_| fault(self));
        writer.kill()?;
        writer.wait()?;
        fault_result.with_context(|| name)?;
        self.acknowledged
            .push((name, rows.last().unwrap_or(0).max(ROWS_BEFORE_FAULT)));
        self.check_acknowledged_writes()
            .with_context(|| format!("after {name}"))?;
        Ok(self.sql("select pg_postmaster_start_time()")? != started)
    }

    fn check_acknowledged_writes(&self) -> Result<()> {
        for (name, last) in &self.acknowledged {
            let count = self.sql(&format!(
                "select count(*) from writes where fault = '{name}' and n <= {last}"
            ))?;
            ensure!(
                count == last.to_string(),
                "{count} of {last} rows of {name} are left"
            );
        }
        for pod in ZOOKEEPERS {
            let nodes = self.wait(pod, || self.zookeeper(pod, "ls /"))?;
            let lost = self
                .acknowledged
                .iter()
                .find(|(name, _)| !nodes.contains(name));
            ensure!(lost.is_none(), "{pod} has lost {lost:?}: {nodes}");
        }
        Ok(())
    }

    /// Kills Kontiki, containerd, the shims and the containers on all nodes. Mounts, links and
    /// cached writes stay.
    fn kill_all_processes(&self) -> Result<()> {
        let mut pids = Vec::new();
        for node in NODES {
            pids.extend(descendants(self.lab.lab().init_pid_on_host(node)?));
        }
        for pid in pids {
            // The process may have exited with its parent.
            let _ = process::signal(pid, Signal::KILL);
        }
        self.lab.wait_ready()
    }

    /// Kills the nodes with `kontiki lab kill`, and starts them again with `kontiki lab heal`.
    fn cut_power(&self, nodes: &[&str]) -> Result<()> {
        self.lab.run_subcommand("kill", nodes)?;
        self.lab.run_subcommand("heal", &[]).map(drop)
    }

    /// During a drain, pods wait for the node that has their volumes, and the PodDisruptionBudget
    /// protects the quorum.
    fn drain(&self) -> Result<()> {
        self.kubectl(&[
            "drain",
            "worker-1",
            "--delete-emptydir-data",
            "--timeout=120s",
        ])?;
        let reason = "get pod postgresql-0 -o jsonpath={.status.conditions[0].reason}";
        self.wait_for_output(reason, "Unschedulable")?;
        let second = self.kubectl(&[
            "drain",
            "worker-2",
            "--delete-emptydir-data",
            "--timeout=3s",
        ]);
        let refusal = second
            .err()
            .context("a second member of ZooKeeper was evicted")?;
        ensure!(
            refusal.to_string().contains("disruption budget"),
            "{refusal}"
        );
        self.kubectl(&["uncordon", "worker-1", "worker-2"])
            .map(drop)
    }

    fn expand_volumes(&self) -> Result<()> {
        let patch = r#"{"spec": {"resources": {"requests": {"storage": "2Gi"}}}}"#;
        for pod in ZOOKEEPERS.iter().chain(&["postgresql-0"]) {
            self.kubectl(&["patch", "pvc", &format!("data-{pod}"), "-p", patch])?;
        }
        self.wait_for_output(
            "get pvc -o jsonpath={.items[*].status.capacity.storage}",
            "2Gi 2Gi 2Gi 2Gi",
        )
    }

    /// No volume or mount outlives the namespace, and directories only as deleted ones.
    fn delete_namespace(&self) -> Result<()> {
        self.kubectl(&["delete", "namespace", "databases", "--wait=false"])?;
        self.wait_for_output("get pv,pvc,pods -o name", "")?;
        let left = r#"cd /var/lib/kubelet && find ../kontiki/local-volumes pods -mindepth 1 -maxdepth 1 ! -name 'deleted-*' && ! grep -F " $(pwd -P)/pods/" /proc/mounts"#;
        for worker in &NODES[1..] {
            self.wait(worker, || {
                let left = self
                    .lab
                    .run_subcommand("exec", &[worker, "--", "sh", "-c", left])?;
                ensure!(left.is_empty(), "{left}");
                Ok(())
            })?;
        }
        Ok(())
    }
}

/// The children of a process, their children, and so on.
fn descendants(root: u32) -> Vec<u32> {
    let parent = |entry: std::fs::DirEntry| -> Option<(u32, u32)> {
        let stat = std::fs::read_to_string(entry.path().join("stat")).ok()?;
        let parent = stat.rsplit_once(')')?.1.split_whitespace().nth(1)?;
        Some((
            entry.file_name().to_str()?.parse().ok()?,
            parent.parse().ok()?,
        ))
    };
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let parents: Vec<(u32, u32)> = entries.filter_map(parent).collect();
    let (mut found, mut pending) = (Vec::new(), vec![root]);
    while let Some(next) = pending.pop() {
        for (child, _) in parents.iter().filter(|(_, parent)| *parent == next) {
            found.push(*child);
            pending.push(*child);
        }
    }
    found
}

#[test]
fn postgresql_and_zookeeper_keep_their_data() -> Result<()> {
    let postgresql = xtask::artefacts::postgresql_image()?;
    let zookeeper = xtask::artefacts::zookeeper_image()?;
    let lab = TestLab::start_with_masters(1, &["--workers", "3"])?;
    let imports = NODES[1..].iter().map(|worker| (*worker, &zookeeper));
    for (worker, image) in imports.chain([("worker-1", &postgresql)]) {
        lab.run_subcommand("exec", &[worker, "--", "kontiki", "image", "import", image])?;
    }
    let mut d = Databases {
        lab,
        acknowledged: Vec::new(),
    };
    d.wait("the manifest is applied", || {
        d.kubectl(&["apply", "-f", MANIFEST])
    })?;
    d.sql("create table if not exists writes (fault text, n int, primary key (fault, n))")?;
    ensure!(d.write_during_fault("sigkill", Databases::kill_all_processes)?);
    ensure!(d.write_during_fault("outage", |d| d.cut_power(&NODES))?);
    ensure!(d.write_during_fault("reboot", |d| d.cut_power(&["worker-1"]))?);
    ensure!(d.write_during_fault("drain", Databases::drain)?);
    ensure!(
        !d.write_during_fault("expansion", Databases::expand_volumes)?,
        "the expansion has restarted PostgreSQL"
    );
    d.wait_ready()?;
    d.delete_namespace()
}
