//! Integration tests of the pod network against a fake API: on a fake host, and with real CNI
//! plugins in network namespaces.

mod flannel;
mod ipv6;
mod nodes;
mod one_node;
mod support;
