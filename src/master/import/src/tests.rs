//! Tests with the stores that etcd, kine and upstream's control plane have written.

mod bad_input;
mod fixture;
mod new_store;
mod objects;
mod sources;
