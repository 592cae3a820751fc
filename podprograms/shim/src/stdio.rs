//! Connects a process to containerd's FIFOs.
//!
//! A process gets pipes and not the FIFOs: it may open `/dev/stdin` again, which would block on a
//! FIFO, and SELinux would keep it from a file of the host.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::{Arc, LazyLock, Weak};

use rustix::fs::{FileType, Gid, Mode, OFlags, Uid, fchmod, fchown, makedev, mknodat, openat};
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};
use rustix::pipe::{PipeFlags, pipe_with};
use tokio::io::AsyncWriteExt;
use tokio::net::unix::pipe::{Receiver, Sender};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::bundle::Bundle;
use crate::error::{Context, Error, Result, log_failure};
use crate::fd::{Output, open_input, open_output, read_chunk};
use crate::reaper::Watched;
use crate::terminal::{Terminal, TerminalSocket};

/// The FIFOs of a process. The path of one that it lacks is empty.
#[derive(Clone, Default)]
pub(crate) struct Fifos {
    pub(crate) stdin: String,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
    pub(crate) is_terminal: bool,
}

/// What the OCI runtime gets.
pub(crate) enum ChildEnds {
    Pipes([Stdio; 3]),
    /// The socket to which it sends the terminal that it creates.
    Terminal(PathBuf),
}

/// The shim's ends before the process exists.
pub(crate) struct Prepared {
    input: Option<Receiver>,
    outputs: Vec<Output>,
    streams: Streams,
    kind: Kind,
}

enum Kind {
    /// That of the input, and one for each output.
    Pipes(Option<Sender>, Vec<Receiver>),
    Terminal(TerminalSocket),
}

/// The running copies of a process. They end when this is dropped.
#[derive(Default)]
pub(crate) struct Streams {
    /// Keeps the input open until containerd closes it on purpose.
    pub(crate) input_writer: Option<OwnedFd>,
    /// containerd drops the output of a terminal when a write to its input fails.
    input_reader: Option<OwnedFd>,
    pub(crate) terminal: Weak<Terminal>,
    /// Is closed when containerd has all output.
    pub(crate) output: watch::Sender<()>,
    copies: JoinSet<()>,
}

impl Streams {
    fn spawn_output(&mut self, copy: impl Future<Output = io::Result<()>> + Send + 'static) {
        let unfinished = self.output.subscribe();
        self.copies.spawn(async move {
            log_failure(copy.await.to("copy output"));
            drop(unfinished);
        });
    }
}

fn pipe((uid, gid): (u32, u32)) -> io::Result<(OwnedFd, OwnedFd)> {
    let (reader, writer) = pipe_with(PipeFlags::CLOEXEC)?;
    fchown(&reader, Some(Uid::from_raw(uid)), Some(Gid::from_raw(gid)))?;
    Ok((reader, writer))
}

async fn copy(from: &Receiver, to: &mut Sender) -> io::Result<()> {
    loop {
        match read_chunk(from).await? {
            chunk if chunk.is_empty() => return Ok(()),
            chunk => to.write_all(&chunk).await?,
        }
    }
}

fn create_null() -> io::Result<OwnedFd> {
    let tmpfs = fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(&tmpfs)?;
    let root = fsmount(
        &tmpfs,
        FsMountFlags::FSMOUNT_CLOEXEC,
        MountAttrFlags::empty(),
    )?;
    mknodat(
        &root,
        "null",
        FileType::CharacterDevice,
        Mode::RUSR,
        makedev(1, 3),
    )?;
    let null = openat(&root, "null", OFlags::RDWR | OFlags::CLOEXEC, Mode::empty())?;
    fchmod(&null, Mode::from_raw_mode(0o666))?;
    Ok(null)
}

/// A null device of the pod's own. crun gives the streams of a process to its user, and so would
/// give away the node's `/dev/null`. In a user namespace neither is possible.
fn null() -> Stdio {
    static NULL: LazyLock<io::Result<OwnedFd>> = LazyLock::new(create_null);
    let own = NULL.as_ref().ok().and_then(|null| null.try_clone().ok());
    own.map_or_else(Stdio::null, Stdio::from)
}

impl Fifos {
    /// `owner` is the root of the container's user namespace.
    pub(crate) async fn prepare(
        &self,
        bundle: &Bundle,
        owner: (u32, u32),
    ) -> Result<(Prepared, ChildEnds)> {
        if self.stdout.contains("://") {
            return Err(Error::Unsupported("output to a URI"));
        }
        let (mut input, mut outputs, mut streams) = (None, Vec::new(), Streams::default());
        if !self.stdin.is_empty() {
            let (receiver, writer) = open_input(&self.stdin).to("open the input")?;
            (input, streams.input_writer) = (Some(receiver), Some(writer));
        }
        let stderr = if self.is_terminal { "" } else { &self.stderr };
        for path in [&self.stdout, stderr].into_iter().filter(|p| !p.is_empty()) {
            outputs.push(open_output(path).await.to("open the output")?);
        }
        let (kind, ends) = if self.is_terminal {
            let socket = TerminalSocket::new(bundle)?;
            let ends = ChildEnds::Terminal(socket.path.clone());
            (Kind::Terminal(socket), ends)
        } else {
            self.pipes(owner).to("create pipes")?
        };
        let prepared = Prepared {
            input,
            outputs,
            streams,
            kind,
        };
        Ok((prepared, ends))
    }

    fn pipes(&self, owner: (u32, u32)) -> io::Result<(Kind, ChildEnds)> {
        let mut ends = [(); 3].map(|()| null());
        let (mut input, mut outputs) = (None, Vec::new());
        if !self.stdin.is_empty() {
            let (reader, writer) = pipe(owner)?;
            (ends[0], input) = (reader.into(), Some(Sender::from_owned_fd(writer)?));
        }
        for (path, end) in [&self.stdout, &self.stderr].iter().zip(&mut ends[1..]) {
            if !path.is_empty() {
                let (reader, writer) = pipe(owner)?;
                outputs.push(Receiver::from_owned_fd(reader)?);
                *end = writer.into();
            }
        }
        Ok((Kind::Pipes(input, outputs), ChildEnds::Pipes(ends)))
    }
}

impl Prepared {
    /// Starts to copy.
    pub(crate) fn connect(mut self, process: &Watched) -> Result<Streams> {
        let mut streams = self.streams;
        match self.kind {
            Kind::Terminal(socket) => {
                let terminal = Arc::new(socket.receive().to("receive the terminal")?);
                streams.terminal = Arc::downgrade(&terminal);
                let reader = self.input.as_ref().map(|r| r.as_fd().try_clone_to_owned());
                streams.input_reader = reader.transpose().to("keep the input open")?;
                let (input, mut output, process) =
                    (self.input, self.outputs.pop(), process.clone());
                streams.spawn_output(async move {
                    terminal.copy(input, output.as_mut(), process).await?;
                    drop(terminal);
                    if let Some(output) = output {
                        output.close().await;
                    }
                    Ok(())
                });
            }
            Kind::Pipes(input, outputs) => {
                if let Some((from, mut to)) = self.input.zip(input) {
                    // The process need not read all of it.
                    (streams.copies).spawn(async move { _ = copy(&from, &mut to).await });
                }
                for (from, mut to) in outputs.into_iter().zip(self.outputs) {
                    streams.spawn_output(async move {
                        copy(&from, &mut to.sender).await?;
                        to.close().await;
                        Ok(())
                    });
                }
            }
        }
        Ok(streams)
    }
}
