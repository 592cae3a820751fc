//! End-to-end tests of the proxy in network namespaces.
//!
//! All tests are independent of the backend. They use nftables, and `tests/vm` runs them again
//! with `KONTIKI_PROXY_MODE=ipvs`.

mod affinity;
mod bgp;
mod cloud_metadata;
// Helpers: a fake API with Services and EndpointSlices, and a proxy that runs against it.
mod cluster;
// Access from outside the cluster: node ports, external IPs and load balancers.
mod external;
mod ipv6;
mod load_balancers;
mod localhost;
// Helpers: the network namespaces of a node, its pods and an external host, with clients and
// servers.
mod node;
// Traffic policies, terminating pods and topology hints.
mod policies;
mod restart;
mod scale;
// The annotation that selects an IPVS scheduler.
mod schedulers;
mod sctp;
mod services;
// Regression tests for bugs of kube-proxy.
mod upstream_bugs;
