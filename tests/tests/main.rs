//! End-to-end tests: the `kontiki` binary in network namespaces.

mod access;
mod api_server;
mod backup;
mod bad_input;
mod dns;
mod ha_faults;
mod ha_lab;
mod join;
mod kubelet;
mod kubelet_server;
mod make_up;
mod neighbours;
mod network;
mod operator;
mod pages;
mod settings;
mod takeover;
mod volumes;
mod whole_node;
