//! PostgreSQL under writes is moved, loses its node, its disks and its cluster, and comes back.
//! `KONTIKI_TEST_DATABASE_MIB` sets the size of the database.

use std::cell::RefCell;
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use kontiki_api::object::text;
use kontiki_json::{Value, json};
use kontiki_tests::lab::{READY_DEADLINE, TestLab};
use kontiki_tests::lifecycle::Administrator;
use kontiki_tests::scenarios::volumes::{
    Volume, apply, import_image, operate, volumes_root, with_state,
};
use kontiki_tests::{process, wait};
use kontiki_vm::print_line;
use xtask::process::Run;

use super::bucket::{Bucket, CREDENTIALS, DESTINATION, ENDPOINT};
use super::client::Client;
use super::files::{self, Description};

const DATABASE_MIB_DEFAULT: u64 = 2048;
const MOVE_PAUSE_MAX: Duration = Duration::from_secs(10);
const TAKEOVER_TIME_MAX: Duration = Duration::from_mins(1);
/// A node is fenced only if its witnesses have been running for 26 seconds.
const WITNESS_AGE_MIN: Duration = Duration::from_secs(30);
const MASTER: &str = "master-1";
const WORKERS: [&str; 3] = ["worker-1", "worker-2", "worker-3"];
const CLAIM: &str = "data-postgresql-0";
const STAND_INS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/volumes/xfs");
/// Eight rows fill a page. A quarter of each cannot be compressed.
const DOCUMENTS: &str = "select id, 0 as version, sha512(int8send(id)) || sha512(int8send(-id)) \
    || sha512(int4send(id)) || sha512(int4send(-id)) as digest, repeat(md5(id::text), 21) as body";

fn report(line: &str) {
    print_line(&format!("{:.0} {line}", Timestamp::now()));
}

fn between(start: Timestamp, end: Timestamp) -> Duration {
    end.duration_since(start).unsigned_abs()
}

/// Runs a program in the pod.
fn in_pod(lab: &TestLab, command: &[&str]) -> Result<String> {
    let mut kubectl = lab.kubectl_command("--request-timeout=0 exec postgresql-0 --");
    kubectl.args(command).read()
}

fn sql(lab: &TestLab, statement: &str) -> Result<String> {
    in_pod(lab, &["psql", "-Atqc", statement])
}

/// Runs a script on a node, whose process 1 is the installed binary.
fn on_node(lab: &TestLab, node: &str, script: &str) -> Result<String> {
    let script = format!("kontiki() {{ /proc/1/exe \"$@\"; }}; {script}");
    lab.run_subcommand("exec", &[node, "--", "sh", "-ec", &script])
}

struct Scenario<'a> {
    lab: &'a TestLab,
    client: Client,
    bucket: Bucket,
    files: Description,
    /// For each step.
    deadline: Duration,
    /// The time limits that were exceeded. They fail the test once all data is checked.
    exceeded: RefCell<Vec<String>>,
}

