//! Why a rollout waits or fails. `Display` gives the messages of conditions and Events.

#![allow(missing_docs, reason = "the messages describe the variants")]

use std::fmt;

use crate::checks::CheckFailure;
use crate::some_of;

const IF_LOST: &str =
    "if it is lost, annotate its Machine with kontiki.dev/remove=true and delete it";

/// A check that has passed before the rollout, and fails with it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Regression {
    /// The node.
    pub node: String,
    /// The check.
    pub failure: CheckFailure,
}

/// Why no further machine changes yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Hold {
    /// The last change is too recent.
    Soaking,
    /// The checks of this node are awaited.
    Checking(String),
    /// A probe pod on this node is awaited.
    Probing(String),
    /// The check may still recover.
    Regressed(Regression),
}

impl fmt::Display for Hold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Hold::Soaking => f.write_str("watching the changed machines (rollout.soakSeconds)"),
            Hold::Checking(node) => write!(f, "waiting for the checks of {node}"),
            Hold::Probing(node) => write!(f, "starting a probe pod on {node}"),
            Hold::Regressed(r) => write!(f, "waiting for {}, where {}", r.node, r.failure),
        }
    }
}

/// What a goal waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wait {
    Staging {
        version: String,
        machines: Vec<StagingMachine>,
    },
    PausedWorkers {
        count: usize,
    },
    Workers {
        changing: Vec<String>,
        pending: usize,
    },
    SilentMaster {
        name: String,
    },
    AbsentMaster {
        name: String,
    },
    PausedMaster {
        name: String,
    },
    Quorum {
        name: String,
        down: Vec<String>,
    },
    DrainingMaster {
        name: String,
        pods: RemainingPods,
    },
    ChangingMaster {
        name: String,
    },
    Author {
        user: String,
    },
    Gate(Hold),
    VirtualIp(MissingVirtualIp),
}

impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Staging { version, machines } => {
                let all = machines
                    .iter()
                    .map(|StagingMachine { name, error }| match error {
                        Some(error) => format!("{name} ({error})"),
                        None => name.clone(),
                    });
                write!(f, "staging {version} on {}", some_of(all, ", "))
            }
            Self::PausedWorkers { count } => write!(f, "{count} workers wait"),
            Self::Workers { changing, pending } => write!(
                f,
                "changing {}; {pending} more workers wait",
                some_of(changing, ", ")
            ),
            Self::SilentMaster { name } => write!(
                f,
                "waiting for the master {name}, which makes no report: upgrade it by hand"
            ),
            Self::AbsentMaster { name } => write!(f, "waiting for the master {name}; {IF_LOST}"),
            Self::PausedMaster { name } => write!(f, "the master {name} is next"),
            Self::Quorum { name, down } => write!(
                f,
                "a restart of {name} would cost the quorum while {} is down; {IF_LOST}",
                some_of(down, ", ")
            ),
            Self::DrainingMaster { name, pods } => write!(f, "draining the master {name}: {pods}"),
            Self::ChangingMaster { name } => write!(f, "changing the master {name}"),
            Self::Author { user } => write!(
                f,
                "waiting for a request of {user}, to see that the change has not locked that user out"
            ),
            Self::Gate(hold) => hold.fmt(f),
            Self::VirtualIp(missing) => missing.fmt(f),
        }
    }
}

/// A machine that downloads a release, with the error of its last try.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StagingMachine {
    pub name: String,
    pub error: Option<String>,
}

/// The leader lacks this address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MissingVirtualIp(pub std::net::IpAddr);

impl fmt::Display for MissingVirtualIp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the leader does not have the virtual IP {}, which may be in use or on another link; its log says why",
            self.0
        )
    }
}

/// The pods that a drain has left on a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RemainingPods {
    Listed { names: String },
    EvictionFailed { error: String },
}

impl fmt::Display for RemainingPods {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Listed { names } => f.write_str(names),
            Self::EvictionFailed { error } => write!(f, "its pods ({error})"),
        }
    }
}

/// Why a machine cannot change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MachineFailure {
    Reported {
        message: String,
    },
    NotDrained {
        pods: RemainingPods,
        seconds: u32,
    },
    NotStaged {
        running: String,
        wanted: String,
        message: String,
    },
    SlowDownload,
    Overdue,
    Unconfirmed {
        seconds: u64,
    },
    Silent {
        seconds: u64,
    },
}

impl fmt::Display for MachineFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Reported { message } => f.write_str(message),
            Self::NotDrained { pods, seconds } => {
                write!(f, "{pods} did not leave within {seconds} s")
            }
            Self::NotStaged {
                running,
                wanted,
                message,
            } => write!(f, "it runs {running}, and cannot stage {wanted}: {message}"),
            Self::Overdue => write!(f, "its reports or checks keep changing"),
            Self::SlowDownload => write!(f, "it did not download the release in time"),
            Self::Unconfirmed { seconds } => {
                write!(f, "it has not confirmed the change within {seconds} s")
            }
            Self::Silent { seconds } => {
                write!(f, "it has not answered for {seconds} s since the change")
            }
        }
    }
}

/// Why a rollout is undone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RolloutFailure {
    Machine { name: String, why: MachineFailure },
    Regressed(Regression),
    LockedOut { user: String, seconds: u32 },
    VirtualIp(MissingVirtualIp),
}

impl fmt::Display for RolloutFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Machine { name, why } => write!(f, "{name}: {why}"),
            Self::Regressed(Regression { node, failure }) => write!(
                f,
                "{node}: {failure}. It passed before; if that is intended, add {} to spec.rollout.ignoredChecks",
                failure.check
            ),
            Self::LockedOut { user, seconds } => write!(
                f,
                "no request of {user} has arrived within {seconds} s, so the change may have locked that user out"
            ),
            Self::VirtualIp(missing) => missing.fmt(f),
        }
    }
}

impl RolloutFailure {
    /// The machine that is the cause.
    pub fn machine(&self) -> Option<&str> {
        match self {
            Self::Machine { name, .. } => Some(name),
            Self::Regressed(regression) => Some(&regression.node),
            Self::LockedOut { .. } | Self::VirtualIp(_) => None,
        }
    }
}
