//! Benchmark of the CPU time that one change takes on a master and on a worker, beside N and beside
//! 10 N objects of the same kind. `changes.yaml` has the cases; each gets a new lab.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::Method;
use kontiki_json::{Value, json};
use kontiki_pki::rotation::generate_user_request;
use kontiki_pki::{Ca, CertificateProfile};
use serde::Deserialize;

use super::Print;
use super::cluster::FakeNodeCluster;
use crate::rounds::Estimate;
use kontiki_tests::process;

const CASES: &str = include_str!("changes.yaml");
const OBJECTS: usize = 100;
const FAKE_NODES: u64 = 10;
const ROUNDS: usize = 5;
/// The changes of each verb in a round.
const CHANGES: usize = 8;
const VERBS: [(&str, Method); 3] = [
    ("create", Method::POST),
    ("update", Method::PATCH),
    ("delete", Method::DELETE),
];
const MACHINES: [&str; 2] = ["master-1", "worker-1"];
/// The next change follows when both machines have used less than a tenth of this interval.
const QUIET_INTERVAL: Duration = Duration::from_millis(20);
const CHANGE_TIME_MAX: Duration = Duration::from_secs(3);
/// For work that a controller or an agent defers.
const TRAILING_TIME: Duration = Duration::from_millis(250);
const SETTLE_INTERVAL: Duration = Duration::from_secs(1);
const SETTLE_TIME_MAX: Duration = Duration::from_secs(180);
/// The kernel counts the time of a child that has ended in steps of 10 ms, and an idle machine has
/// its own variation. A smaller cost is taken as this.
const RESOLUTION_MS: f64 = 10.0 / CHANGES as f64;
const GROWTH_MAX: f64 = 2.0;

/// See `changes.yaml`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Case {
    object: Value,
    patch: Option<Value>,
    #[serde(default)]
    once: Vec<Value>,
    #[serde(default)]
    each: Vec<Value>,
    count: Option<usize>,
}

fn cases() -> Result<BTreeMap<String, Case>> {
    #[derive(Deserialize)]
    struct File {
        cases: BTreeMap<String, Case>,
    }
    let file = kontiki_schema::yaml::parse(CASES.as_bytes())?;
    Ok(serde_json::from_str::<File>(&file.to_string())?.cases)
}

/// Milliseconds of CPU time, on the master and on the worker.
type Cost = [f64; 2];

/// Measures the cases with these names, or all, and prints a line for each machine.
///
/// # Errors
/// A case is not known, a lab does not start, or the master refuses a request.
pub fn run(kontiki: &Path, names: &[String], print: Print<'_>) -> Result<()> {
    let mut cases = cases()?;
    for name in names {
        ensure!(
            cases.contains_key(name),
            "{name} is none of {:?}",
            cases.keys()
        );
    }
    cases.retain(|name, _| names.is_empty() || names.contains(name));
    print(&format!(
        "ms of CPU for one change beside N and 10 N others, without that of idling; median of {ROUNDS} rounds (goal: at most {GROWTH_MAX} times; resolution {RESOLUTION_MS} ms)"
    ));
    let mut growing = Vec::new();
    for (name, case) in &cases {
        let count = case.count.unwrap_or(OBJECTS);
        let [small, large] = measure(kontiki, case, count).with_context(|| name.clone())?;
        for (m, machine) in MACHINES.iter().enumerate() {
            let mut line = format!("{name:36} N={count:<3} {machine}");
            for (v, (verb, _)) in VERBS.iter().enumerate() {
                let (small, large) = (small[v][m], large[v][m]);
                line += &format!("  {verb} {small:5.1} {large:6.1}");
                if large > GROWTH_MAX * small.max(RESOLUTION_MS) {
                    growing.push(format!("{verb} {name} on {machine}"));
                    line += " GROWS";
                }
            }
            print(&line);
        }
    }
    print(&format!("{} grow: {}", growing.len(), growing.join(", ")));
    Ok(())
}

