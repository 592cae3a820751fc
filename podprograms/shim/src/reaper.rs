//! [`Reaper`]: waits for all children, including those that an OCI runtime leaves behind.

use std::collections::BTreeMap;
use std::process::Child;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::SystemTime;

use containerd_shim_protos::protobuf::MessageField;
use containerd_shim_protos::protobuf::well_known_types::timestamp::Timestamp;
use rustix::process::{WaitOptions, getpid, set_child_subreaper, wait};
use serde::{Deserialize, Serialize};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

use crate::error::{Context, Result};

/// How and when a process has ended.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Exit {
    /// As in a shell: 128 more than the number of a signal.
    pub(crate) status: u32,
    time: SystemTime,
}

impl Exit {
    pub(crate) fn now(status: i32) -> Exit {
        Exit {
            status: status.cast_unsigned(),
            time: SystemTime::now(),
        }
    }

    pub(crate) fn killed() -> Exit {
        Exit::now(128 + libc::SIGKILL)
    }

    pub(crate) fn timestamp(self) -> MessageField<Timestamp> {
        MessageField::some(self.time.into())
    }
}

/// A child. Until it has an exit, no other process can have its ID.
#[derive(Clone)]
pub(crate) struct Watched {
    pub(crate) pid: u32,
    exit: watch::Receiver<Option<Exit>>,
}

impl Watched {
    pub(crate) fn has_exited(&self) -> bool {
        self.exit.borrow().is_some()
    }

    pub(crate) async fn exit(mut self) -> Exit {
        let exit = self.exit.wait_for(Option::is_some).await;
        exit.ok().and_then(|e| *e).unwrap_or_else(Exit::killed)
    }
}

#[derive(Default)]
struct Children {
    watched: BTreeMap<u32, watch::Sender<Option<Exit>>>,
    /// The number of [`Launch`]es.
    launches: usize,
    /// The exits of unknown children during launches.
    early: BTreeMap<u32, Exit>,
}

#[derive(Clone, Default)]
pub(crate) struct Reaper(Arc<Mutex<Children>>);

/// The time in which a process can exit before its ID is known.
pub(crate) struct Launch<'a>(&'a Reaper);

impl Reaper {
    pub(crate) fn start() -> Result<Reaper> {
        set_child_subreaper(Some(getpid())).to("adopt orphans")?;
        let mut signals = signal(SignalKind::child()).to("handle SIGCHLD")?;
        let reaper = Reaper::default();
        let own = reaper.clone();
        tokio::spawn(async move {
            while signals.recv().await.is_some() {
                own.reap();
            }
        });
        Ok(reaper)
    }

    fn children(&self) -> MutexGuard<'_, Children> {
        self.0.lock().expect("a panic ends the process")
    }

    /// Collects the exits so far.
    pub(crate) fn reap(&self) {
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
            let signal = status.terminating_signal().map(|signal| 128 + signal);
            let exit = Exit::now(status.exit_status().or(signal).unwrap_or(255));
            let (pid, mut children) = (pid.as_raw_pid().cast_unsigned(), self.children());
            match children.watched.remove(&pid) {
                Some(watchers) => _ = watchers.send(Some(exit)),
                None if children.launches > 0 => _ = children.early.insert(pid, exit),
                None => {}
            }
        }
    }

    fn insert(&self, pid: u32, early: Option<Exit>) -> Watched {
        let (sender, exit) = watch::channel(early);
        if early.is_none() {
            self.children().watched.insert(pid, sender);
        }
        Watched { pid, exit }
    }

    /// Takes a child that was spawned since the last `await`.
    pub(crate) fn watch(&self, child: &Child) -> Watched {
        self.insert(child.id(), None)
    }

    pub(crate) fn launch(&self) -> Launch<'_> {
        self.children().launches += 1;
        Launch(self)
    }
}

impl Launch<'_> {
    pub(crate) fn watch(self, pid: u32) -> Watched {
        let early = self.0.children().early.remove(&pid);
        self.0.insert(pid, early)
    }
}

impl Drop for Launch<'_> {
    fn drop(&mut self) {
        let mut children = self.0.children();
        children.launches -= 1;
        if children.launches == 0 {
            children.early.clear();
        }
    }
}
