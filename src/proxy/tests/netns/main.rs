//! End-to-end tests of the proxy in network namespaces.
//!
//! All tests are independent of the backend, which is selected by the kernel (IPVS, else nftables) or by `KONTIKI_PROXY_MODE`.

mod affinity;
mod bgp;
mod cloud_metadata;
mod cluster;
mod external;
mod ipv6;
mod load_balancers;
mod node;
mod policies;
mod restart;
mod scale;
mod schedulers;
mod sctp;
mod services;
mod upstream_bugs;
