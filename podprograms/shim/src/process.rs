//! [`Process`]: the state of the first or a further process of a container.

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use containerd_shim_protos::api::Status;
use rustix::process::{Pid, Signal, kill_process};
use tokio::sync::watch;

use crate::error::{Context, Error, Result, log_failure};
use crate::reaper::{Exit, Watched};
use crate::stdio::{Fifos, Streams};

const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
struct State {
    status: Status,
    child: Option<Watched>,
    streams: Streams,
    /// containerd may ask for these before the start.
    is_input_closed: bool,
    size: Option<(u32, u32)>,
    signal: Option<u32>,
}

pub(crate) struct Process {
    pub(crate) fifos: Fifos,
    state: Mutex<State>,
    /// What containerd is told, which can be later than the exit.
    exit: watch::Sender<Option<Exit>>,
}

impl Process {
    pub(crate) fn new(fifos: Fifos) -> Process {
        let state = State {
            status: Status::CREATED,
            ..State::default()
        };
        Process {
            fifos,
            state: state.into(),
            exit: watch::Sender::new(None),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("a panic ends the process")
    }

    /// It is 0 before the process exists.
    pub(crate) fn pid(&self) -> u32 {
        self.state().child.as_ref().map_or(0, |child| child.pid)
    }

    pub(crate) fn is_alive(&self) -> bool {
        self.state().child.as_ref().is_some_and(|c| !c.has_exited())
    }

    pub(crate) fn status(&self) -> Status {
        self.exit().map_or(self.state().status, |_| Status::STOPPED)
    }

    pub(crate) fn set_status(&self, status: Status) {
        self.state().status = status;
    }

    pub(crate) fn require(&self, allowed: &[Status]) -> Result<()> {
        Err(Error::State(match self.status() {
            status if allowed.contains(&status) => return Ok(()),
            Status::CREATED => "not started",
            Status::STOPPED => "stopped",
            Status::PAUSED => "paused",
            _ => "running",
        }))
    }

    pub(crate) fn attach(&self, child: Watched, mut streams: Streams) {
        let mut state = self.state();
        streams.input_writer.take_if(|_| state.is_input_closed);
        (state.child, state.streams) = (Some(child), streams);
        let (size, signal) = (state.size, state.signal);
        drop(state);
        log_failure(size.map_or(Ok(()), |(columns, rows)| self.resize(columns, rows)));
        let _exited = signal.map(|number| self.signal(number));
    }

    pub(crate) fn exit(&self) -> Option<Exit> {
        *self.exit.borrow()
    }

    pub(crate) fn set_exit(&self, exit: Exit) {
        self.exit.send_replace(Some(exit));
    }

    pub(crate) async fn wait(&self) -> Exit {
        let mut receiver = self.exit.subscribe();
        let exit = receiver.wait_for(Option::is_some).await;
        exit.ok().and_then(|e| *e).expect("the sender is in self")
    }

    /// Signals the process itself, without its OCI runtime. One that is being started gets the
    /// signal afterwards.
    pub(crate) fn signal(&self, number: u32) -> Result<()> {
        let signal = Signal::from_named_raw(number.cast_signed());
        let signal = signal.ok_or(Error::Unsupported("this signal for this process"))?;
        let Some(pid) = Pid::from_raw(self.pid().cast_signed()) else {
            if self.exit().is_some() {
                return Err(Error::Exited);
            }
            self.require(&[Status::RUNNING])?;
            self.state().signal = Some(number);
            return Ok(());
        };
        match self.is_alive() {
            true => kill_process(pid, signal).to("send the signal"),
            false => Err(Error::Exited),
        }
    }

    pub(crate) fn close_input(&self) {
        let mut state = self.state();
        (state.is_input_closed, state.streams.input_writer) = (true, None);
    }

    pub(crate) fn resize(&self, columns: u32, rows: u32) -> Result<()> {
        let mut state = self.state();
        state.size = Some((columns, rows));
        let terminal = state.streams.terminal.upgrade();
        terminal.map_or(Ok(()), |terminal| terminal.resize(columns, rows))
    }

    /// Waits until containerd has all output, and returns whether it has. A process that was left
    /// in the background can keep it open, and a client may not read.
    pub(crate) async fn flush(&self, limit: Duration) -> bool {
        let output = self.state().streams.output.clone();
        tokio::time::timeout(limit, output.closed()).await.is_ok()
    }

    pub(crate) async fn close_streams(&self) {
        self.flush(CLOSE_TIMEOUT).await;
        self.state().streams = Streams::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reaper::Reaper;

    #[tokio::test]
    async fn a_signal_during_the_start_arrives_after_it() {
        let (reaper, process) = (
            Reaper::start().expect("started"),
            Process::new(Fifos::default()),
        );
        assert!(matches!(process.signal(9), Err(Error::State(_))));
        process.set_status(Status::RUNNING);
        process.signal(9).expect("accepted");
        let child = std::process::Command::new("sleep").arg("5").spawn();
        let child = child.map(|child| reaper.watch(&child)).expect("spawned");
        process.attach(child.clone(), Streams::default());
        assert_eq!(child.exit().await.status, 137);
        assert!(matches!(process.signal(9), Err(Error::Exited)));
    }
}
