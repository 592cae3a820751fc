//! The requests of the leader to a node, and their replies. Each is a line of JSON, which the
//! content of a file may follow. No I/O.

#![allow(missing_docs, reason = "the variants describe their fields")]

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use jiff::Timestamp;
use kontiki_restic::{CopySummary, FILE_BYTES_MAX, FileKind, FileName, Id, MasterKey};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The path at the kubelet, to which requests are posted.
pub const PATH: &str = "/volume-jobs/v1";
/// The size of the largest request or reply.
pub const MESSAGE_BYTES_MAX: usize = FILE_BYTES_MAX + (1 << 20);

/// The namespace and the name of a claim.
pub type ClaimName = (String, String);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Request {
    /// Starts a job under a number, and cancels others that would use the same files.
    Start { number: u64, job: Job },
    /// Answers the last [`Reply::Call`] of this connection, and waits a moment for the next. A job
    /// is cancelled when these requests end.
    Exchange {
        number: u64,
        answer: Option<(u64, StorageAnswer)>,
    },
    /// Uses files that the node stores for another.
    Storage {
        area: Area,
        operation: StorageOperation,
    },
    /// Asks for [`Reply::Done`], to measure a round trip.
    Ping,
    /// Asks for [`Reply::Inspected`].
    Inspect { volume: String },
    /// Asks for [`Reply::Repositories`].
    ListRepositories,
    /// Removes the backups of a volume.
    RemoveRepository { repository: String },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Reply {
    /// To an exchange, it says that the node does not know the job.
    Done,
    Failed(String),
    /// The job needs an operation on the repository of its `volume`th volume.
    Call {
        call: u64,
        volume: usize,
        operation: StorageOperation,
        progress: (u64, u64),
    },
    /// The bytes that are done, and all bytes of the present step.
    Running((u64, u64)),
    Finished(Outcome),
    Storage(StorageAnswer),
    Inspected(Inspection),
    Repositories(Vec<String>),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Inspection {
    pub has_data: bool,
    pub is_mounted: bool,
    /// What copies may take of the disk of the volumes.
    pub free_bytes: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Area {
    /// The next difference for the second copy of a volume.
    Incoming { volume: String },
    /// A repository. All of them together get a share of the disk.
    Backups {
        repository: String,
        disk_percent: u32,
    },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum StorageOperation {
    List(FileKind),
    Read(FileName, Option<Range<u64>>),
    Write(FileName),
    Remove(FileName),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum StorageAnswer {
    Done,
    Files(Vec<(Id, u64)>),
    NotFound,
    /// The machine with the files does not answer.
    Unreachable(String),
    Failed(String),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Job {
    /// Copies volumes of this node, all at the same moment. Ends with [`Outcome::Sent`].
    Send {
        volumes: Vec<SentVolume>,
        moment: Moment,
    },
    /// Completes the second copies of volumes, and makes room for their next differences. Ends with
    /// [`Outcome::Copies`].
    Prepare { volumes: Vec<String> },
    /// Applies and verifies the differences that have arrived.
    Receive {
        differences: Vec<Difference>,
        is_urgent: bool,
    },
    /// Fills and verifies a new directory from a backup.
    Restore {
        volume: String,
        key: MasterKey,
        tree: Id,
        block_bytes: u64,
    },
    /// Makes a copy the directory of its held volume.
    Install {
        volume: String,
        claim: ClaimName,
        tree: Id,
        is_restored: bool,
    },
    /// Retires the copies of a volume that are no longer needed.
    Clean {
        volume: String,
        keeps_standby: bool,
        retires_directory: bool,
    },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SentVolume {
    pub volume: String,
    pub claim: ClaimName,
    pub key: MasterKey,
    /// The tree that the receiver has.
    pub base: Option<Id>,
}

/// What a copy shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Moment {
    /// One moment, between the pods' hooks. The copy is complete; all others are differences.
    Backup,
    /// One moment, as after a power cut.
    Frozen,
    /// Each file as it was when it was read.
    Any,
    /// The held volume, after its last pod.
    Stopped,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Difference {
    pub volume: String,
    pub key: MasterKey,
    pub summary: CopySummary,
    /// `None` if it shows no single moment.
    pub time: Option<Timestamp>,
}

/// A complete second copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecondCopy {
    pub tree: Id,
    /// `None` if it shows no single moment.
    pub time: Option<Timestamp>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Outcome {
    Done,
    /// With the time since their moment. Only the leader's clock dates copies.
    Sent(Vec<CopySummary>, Duration),
    Copies(Vec<Option<SecondCopy>>),
}

/// The bytes of a request or a reply.
///
/// # Panics
/// The message has a map whose keys are no strings.
pub fn encode(message: &impl Serialize, content: &[u8]) -> Bytes {
    let line = serde_json::to_vec(message).expect("the keys are strings");
    [&line, &b"\n"[..], content].concat().into()
}

/// A message, and the content that follows it.
///
/// # Errors
/// It is of another release, or damaged.
pub fn decode<T: DeserializeOwned>(bytes: &Bytes) -> serde_json::Result<(T, Bytes)> {
    let line = bytes
        .split(|byte| *byte == b'\n')
        .next()
        .unwrap_or_default();
    let content = bytes.slice(bytes.len().min(line.len() + 1)..);
    Ok((serde_json::from_slice(line)?, content))
}
