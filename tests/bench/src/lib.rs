//! The benchmarks that `make bench` and `make bench-ha` run, one per submodule, and their helpers.

pub mod catch_up;
// Helper: runs the benchmark program as a child process.
pub mod child;
pub mod disk;
pub mod dns;
// Helper: an etcd cluster for comparison, which `etcd_client` puts under load.
pub mod etcd;
pub mod etcd_client;
pub mod failover;
pub mod image;
pub mod kubelet;
pub mod lifecycle;
// Helper: the load generator of the store benchmarks.
pub mod load;
pub mod master_join;
// Helper: a cluster of master processes.
pub mod masters;
pub mod network_policies;
// Start time and idle cost of a single-node cluster.
pub mod node;
pub mod pod_network;
pub mod restart;
// Helper: the statistics of alternating rounds.
mod rounds;
// A control plane with many fake nodes.
pub mod scale;
// The API server, compared with upstream's.
pub mod server;
// Helper: the child process of `services`.
pub mod service_proxy;
pub mod services;
pub mod store;
// Helper: one Raft member as a child process; `store_cluster` runs several.
pub mod store_child;
pub mod store_cluster;
pub mod worker_join;

/// The programs that a benchmark measures side by side.
#[derive(Clone, Copy, Debug)]
pub struct Programs<'a> {
    /// The build of `kontiki` that is measured.
    pub kontiki: &'a std::path::Path,
    /// An earlier build.
    pub baseline: Option<&'a std::path::Path>,
    /// Upstream's `kube-apiserver`.
    pub reference: Option<&'a std::path::Path>,
}
