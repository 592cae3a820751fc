//! The program behind `make bench` and `make bench-ha`: measures speed, memory, startup and
//! failover of a release build. Results are printed with the machine's load and, if available, next
//! to those of the program that Kontiki replaces.
//!
//! Clients and servers share the machine's cores, so a rate means little without a comparison; CPU
//! time per operation is the most reliable figure. A *part* is one benchmark, which `--only`
//! selects by name.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use kontiki_bench::child::{self, CHILD_FLAG};
use kontiki_bench::{
    Programs, catch_up, dns, etcd_client, failover, image, kubelet, lifecycle, master_join,
    network_policies, node, pod_network, restart, scale, server, service_proxy, services, store,
    store_child, worker_join,
};
use kontiki_tests::browser;

/// The same allocator as in `kontiki`.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The parts of `make bench`, by their names for `--only`.
const PARTS: &[&str] = &[
    "summary",
    "density",
    "server",
    "instructions",
    "definitions",
    "history",
    "steps",
    "node",
    "worker",
    "kubelet",
    "volumes",
    "pods",
    "policies",
    "dns",
    "services",
    "endpoints",
    "image",
    "scheduler",
    "scale",
    "master",
    "nodes",
    "memory",
    "changes",
    "gateway",
    "lifecycle",
    "dashboard",
];
/// The parts of `make bench-ha`.
const HA_PARTS: &[&str] = &["store", "catch-up", "restart", "join", "failover"];

struct Options {
    kontiki: PathBuf,
    /// An earlier build of `kontiki`.
    baseline: Option<PathBuf>,
    /// Upstream's `kube-apiserver`.
    upstream_apiserver: Option<PathBuf>,
    dir: PathBuf,
    /// For how long a rate is measured.
    measurement_duration: Duration,
    /// The size of the state in benchmarks with a large state.
    megabytes: u64,
    parts: Vec<String>,
    /// The steps of the part `scale`.
    steps: Vec<String>,
    /// The cases of the part `changes`; all if it is empty.
    kinds: Vec<String>,
    /// Overrides each step's number of fake nodes.
    nodes: Option<u64>,
}

fn main() -> Result<()> {
    kontiki_host::malloc::allow_huge_pages();
    let mut args = std::env::args().skip(1).peekable();
    if args.next_if_eq(CHILD_FLAG).is_some() {
        let kind = args.next().context("the child's kind")?;
        return run_child(&kind);
    }
    let args: Vec<String> = args.collect();
    if args.iter().any(|a| a == "--help" || a == "-h") {
        print(&usage());
        return Ok(());
    }
    let options = options(args.into_iter()).map_err(|e| anyhow!("{e:#}\n\n{}", usage()))?;
    print_load("machine")?;
    for part in &options.parts {
        measure(part, &options)?;
        print_load("load now")?;
    }
    Ok(())
}

fn usage() -> String {
    let (parts, ha_parts) = (PARTS.join(","), HA_PARTS.join(","));
    let steps = scale::STEPS_DEFAULT.join(",");
    format!(
        "Usage: bench [OPTIONS]

  --kontiki FILE    the program to measure [default: kontiki]
  --baseline FILE   an earlier build, for the parts summary, density, server, instructions, definitions, master, nodes and memory
  --reference FILE  a kube-apiserver to measure beside it; the parts summary, density, master and memory need the other programs of Kubernetes in its directory
  --only PARTS      the parts to measure [default: {parts}]
  --ha              the same as --only {ha_parts}
  --steps STEPS     the steps of the part scale [default: {steps}]
  --kinds NAMES     the cases of the part changes [default: all]
  --nodes N         the fake nodes of these steps and of the part nodes [default: a number for each step]
  --dir DIR         the directory for profiles and the data of the --ha parts [default: the temporary directory]
  --seconds N       for how long a rate is measured [default: 10]
  --megabytes N     the size of a large state, and of the larger volumes [default: 1024]
  -h, --help        prints this text"
    )
}

fn options(mut args: impl Iterator<Item = String>) -> Result<Options> {
    let mut options = Options {
        kontiki: PathBuf::from("kontiki"),
        baseline: None,
        upstream_apiserver: None,
        dir: std::env::temp_dir(),
        measurement_duration: Duration::from_secs(10),
        megabytes: 1024,
        steps: scale::STEPS_DEFAULT
            .iter()
            .map(|s| (*s).to_owned())
            .collect(),
        kinds: Vec::new(),
        nodes: None,
        parts: PARTS.iter().map(|p| (*p).to_owned()).collect(),
    };
    let known = [PARTS, HA_PARTS].concat();
    while let Some(a) = args.next() {
        let mut value = || args.next().with_context(|| format!("{a} takes a value"));
        match a.as_str() {
            "--kontiki" => options.kontiki = value()?.into(),
            "--baseline" => options.baseline = Some(value()?.into()),
            "--reference" => options.upstream_apiserver = Some(value()?.into()),
            "--dir" => options.dir = value()?.into(),
            "--seconds" => options.measurement_duration = Duration::from_secs(value()?.parse()?),
            "--megabytes" => options.megabytes = value()?.parse()?,
            "--steps" => options.steps = value()?.split(',').map(str::to_owned).collect(),
            "--kinds" => options.kinds = value()?.split(',').map(str::to_owned).collect(),
            "--nodes" => {
                let nodes = value()?.parse().ok().filter(|n| (1..=5000).contains(n));
                options.nodes = Some(nodes.context("--nodes takes a number from 1 to 5000")?);
            }
            "--ha" => options.parts = HA_PARTS.iter().map(|p| (*p).to_owned()).collect(),
            "--only" => options.parts = value()?.split(',').map(str::to_owned).collect(),
            other => bail!("unknown argument {other}"),
        }
    }
    if let Some(unknown) = options.parts.iter().find(|p| !known.contains(&p.as_str())) {
        bail!("--only {unknown} is not known");
    }
    check_programs(&options)?;
    Ok(options)
}