fn measure(kontiki: &Path, case: &Case, count: usize) -> Result<[[Cost; 3]; 2]> {
    let options = ["--workers=1", "--network-load-balancer-pool=198.18.0.0/20"];
    let cluster = FakeNodeCluster::start_with(kontiki, 1, FAKE_NODES, &options)?;
    let run = Run::new(&cluster)?;
    for object in &case.once {
        run.create_all(object, 0..1)?;
    }
    // The numbers of the changed objects follow those of the others.
    let changed = 10 * count..10 * count + 2 * ROUNDS * CHANGES;
    let mut unused = changed.clone();
    for object in &case.each {
        run.create_all(object, changed.clone())?;
    }
    let mut costs = [[Cost::default(); 3]; 2];
    for (size, others) in [0..count, count..10 * count].into_iter().enumerate() {
        for object in case.each.iter().chain([&case.object]) {
            run.create_all(object, others.clone())?;
        }
        run.wait_until_quiet(SETTLE_INTERVAL, SETTLE_TIME_MAX);
        let rounds = (0..ROUNDS).map(|_| {
            let numbers = Vec::from_iter(unused.by_ref().take(CHANGES));
            run.round(case, &numbers)
        });
        let rounds = rounds.collect::<Result<Vec<_>>>()?;
        let median = |v: usize, m: usize| Estimate::new(rounds.iter().map(|r| r[v][m])).median;
        costs[size] = [0, 1, 2].map(|v| [0, 1].map(|m| median(v, m).max(0.0)));
    }
    Ok(costs)
}

