//! A day in an hour: three masters and three workers under workloads, churn, backups, volume moves
//! and faults. Their memory, descriptors, threads and disks have to level off.
//! `KONTIKI_TEST_SOAK_MINUTES` sets the length.

// What is created, used and deleted in each round.
mod churn;
// What the machines use.
mod usage;

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use kontiki_json::json;
use kontiki_tests::lab::{READY_DEADLINE, TestLab};
use kontiki_tests::lifecycle::Administrator;
use kontiki_tests::scenarios::volumes::{
    Volume, apply, import_image, operate, volumes_root, with_state,
};
use kontiki_tests::wait;
use kontiki_vm::print_line;
use xtask::process::Run;

use crate::volumes::client::Client;
use usage::Sample;

const MINUTES_DEFAULT: u32 = 60;
/// A round that ends sooner leaves the cluster to its steady load.
const ROUND_TIME: Duration = Duration::from_mins(2);
const DEADLINE: Duration = Duration::from_mins(3);
/// Shorter than the time after which a node counts as dead.
const FAULT_TIME: Duration = Duration::from_secs(8);
const WORKERS: [&str; 3] = ["worker-1", "worker-2", "worker-3"];
/// Only these lose their power. A restart would hide what the others accumulate.
const RESTARTED: [&str; 2] = ["master-3", "worker-3"];
const CLAIM: &str = "data-postgresql-0";
const DOCUMENT_COUNT: u64 = 10_000;

fn in_database(lab: &TestLab, command: &[&str]) -> Result<String> {
    let mut kubectl = lab.kubectl_command("exec postgresql-0 --");
    kubectl.args(command).read()
}

fn sql(lab: &TestLab, statement: &str) -> Result<String> {
    in_database(lab, &["psql", "-Atqc", statement])
}

fn set_up(lab: &TestLab) -> Result<()> {
    let admin = Administrator::new(lab)?;
    // What is kept for days fills up within the first rounds.
    let settings = json!({"backups": {"interval": "4m"}, "store": {"historyRetention": "5m"}});
    admin.patch_spec("clusterconfig/cluster", &settings)?;
    admin.wait_for_state("UpToDate")?;
    for worker in WORKERS {
        import_image(lab, worker, &xtask::artefacts::postgresql_image()?)?;
        import_image(lab, worker, &xtask::artefacts::web_image()?)?;
    }
    let database = include_str!("../volumes/postgresql.yaml");
    let database = database.replace("INTERVAL", "30s").replace("SIZE", "1Gi");
    apply(lab, &database)?;
    (lab.kubectl_command("rollout status statefulset/postgresql --timeout=3m")).read()?;
    let tables = format!(
        "create extension amcheck; create table writes (n bigint primary key); \
        create table documents as select id, 0 as version \
        from generate_series(1, {DOCUMENT_COUNT}) id; alter table documents add primary key (id)"
    );
    sql(lab, &tables).map(drop)
}

fn back_up_and_move(lab: &TestLab) -> Result<()> {
    operate(lab, "VolumeBackup", &json!({"claim": CLAIM}), DEADLINE)?;
    let node = Volume::of(&lab.observer(), CLAIM)?.node;
    let target = WORKERS[usize::from(node == WORKERS[0])];
    let spec = json!({"claim": CLAIM, "node": target});
    operate(lab, "VolumeMove", &spec, DEADLINE)?;
    lab.kubectl(&["delete", "volumebackups,volumemoves", "--all"])?;
    Ok(())
}

/// A worker keeps deleted and moved volumes for a day. Their names have the time, which this puts
/// back by a day, so that the worker removes them.
fn age_deleted_volumes(lab: &TestLab) -> Result<()> {
    const DAY_SECONDS: i64 = 24 * 3600;
    let day_ago = Timestamp::now().as_second() - DAY_SECONDS;
    for worker in WORKERS {
        let volumes = volumes_root(lab, worker)?;
        for dir in [volumes.with_extension("used"), volumes] {
            for entry in std::fs::read_dir(&dir).into_iter().flatten() {
                let name = entry?.file_name().display().to_string();
                let parts = name
                    .strip_prefix("deleted-")
                    .and_then(|n| n.split_once('-'));
                if let Some((time, volume)) = parts
                    && let time = time.parse::<i64>()?
                    && time > day_ago
                {
                    let aged = dir.join(format!("deleted-{}-{volume}", time - DAY_SECONDS));
                    std::fs::rename(dir.join(&name), aged)?;
                }
            }
        }
    }
    Ok(())
}

/// Returns the command of the lab that has injected it.
fn inject_fault(lab: &TestLab, round: usize) -> Result<String> {
    let leader = lab.leader()?;
    let faults: [&[&str]; 6] = [
        &["pause", &leader],
        &["cut", WORKERS[1]],
        &["kill", RESTARTED[0], RESTARTED[1]],
        &["cut", &leader],
        &["pause", WORKERS[0]],
        &["slow-disk", &leader, "--latency", "300ms"],
    ];
    let fault = faults[round % faults.len()];
    lab.run_subcommand(fault[0], &fault[1..])?;
    std::thread::park_timeout(FAULT_TIME);
    lab.run_subcommand("heal", &[])?;
    lab.wait_ready()?;
    Ok(fault.join(" "))
}

fn check_database(lab: &TestLab, client: &Client) -> Result<usize> {
    let now = Timestamp::now();
    client.first_after(now, DEADLINE)?;
    let read_rows = || {
        let rows = wait::until("the rows are read", READY_DEADLINE, || {
            sql(lab, "select n from writes")
        })?;
        Ok(rows.lines().map(str::parse).collect::<Result<_, _>>()?)
    };
    Ok(client.check_rows(read_rows, &(now..now))?.0)
}

fn run(lab: &TestLab, time: Duration) -> Result<()> {
    set_up(lab)?;
    let machine = lab.connect_outside_machine()?;
    let client = Client::start(&machine, DOCUMENT_COUNT);
    let mut samples = Vec::new();
    let start = Instant::now();
    while start.elapsed() < time {
        let (round, end) = (samples.len(), Instant::now() + ROUND_TIME);
        age_deleted_volumes(lab)?;
        churn::run(lab, &machine, round).with_context(|| format!("the churn of round {round}"))?;
        back_up_and_move(lab).with_context(|| format!("the volume in round {round}"))?;
        let fault = inject_fault(lab, round)?;
        let rows = check_database(lab, &client).with_context(|| format!("after `{fault}`"))?;
        std::thread::park_timeout(end.saturating_duration_since(Instant::now()));
        let sample = Sample::read(lab)?;
        let minutes = start.elapsed().as_secs() / 60;
        print_line(&format!("minute {minutes}: {fault}; {rows} rows\n{sample}"));
        samples.push(sample);
    }
    in_database(lab, &["pg_amcheck", "--heapallindexed"])?;
    let (table, faults) = usage::judge(&samples, &RESTARTED)?;
    print_line(&table);
    ensure!(faults.is_empty(), "{}", faults.join("; "));
    Ok(())
}

#[test]
fn memory_descriptors_threads_and_disks_level_off() -> Result<()> {
    let minutes = std::env::var("KONTIKI_TEST_SOAK_MINUTES").map(|text| text.parse());
    let minutes = minutes.unwrap_or(Ok(MINUTES_DEFAULT))?;
    let lab = TestLab::start_with_masters(3, &["--workers", "3", "--disk-size", "16384"])?;
    run(&lab, Duration::from_mins(1) * minutes).map_err(|error| with_state(&lab, &error))
}