impl Scenario<'_> {
    fn volume(&self) -> Result<Volume> {
        Volume::of(&self.lab.observer(), CLAIM)
    }

    fn operate(&self, kind: &str, spec: &Value) -> Result<Value> {
        let started = Instant::now();
        let status = operate(self.lab, kind, spec, self.deadline)?;
        report(&format!("{kind}: {:.1?}", started.elapsed()));
        Ok(status)
    }

    fn limit(&self, what: &str, time: Duration, limit: Duration) {
        let line = format!("{what} {time:.1?} (limit {limit:?})");
        report(&line);
        let mut exceeded = self.exceeded.borrow_mut();
        exceeded.extend((time >= limit).then_some(line));
    }

    /// Checks the rows, the database and the other files.
    fn check(&self, at_risk: &Range<Timestamp>) -> Result<()> {
        let read_rows = || {
            let rows = wait::until("the rows are read", READY_DEADLINE, || {
                sql(self.lab, "select n from writes")
            })?;
            Ok(rows.lines().map(str::parse).collect::<Result<_, _>>()?)
        };
        let (kept, lost) = self.client.check_rows(read_rows, at_risk)?;
        in_pod(self.lab, &["pg_amcheck", "--heapallindexed"])?;
        let balance = "select (select sum(version) from documents) - count(*) from writes";
        let balance = sql(self.lab, balance)?;
        ensure!(balance == "0", "the tables differ by {balance} commits");
        files::check(&self.volume()?.directory(self.lab)?, &self.files)?;
        report(&format!("pg_amcheck passes; {kept} rows kept, {lost} lost"));
        Ok(())
    }

    /// Waits until the standby shows a moment after now. Returns the volume and that moment.
    fn wait_for_standby(&self) -> Result<(Volume, Timestamp)> {
        let (api, now) = (self.lab.observer(), Timestamp::now());
        api.until("the standby is updated", self.deadline, |api| {
            let volume = Volume::of(api, CLAIM)?;
            let time = text(&volume.copies, &["standby", "time"]).parse().ok();
            let time = time.filter(|time| *time > now);
            let time = time.with_context(|| format!("{volume:?}"))?;
            Ok((volume, time))
        })
    }

    /// Returns a time before the moment that the backup shows.
    fn back_up(&self) -> Result<Timestamp> {
        let started = Timestamp::now();
        self.operate("VolumeBackup", &json!({"claim": CLAIM}))?;
        self.client.first_after(Timestamp::now(), self.deadline)?;
        let pause = self.client.longest_pause_since(started);
        report(&format!("the backup pauses the client for {pause:.1?}"));
        Ok(started)
    }

    /// Joins workers again whose disks are wiped.
    fn replace(&self, workers: &[&str]) -> Result<()> {
        let delete = [&["delete", "node", "--ignore-not-found"], workers].concat();
        self.lab.kubectl(&delete)?;
        for worker in workers {
            self.lab.run_subcommand("start", &[worker])?;
        }
        self.lab.wait_ready()?;
        let image = xtask::artefacts::postgresql_image()?;
        (workers.iter()).try_for_each(|worker| import_image(self.lab, worker, &image))
    }

    /// The target has no standby, so all data is copied.
    fn move_to_third_node(&self) -> Result<()> {
        let (volume, _) = self.wait_for_standby()?;
        let is_third =
            |node: &&str| *node != volume.node && volume.copies["standby"]["node"] != *node;
        let target = WORKERS.into_iter().find(is_third).context("no third")?;
        let started = Timestamp::now();
        let status = self.operate("VolumeMove", &json!({"claim": CLAIM, "node": target}))?;
        self.client.first_after(Timestamp::now(), self.deadline)?;
        let pause = self.client.longest_pause_since(started);
        self.limit("the move stops the client for", pause, MOVE_PAUSE_MAX);
        report(&format!("its stoppedSeconds: {}", status["stoppedSeconds"]));
        let pod = self.lab.observer().object("pod", "postgresql-0")?;
        ensure!(pod["spec"]["nodeName"] == target, "{}", pod["spec"]);
        self.check(&(started..started))
    }

    fn wait_for_witnesses(&self) -> Result<()> {
        let (api, all) = (self.lab.observer(), json!(WORKERS).to_string());
        let annotation = r"jsonpath={.metadata.annotations.kontiki\.dev/fencing}";
        for worker in WORKERS {
            let get = ["get", "lease", "-n", "kube-node-lease", worker];
            let get = [&get[..], &["-o", annotation]].concat();
            api.wait_for(&get, self.deadline, |found| found.contains(&all))?;
        }
        let since = Instant::now();
        wait::until("the witnesses count", self.deadline, || {
            ensure!(since.elapsed() > WITNESS_AGE_MIN, "they are too young");
            Ok(())
        })
    }

    /// `fault` is a command of the lab that turns a node off. Returns the volume as it was before.
    fn take_over(&self, fault: &str) -> Result<Volume> {
        self.wait_for_witnesses()?;
        let (before, copied) = self.wait_for_standby()?;
        // These rows are lost, unless a further update is quicker than the fault.
        let failed = self.client.first_after(Timestamp::now(), self.deadline)?;
        self.lab.run_subcommand(fault, &[&before.node])?;
        let off = Timestamp::now();
        let back = self.client.first_after(off, self.deadline)?;
        let what = format!("after `lab {fault}` the standby commits in");
        self.limit(&what, between(failed, back), TAKEOVER_TIME_MAX);
        let node = self.volume()?.node;
        ensure!(before.copies["standby"]["node"] == *node, "it is on {node}");
        self.check(&(copied..off))?;
        Ok(before)
    }

    fn lose_node_until_it_returns(&self) -> Result<()> {
        let before = self.take_over("kill")?;
        self.lab.run_subcommand("heal", &[&before.node])?;
        let root = volumes_root(self.lab, &before.node)?;
        wait::until("its copy is set aside", self.deadline, || {
            let names = root.read_dir()?.flatten();
            let names = Vec::from_iter(names.filter_map(|e| e.file_name().into_string().ok()));
            let is_aside = |n: &&String| n.starts_with("deleted-") && n.contains(&before.name);
            let aside = names.iter().find(is_aside);
            ensure!(!names.contains(&before.name), "{names:?}");
            let aside = root.join(aside.with_context(|| format!("{names:?}"))?);
            ensure!(aside.join("postgresql/PG_VERSION").exists(), "{aside:?}");
            files::check(&aside, &self.files)
        })?;
        ensure!(self.volume()?.node != before.node, "the volume is back");
        let now = self.client.first_after(Timestamp::now(), self.deadline)?;
        self.check(&(now..now))
    }

    fn lose_disk(&self) -> Result<()> {
        let before = self.take_over("wipe")?;
        self.replace(&[&before.node])
    }

    fn lose_both_disks(&self) -> Result<()> {
        let copied = self.back_up()?;
        let (volume, _) = self.wait_for_standby()?;
        let nodes = [&volume.node, text(&volume.copies, &["standby", "node"])];
        self.wipe(&nodes)?;
        let off = Timestamp::now();
        self.replace(&nodes)?;
        self.operate("VolumeRestore", &json!({"claim": CLAIM}))?;
        let time = between(off, self.client.first_after(off, self.deadline)?);
        report(&format!(
            "without both disks, S3 brings it back in {time:.1?}"
        ));
        self.check(&(copied..off))
    }

    fn wipe(&self, nodes: &[&str]) -> Result<()> {
        self.lab.run_subcommand("kill", nodes)?;
        (nodes.iter()).try_for_each(|node| Ok(self.lab.lab().wipe(node)?))
    }

    fn lose_cluster(&self, recovery_file: &str) -> Result<()> {
        let copied = self.back_up()?;
        on_node(self.lab, MASTER, "kontiki snapshot save")?;
        self.wipe(&[&[MASTER], &WORKERS[..]].concat())?;
        let off = Timestamp::now();
        let key = self.bucket.scratch().join("recovery.key");
        std::fs::write(&key, recovery_file)?;
        // The lab starts a new cluster on an empty master, which a reset removes again.
        self.lab.lab().start(MASTER)?;
        self.lab.lab().wait_ready(Some(MASTER), READY_DEADLINE)?;
        let credentials = CREDENTIALS.map(|(name, value)| format!("{name}={value}"));
        let script = format!(
            "touch /run/hold; pid=$(cat /run/kontiki/kontiki.pid); kill $pid
            while kill -0 $pid 2>/dev/null; do sleep 0.05; done
            kontiki reset --yes --delete-snapshots --delete-recovery-file
            export NO_PROXY='*' {}
            kontiki snapshot restore {DESTINATION} --backups-s3-endpoint {ENDPOINT} \
                --recovery-file {} --node-name {MASTER} --node-ip 192.0.2.11
            rm /run/hold",
            credentials.join(" "),
            key.display(),
        );
        on_node(self.lab, MASTER, &script)?;
        self.lab.lab().wait_ready(Some(MASTER), READY_DEADLINE)?;
        self.replace(&WORKERS)?;
        let time = between(off, self.client.first_after(off, self.deadline)?);
        report(&format!("the whole cluster is back in {time:.1?}"));
        self.check(&(copied..off))
    }

    /// Ends with PostgreSQL stopped, so that its files can be compared too.
    fn read_with_restic(&self, recovery_file: &str) -> Result<()> {
        let api = self.lab.observer();
        (self.lab).kubectl(&["scale", "statefulset/postgresql", "--replicas=0"])?;
        api.wait_for(&["get", "pods", "-o", "name"], self.deadline, str::is_empty)?;
        let status = self.operate("VolumeBackup", &json!({"claim": CLAIM}))?;
        let volume = self.volume()?;
        let url = text(&volume.copies, &["backup", "repository"]);
        let id = text(&status, &["backup"]);
        for line in ["check --read-data", &format!("restore {id} --target out")] {
            let started = Instant::now();
            self.bucket.restic(url, recovery_file, line)?;
            report(&format!("restic {line}: {:.1?}", started.elapsed()));
        }
        let restored = files::describe(&self.bucket.scratch().join("out/data"))?;
        files::compare(&restored, &files::describe(&volume.directory(self.lab)?)?)
    }
}