struct Run<'a> {
    cluster: &'a FakeNodeCluster,
    inits: [u32; 2],
    /// The placeholders that are the same for all objects.
    constants: [(&'static str, String); 5],
}

impl<'a> Run<'a> {
    fn new(cluster: &'a FakeNodeCluster) -> Result<Run<'a>> {
        let [master, worker] =
            MACHINES.map(|name| anyhow::Ok(cluster.lab()?.lab().init_pid_on_host(name)?));
        let ca = Ca::create("changes")?;
        let names = ["*.example.com".to_owned()];
        let identity = ca.issue(&CertificateProfile::server("changes", &names, &[]))?;
        let constants = [
            ("$CERTIFICATE", identity.cert_pem.clone()),
            ("$KEY", identity.key_pem.clone()),
            ("$CA", ca.cert_pem().to_owned()),
            (
                "$REQUEST",
                STANDARD.encode(generate_user_request("jane", &[])?.request_pem),
            ),
            ("$IMAGE", kontiki_containerd::pause::IMAGE.to_owned()),
        ];
        Ok(Run {
            cluster,
            inits: [master?, worker?],
            constants: constants.map(|(name, pem)| (name, pem.replace('\n', "\\n"))),
        })
    }

    /// The object with this number.
    fn instance(&self, template: &Value, n: usize) -> Result<Value> {
        let mut text = (template.to_string())
            .replace("\"$PORT\"", &(10_000 + n).to_string())
            .replace("$HOST", &format!("{}.{}", 1 + n / 250, 1 + n % 250))
            .replace("$N", &n.to_string());
        for (name, value) in &self.constants {
            text = text.replace(name, value);
        }
        let mut object: Value = serde_json::from_str(&text)?;
        if object.get("kind").is_some() && object["metadata"].get("name").is_none() {
            object["metadata"]["name"] = format!("o{n}").into();
        }
        Ok(object)
    }

    /// The path of an object's collection.
    fn collection(&self, object: &Value) -> Result<String> {
        let version = object["apiVersion"].as_str().unwrap_or("v1");
        let root = if version == "v1" { "api" } else { "apis" };
        let resource = kontiki_tests::wait::until("the kind is served", SETTLE_TIME_MAX, || {
            let list = self.cluster.get(&format!("/{root}/{version}"))?;
            let mut resources = list["resources"].as_array().into_iter().flatten();
            let found = resources.find(|resource| resource["kind"] == object["kind"]);
            found.cloned().context("discovery does not have it")
        })?;
        let plural = resource["name"].as_str().unwrap_or_default();
        let namespace = object["metadata"]["namespace"]
            .as_str()
            .unwrap_or("default");
        Ok(match resource["namespaced"] == true {
            true => format!("/{root}/{version}/namespaces/{namespace}/{plural}"),
            false => format!("/{root}/{version}/{plural}"),
        })
    }

    fn create_all(&self, template: &Value, numbers: Range<usize>) -> Result<()> {
        let mut by_path = BTreeMap::<String, Vec<Value>>::new();
        let path = self.collection(template)?;
        for n in numbers {
            let objects = by_path.entry(path.replace("$N", &n.to_string()));
            objects.or_default().push(self.instance(template, n)?);
        }
        let create =
            |(path, all): (String, Vec<Value>)| self.cluster.create_all(&path, all.into_iter());
        by_path.into_iter().try_for_each(create)
    }

    /// The processes of each machine.
    fn processes(&self) -> [Vec<u32>; 2] {
        (self.inits).map(|init| kontiki_lab::with_descendants(vec![init]))
    }

    /// The time that the processes and their ended children have used.
    fn cpu_ms(processes: &[Vec<u32>; 2]) -> Cost {
        let of = |pid: &u32| {
            Some(process::cpu_time(*pid).ok()? + process::children_cpu_time(*pid).ok()?)
        };
        let sum = |pids: &Vec<u32>| pids.iter().filter_map(of).sum::<Duration>();
        processes
            .each_ref()
            .map(|pids| sum(pids).as_secs_f64() * 1e3)
    }

    fn wait_until_quiet(&self, interval: Duration, limit: Duration) {
        let (started, mut before) = (Instant::now(), self.processes());
        while started.elapsed() < limit {
            let used = Run::cpu_ms(&before);
            std::thread::park_timeout(interval);
            let (now, processes) = (Run::cpu_ms(&before), self.processes());
            let is_quiet = |m: usize| now[m] - used[m] < interval.as_secs_f64() * 1e2;
            if is_quiet(0) && is_quiet(1) && processes == before {
                return;
            }
            before = processes;
        }
    }

    /// The cost of some work, and its seconds.
    fn cost_of(&self, work: impl FnOnce() -> Result<()>) -> Result<(Cost, f64)> {
        let (started, before) = (Instant::now(), Run::cpu_ms(&self.processes()));
        work()?;
        std::thread::park_timeout(TRAILING_TIME);
        self.wait_until_quiet(QUIET_INTERVAL, CHANGE_TIME_MAX);
        let after = Run::cpu_ms(&self.processes());
        let seconds = started.elapsed().as_secs_f64();
        Ok(([0, 1].map(|m| after[m] - before[m]), seconds))
    }

    /// Creates, updates and deletes the objects, and returns the cost of one change of each verb.
    fn round(&self, case: &Case, numbers: &[usize]) -> Result<[Cost; 3]> {
        let (idle, idle_seconds) = self.cost_of(|| Ok(()))?;
        let labelled = json!({"metadata": {"labels": {"changed": "yes"}}});
        let collection = self.collection(&case.object)?;
        let change = |method: &Method, n: usize| {
            let object = self.instance(&case.object, n)?;
            let collection = collection.replace("$N", &n.to_string());
            let name = object["metadata"]["name"].as_str().unwrap_or_default();
            let own = format!("{collection}/{name}");
            let (path, body) = match *method {
                Method::POST => (collection, object),
                Method::PATCH => (
                    own,
                    self.instance(case.patch.as_ref().unwrap_or(&labelled), n)?,
                ),
                _ => (own, json!({"propagationPolicy": "Background"})),
            };
            let call = (self.cluster).call(method.clone(), &path, Bytes::from(body.to_string()));
            self.cluster.runtime.block_on(call)?;
            self.wait_until_quiet(QUIET_INTERVAL, CHANGE_TIME_MAX);
            Ok(())
        };
        let mut costs = [Cost::default(); 3];
        for (cost, (_, method)) in costs.iter_mut().zip(&VERBS) {
            let (used, seconds) =
                self.cost_of(|| numbers.iter().try_for_each(|n| change(method, *n)))?;
            *cost = [0, 1].map(|m| (used[m] - idle[m] * seconds / idle_seconds) / CHANGES as f64);
        }
        Ok(costs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_resource_that_a_controller_watches_has_a_case() {
        let cases = cases().unwrap();
        let kinds = cases
            .values()
            .filter_map(|case| case.object["kind"].as_str());
        let kinds = Vec::from_iter(kinds.map(str::to_lowercase));
        let page = include_str!("../../../../docs/reference/controllers.md");
        let rows = page.lines().filter(|line| line.starts_with("| `"));
        let watched = rows.flat_map(|row| row.split(" | ").nth(1).unwrap().split(", "));
        let is_plural_of = |plural: &str, kind: &String| {
            let ending = plural.strip_prefix(kind.trim_end_matches('y'));
            matches!(ending, Some("" | "s" | "es" | "ies"))
        };
        let has_no_case = |plural: &&str| !kinds.iter().any(|kind| is_plural_of(plural, kind));
        let mut missing = Vec::from_iter(watched.filter(has_no_case));
        missing.sort_unstable();
        missing.dedup();
        // Only a node can request a certificate, for one of its pods.
        assert_eq!(missing, ["most resources", "podcertificaterequests"]);
    }
}