/// Finds a missing program before the first measurement.
fn check_programs(options: &Options) -> Result<()> {
    let mut programs = Vec::from_iter(options.baseline.clone());
    if let Some(apiserver) = &options.upstream_apiserver {
        let has = |part| options.parts.iter().any(|p| p == part);
        let mut beside = Vec::new();
        let has_worker = has("summary") || has("density");
        if has_worker || has("master") || has("memory") {
            beside.extend(["kube-controller-manager", "kube-scheduler"]);
        }
        if has_worker {
            beside.extend(["kubelet", "kube-proxy"]);
        }
        programs.push(apiserver.clone());
        programs.extend(beside.iter().map(|name| apiserver.with_file_name(name)));
    }
    match programs.iter().find(|program| !program.is_file()) {
        Some(missing) => bail!(
            "{} is not a file; the chosen parts run it",
            missing.display()
        ),
        None => Ok(()),
    }
}

fn measure(part: &str, o: &Options) -> Result<()> {
    let print = &mut |line: &str| print(line);
    let programs = Programs {
        kontiki: &o.kontiki,
        baseline: o.baseline.as_deref(),
        reference: o.upstream_apiserver.as_deref(),
    };
    match part {
        "server" => server::run(programs, print),
        "instructions" => server::instructions::run(programs, &o.dir, print),
        // An API server with 1,000 CustomResourceDefinitions.
        "definitions" => server::run_definitions(programs, print),
        "history" => server::history::run(&o.kontiki, print),
        // Single steps of an API request (RBAC, encryption); unrelated to the option `--steps`.
        "steps" => run_example("step_costs"),
        "scheduler" => run_example("scheduling_throughput"),
        "scale" => scale::run(&o.kontiki, &o.steps, o.nodes, o.measurement_duration, print),
        "master" => scale::compare(programs, o.measurement_duration, print),
        "nodes" => scale::compare_at_rest(programs, o.nodes, o.measurement_duration, print),
        "memory" => scale::memory::run(programs, print),
        "changes" => scale::changes::run(&o.kontiki, &o.kinds, print),
        "summary" => scale::summary::run(programs, o.measurement_duration, print),
        "density" => scale::workers::run(programs, o.measurement_duration, print),
        "gateway" => run_example("gateway_bench"),
        "lifecycle" => lifecycle::run(&o.kontiki, print),
        "dashboard" => browser::run(&browser::start_lab(&o.kontiki, 1)?, "figures.mjs"),
        "node" => node::run(&o.kontiki, print),
        "worker" => worker_join::run(&o.kontiki, print),
        "kubelet" => kubelet::run(&o.kontiki, print),
        "volumes" => kubelet::volumes::run(&o.kontiki, o.megabytes, o.measurement_duration, print),
        "pods" => pod_network::run(o.measurement_duration, print),
        "policies" => network_policies::run(print),
        "dns" => dns::run(o.measurement_duration, print),
        "services" => services::run(print),
        "endpoints" => services::run_endpoints(o.measurement_duration, print),
        "image" => image::run(&o.kontiki, print),
        "store" => store::run(&o.dir, o.measurement_duration, print),
        "catch-up" => catch_up::run(&o.dir, o.megabytes, print),
        "restart" => restart::run(&o.kontiki, &o.dir, o.megabytes, print),
        "join" => master_join::run(&o.kontiki, &o.dir, print),
        "failover" => failover::run(&o.kontiki, &o.dir, print),
        other => unreachable!("{other} is not among the known parts"),
    }
}

/// Runs a benchmark that needs a crate's internals. It is a cargo example of that crate, which
/// `make bench` builds next to this program.
fn run_example(name: &str) -> Result<()> {
    let program = std::env::current_exe()?
        .with_file_name("examples")
        .join(name);
    let status = std::process::Command::new(&program).status();
    let status = status.with_context(|| format!("cannot run {}", program.display()))?;
    ensure!(status.success(), "{name} ended with {status}");
    Ok(())
}

/// The main function of a child process: a benchmark starts this program again to run a server or
/// client of this kind.
fn run_child(kind: &str) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?;
    runtime.block_on(async {
        match kind {
            dns::server::KIND => child::run(dns::server::DnsServer).await,
            service_proxy::KIND => child::run(service_proxy::ServiceProxy::default()).await,
            store_child::KIND => child::run(store_child::StoreChild::default()).await,
            etcd_client::KIND => child::run(etcd_client::EtcdClient::default()).await,
            other => bail!("there is no child {other}"),
        }
    })
}

fn print_load(what: &str) -> Result<()> {
    let load = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    print(&format!(
        "{what}: {} cores, load {}",
        std::thread::available_parallelism()?,
        load.trim()
    ));
    Ok(())
}

#[allow(clippy::print_stdout, reason = "printing is what this program is for")]
fn print(line: &str) {
    println!("{line}");
}