/// Starts PostgreSQL in a cluster with a bucket and fencing, and fills it.
fn start(lab: &TestLab, mib: u64, deadline: Duration) -> Result<()> {
    let secret = "-n kube-system create secret generic backups \
        --from-literal=username=id --from-literal=password=secret";
    lab.kubectl_command(secret).read()?;
    let settings = json!({"fencing": {"enabled": true}, "backups": {
        "destination": DESTINATION, "s3Endpoint": ENDPOINT, "s3CredentialsSecret": "backups",
    }});
    let admin = Administrator::new(lab)?;
    admin.patch_spec("clusterconfig/cluster", &settings)?;
    admin.wait_for_state("UpToDate")?;
    let image = xtask::artefacts::postgresql_image()?;
    for worker in WORKERS {
        import_image(lab, worker, &image)?;
    }
    let manifest = include_str!("postgresql.yaml")
        .replace("INTERVAL", &format!("{}s", (mib / 32).clamp(5, 60)))
        .replace("SIZE", &format!("{}Mi", mib * 5 / 4 + 1024));
    apply(lab, &manifest)?;
    let api = lab.observer();
    let ready = "get statefulset postgresql -o jsonpath={.status.readyReplicas}";
    api.wait_for(&Vec::from_iter(ready.split(' ')), deadline, |n| n == "1")?;
    let fill = format!(
        "create extension amcheck; create table writes (n bigint primary key); \
        create table documents as {DOCUMENTS} from generate_series(1, {}) id; \
        alter table documents add primary key (id)",
        mib * 1024
    );
    sql(lab, &fill)?;
    sql(lab, "vacuum freeze documents")?;
    let size = sql(lab, "checkpoint; select pg_database_size('postgres') >> 20")?;
    ensure!(size.parse::<u64>()? >= mib, "it has only {size} MiB");
    report(&format!("the database has {size} MiB"));
    Ok(())
}

