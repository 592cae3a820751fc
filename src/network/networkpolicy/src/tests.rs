//! Integration tests of NetworkPolicy enforcement, with real packets between pods in network
//! namespaces.

// Test helpers: the network namespaces of a node, its pods and an external host.
mod node;
mod policies;
mod restart;
mod scale;
mod sctp;
