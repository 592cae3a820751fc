//! Network tests of a whole cluster in a lab (a local cluster of `kontiki lab`): pods, Services,
//! dual-stack, the gateway, and a third-party CNI plugin.

mod dual_stack;
mod gateway;
mod pods;
mod real_hosts;
mod services;
mod third_party_cni;
