//! Network tests of a whole cluster in a lab (a local cluster of `kontiki lab`): pods, Services,
//! dual-stack, and a third-party CNI plugin.

mod dual_stack;
mod foreign_cni;
mod pods;
mod services;
