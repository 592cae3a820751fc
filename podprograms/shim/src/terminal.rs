//! [`Terminal`]: the master of a process's pseudoterminal.

use std::fs::File;
use std::io::{self, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use rustix::termios::{Winsize, tcsetwinsize};
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncWriteExt, Interest};
use tokio::net::unix::pipe::Receiver;
use tokio::time::sleep;

use crate::bundle::Bundle;
use crate::error::{Context, Result};
use crate::fd::{Output, read_chunk, register};
use crate::reaper::Watched;
use crate::sockets;

const RECEIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// A terminal that all processes have closed is always ready, but one may open it again.
const CLOSED_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The buffer of a terminal.
const CHUNK_BYTES: usize = 4096;

/// Where an OCI runtime sends a terminal.
pub(crate) struct TerminalSocket {
    pub(crate) path: PathBuf,
    listener: UnixListener,
    /// The path leads through it.
    _bundle: File,
}

pub(crate) struct Terminal(AsyncFd<OwnedFd>);

impl TerminalSocket {
    /// The socket is in the bundle, so it goes with that if the shim is killed.
    pub(crate) fn new(bundle: &Bundle) -> Result<TerminalSocket> {
        let _bundle = File::open(&bundle.0).to("open the bundle")?;
        let short = format!("/proc/{}/fd/{}", std::process::id(), _bundle.as_raw_fd());
        let path = sockets::new_path_in(short.as_ref())?;
        let listener = sockets::listen(&path)?;
        Ok(TerminalSocket {
            path,
            listener,
            _bundle,
        })
    }

    /// The runtime has sent it before its exit.
    pub(crate) fn receive(&self) -> io::Result<Terminal> {
        let (stream, _) = self.listener.accept()?;
        stream.set_read_timeout(Some(RECEIVE_TIMEOUT))?;
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let (mut control, mut name) = (RecvAncillaryBuffer::new(&mut space), [0; 256]);
        let name = &mut [IoSliceMut::new(&mut name)];
        recvmsg(stream, name, &mut control, RecvFlags::CMSG_CLOEXEC)?;
        let master = control.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut files) => files.next(),
            _ => None,
        });
        let master = master.ok_or(io::ErrorKind::UnexpectedEof)?;
        rustix::io::ioctl_fionbio(&master, true)?;
        Ok(Terminal(register(
            master,
            Interest::READABLE | Interest::WRITABLE,
        )?))
    }
}

impl Drop for TerminalSocket {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.path);
    }
}

impl Terminal {
    pub(crate) fn resize(&self, columns: u32, rows: u32) -> Result<()> {
        let [ws_col, ws_row] = [columns, rows].map(|n| n.try_into().unwrap_or(u16::MAX));
        let size = Winsize {
            ws_row,
            ws_col,
            ws_xpixel: 0,
            ws_ypixel: 0,
        };
        tcsetwinsize(&self.0, size).to("resize the terminal")
    }

    /// Copies until the process exits or the input ends. Dropping the terminal then hangs it up.
    pub(crate) async fn copy(
        &self,
        input: Option<Receiver>,
        mut output: Option<&mut Output>,
        process: Watched,
    ) -> io::Result<()> {
        let mut end = std::pin::pin!(async {
            tokio::select! {
                _ = process.exit() => {}
                Some(Ok(())) = async { Some(self.copy_input(&input?).await) } => {}
            }
        });
        let mut has_ended = false;
        while !has_ended {
            has_ended = tokio::select! {
                biased;
                () = &mut end => true,
                ready = self.until_readable() => ready.map(|()| false)?,
            };
            let mut chunk = vec![0; CHUNK_BYTES];
            // The input goes on in between, so that Ctrl-C stops a flood.
            while let Some(count) = self.read(&mut chunk)? {
                let write = async {
                    match &mut output {
                        Some(output) => output.sender.write_all(&chunk[..count]).await,
                        None => {
                            tokio::task::yield_now().await;
                            Ok(())
                        }
                    }
                };
                let mut write = std::pin::pin!(write);
                loop {
                    tokio::select! {
                        biased;
                        () = &mut end, if !has_ended => has_ended = true,
                        written = &mut write => break written?,
                    }
                }
            }
        }
        Ok(())
    }

    async fn until_readable(&self) -> io::Result<()> {
        let mut guard = self.0.readable().await?;
        if guard.ready().is_read_closed() {
            sleep(CLOSED_POLL_INTERVAL).await;
        }
        guard.clear_ready();
        Ok(())
    }

    /// Returns nothing if there is no output now.
    fn read(&self, chunk: &mut [u8]) -> io::Result<Option<usize>> {
        match rustix::io::read(&self.0, chunk) {
            Ok(0) | Err(Errno::AGAIN | Errno::IO) => Ok(None),
            count => Ok(Some(count?)),
        }
    }

    async fn copy_input(&self, input: &Receiver) -> io::Result<()> {
        loop {
            let chunk = read_chunk(input).await?;
            if chunk.is_empty() {
                return Ok(());
            }
            let mut rest = &chunk[..];
            while !rest.is_empty() {
                let write = |master: &OwnedFd| Ok(rustix::io::write(master, rest)?);
                rest = &rest[self.0.async_io(Interest::WRITABLE, write).await?..];
            }
        }
    }
}
