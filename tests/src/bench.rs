//! The benchmarks that `make bench` and `make bench-ha` run, one per submodule, and their helpers.

pub mod catch_up;
pub mod child;
pub mod disk;
pub mod dns;
pub mod dns_server;
pub mod etcd;
pub mod etcd_client;
pub mod failover;
pub mod http;
pub mod image;
pub mod kubelet;
pub mod load;
pub mod master_join;
pub mod masters;
pub mod network_policies;
pub mod node;
pub mod pod_network;
pub mod restart;
pub mod scale;
pub mod server;
pub mod service_proxy;
pub mod services;
pub mod store;
pub mod store_child;
pub mod store_cluster;
pub mod worker_join;