fn run(lab: &TestLab, file_system: &str, mib: u64) -> Result<()> {
    let found = on_node(lab, WORKERS[0], "findmnt -no FSTYPE /var/lib/kontiki")?;
    ensure!(found.trim() == file_system, "the disks have {found}");
    let deadline = Duration::from_secs(150 + mib / 2);
    let machine = lab.connect_outside_machine()?;
    let bucket = Bucket::start(&machine)?;
    start(lab, mib, deadline)?;
    let recovery_file = on_node(lab, MASTER, "kontiki snapshot recovery-file")?;
    let scenario = Scenario {
        lab,
        client: Client::start(&machine, mib * 1024),
        bucket,
        files: files::create(&Volume::of(&lab.observer(), CLAIM)?.directory(lab)?)?,
        deadline,
        exceeded: RefCell::default(),
    };
    scenario.client.first_after(Timestamp::now(), deadline)?;
    scenario.back_up().context("the first backup")?;
    scenario.move_to_third_node().context("the move")?;
    (scenario.lose_node_until_it_returns()).context("the loss of the node")?;
    scenario.lose_disk().context("the loss of its disk")?;
    (scenario.lose_both_disks()).context("the loss of both disks")?;
    (scenario.lose_cluster(&recovery_file)).context("the loss of the cluster")?;
    (scenario.read_with_restic(&recovery_file)).context("restic")?;
    let exceeded = scenario.exceeded.take();
    ensure!(exceeded.is_empty(), "{}", exceeded.join("; "));
    Ok(())
}

fn run_on_lab(program: &Path, file_system: &str) -> Result<()> {
    let mib = std::env::var("KONTIKI_TEST_DATABASE_MIB").map(|text| text.parse());
    let mib = mib.unwrap_or(Ok(DATABASE_MIB_DEFAULT))?;
    // A disk may hold the volume, a standby, copies in the bin, and one in transit.
    let disk_mib = (4096 + 8 * mib).to_string();
    let options = ["--workers", "3", "--disk-size", &disk_mib];
    let lab = TestLab::start_with_program(program, 1, &options)?;
    report(&format!("{mib} MiB on {file_system}"));
    run(&lab, file_system, mib).map_err(|error| with_state(&lab, &error))
}

#[test]
fn postgresql_outlives_its_node_its_disks_and_its_cluster_on_ext4() -> Result<()> {
    run_on_lab(&process::kontiki_path()?, "ext4")
}

#[test]
fn postgresql_outlives_its_node_its_disks_and_its_cluster_on_xfs() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (wrapper, program) = (dir.path().join("kontiki"), process::kontiki_path()?);
    let program = program.display();
    let script = format!("#!/bin/sh\nPATH='{STAND_INS}':$PATH exec '{program}' \"$@\"\n");
    kontiki_base::files::replace(&wrapper, script, 0o755)?;
    run_on_lab(&wrapper, "xfs")
}
