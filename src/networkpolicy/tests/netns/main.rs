//! Integration tests of NetworkPolicy enforcement, with real packets between pods in network namespaces.

mod node;
mod policies;
mod restart;
mod scale;
mod sctp;
