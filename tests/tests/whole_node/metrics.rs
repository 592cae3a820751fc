//! A node that is master and worker has the metrics that kube-prometheus-stack needs, each at one
//! target.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use kontiki_tests::node::TestNode;

const NEEDED: &str = include_str!("metrics.txt");
const VALUES: &str = include_str!("../../../docs/addons/kube-prometheus-stack.yaml");

/// The metrics of the process as a whole, which both of its targets have.
const SHARED_PREFIXES: [&str; 6] = [
    "process_",
    "rest_client_",
    "workqueue_",
    "kubernetes_build_info",
    "kontiki_panics_",
    "kontiki_undecodable_",
];

/// The names of the series at a path.
fn scrape(node: &TestNode, path: &str) -> Result<BTreeSet<String>> {
    let text = node.kubectl(&["get", "--raw", path])?;
    let samples = text.lines().filter(|line| !line.starts_with('#'));
    let names = samples.filter_map(|line| line.split(['{', ' ']).next());
    Ok(names.map(str::to_owned).collect())
}

/// The names of the metrics in the alert rules of the published values.
fn names_in_values() -> impl Iterator<Item = &'static str> {
    let rules = VALUES.lines().skip_while(|line| !line.contains("alert:"));
    let words = rules.flat_map(|line| line.split(|c: char| !c.is_ascii_alphanumeric() && c != '_'));
    words.filter(|word| word.contains('_') && *word != "histogram_quantile")
}

/// Needs a node that has run pods, programmed a Service and answered DNS queries.
pub(crate) fn check_metrics(node: &TestNode) -> Result<()> {
    let master = scrape(node, "/metrics")?;
    let kubelet = scrape(node, "/api/v1/nodes/node-1/proxy/metrics")?;
    let cadvisor = scrape(node, "/api/v1/nodes/node-1/proxy/metrics/cadvisor")?;
    let mut missing = Vec::new();
    for line in NEEDED.lines().filter(|line| !line.starts_with('#')) {
        let (target, name) = line.split_once(' ').context(line)?;
        let is_served = match target {
            "master" => master.contains(name),
            "kubelet" => kubelet.contains(name),
            "cadvisor" => cadvisor.contains(name),
            _ => master.contains(name) && kubelet.contains(name),
        };
        missing.extend((!is_served).then_some(line));
    }
    missing.extend(names_in_values().filter(|n| !master.contains(*n) && !kubelet.contains(*n)));
    ensure!(missing.is_empty(), "missing metrics: {missing:#?}");

    let is_shared = |name: &str| SHARED_PREFIXES.iter().any(|p| name.starts_with(p));
    let twice = master.intersection(&kubelet);
    let twice: Vec<_> = twice.filter(|name| !is_shared(name)).collect();
    ensure!(twice.is_empty(), "metrics at both targets: {twice:#?}");
    Ok(())
}
