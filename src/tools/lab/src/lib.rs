//! A lab is a local test cluster on one machine, with fault injection. Each node has its own
//! network, mount, PID, UTS and IPC namespaces and a disk image; a bridge in another network
//! namespace, without an uplink, connects the nodes.
//!
//! Entry points: [`up`] starts a lab, [`Lab`] is the client of a running lab, [`down`] removes it.
//! [`supervise`] and [`run_node`] are the main functions of a lab's processes.
//!
//! The supervisor runs the nodes, and is PID 1 of a PID namespace. Its children, their init
//! processes, are PID 1 of nested namespaces. Links, mounts and loop devices belong to the
//! namespaces, so killing an init process simulates a power failure of its node, and killing the
//! supervisor leaves only files.
//!
//! Invariants: no packet leaves the machine; the only entry points are the supervisor's port
//! forwarders on 127.0.0.1. Only processes of the lab get signals: children of the supervisor, and
//! the supervisor through a pidfd with a verified start time. The lab uses only the `kontiki`
//! command line and the API, and no internals of a master.

mod bridge;
mod client;
mod clock;
// Read-only API queries to the lab's cluster.
mod cluster;
// Executes the requests to the supervisor: starts and kills nodes, and injects faults.
mod controller;
mod damage;
mod disk;
mod down;
mod error;
mod fake_nodes;
mod forward;
mod kubeconfig;
mod lab_dir;
mod network_faults;
mod node;
mod node_args;
mod node_init;
// Checks through the API whether a node is ready or was removed.
mod probe;
mod process;
// The external programs that a lab runs.
mod programs;
mod protocol;
mod readiness;
mod supervisor;
mod topology;
mod up;
mod watchdog;

pub use client::Lab;
pub use down::down;
pub use error::Error;
pub use fake_nodes::{FakeNodesConfig, run_fake_nodes, start_fake_node};
pub use lab_dir::DEFAULT_DIR;
pub use node_init::{HOLD_FILE, run_node};
pub use process::with_descendants;
pub use protocol::{DiskDamage, LabNodeStatus, LabStatus, PowerState, TrafficDirection};
pub use supervisor::supervise;
pub use topology::NodeRole;
pub use up::{LabOptions, up};
