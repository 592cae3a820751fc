//! The part of a node that follows its Machine: it reports the machine, stages releases, restarts
//! with each new assignment, and undoes one that it cannot confirm.
//!
//! Entry points: [`launcher::begin_start`] is the first step of a node, [`NodeState`] has what it
//! runs with, and [`Updater::start`] connects it to the cluster. They execute what [`planner`]
//! decides.
//!
//! Invariants: a start needs only the disk. A change is undone by removing a file, which works
//! without the cluster, on a full disk, and whatever the new program does. The installed program
//! never changes; it starts the staged one.

#![cfg_attr(not(test), deny(clippy::disallowed_macros))]

mod addon_files;
mod agent;
mod dirs;
pub mod epoch;
pub mod launcher;
pub mod planner;
mod profile_files;
mod releases;
mod state;

pub use agent::{RunningNode, Updater};
pub use dirs::UpdaterDirs;
pub use state::{Applied, NodeState};
