//! Opens and reads FIFOs and other files without blocking.

use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::net::unix::pipe::{OpenOptions, Receiver, Sender};
use tokio::time::{Instant, sleep};

const READER_TIMEOUT: Duration = Duration::from_secs(30);
const READER_POLL_INTERVAL: Duration = Duration::from_millis(1);
const READER_POLL_INTERVAL_MAX: Duration = Duration::from_millis(100);
/// The capacity of a pipe. A stream has a buffer only while it has data.
const CHUNK_BYTES: usize = 64 << 10;

/// A FIFO to containerd.
pub(crate) struct Output {
    pub(crate) sender: Sender,
    /// While containerd restarts, writes wait instead of failing.
    reader: OwnedFd,
}

impl Output {
    /// Closes the FIFO once containerd has read all of it.
    pub(crate) async fn close(self) {
        let mut delay = READER_POLL_INTERVAL;
        while rustix::io::ioctl_fionread(&self.reader).is_ok_and(|bytes| bytes > 0) {
            sleep(delay).await;
            delay = READER_POLL_INTERVAL_MAX.min(2 * delay);
        }
    }
}

pub(crate) async fn open_output(path: &str) -> io::Result<Output> {
    // containerd opens its end in the background, and would miss a short process.
    let deadline = Instant::now() + READER_TIMEOUT;
    let sender = loop {
        match OpenOptions::new().open_sender(path) {
            Err(e) if e.raw_os_error() == Some(libc::ENXIO) && Instant::now() < deadline => {
                sleep(READER_POLL_INTERVAL).await;
            }
            result => break result?,
        }
    };
    let reader = OpenOptions::new().open_receiver(path)?;
    let reader = reader.into_nonblocking_fd()?;
    Ok(Output { sender, reader })
}

/// Also returns a writer, without which the input would end.
pub(crate) fn open_input(path: &str) -> io::Result<(Receiver, OwnedFd)> {
    let receiver = OpenOptions::new().open_receiver(path)?;
    let writer = OpenOptions::new().open_sender(path)?;
    Ok((receiver, writer.into_nonblocking_fd()?))
}

/// Waits for data, which is empty at the end.
pub(crate) async fn read_chunk(from: &Receiver) -> io::Result<Vec<u8>> {
    loop {
        from.readable().await?;
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        match from.try_read_buf(&mut chunk) {
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => {}
            result => return result.map(|_| chunk),
        }
    }
}

#[allow(unsafe_code, reason = "tokio cannot know that the file is owned")]
pub(crate) fn register(file: OwnedFd, interest: Interest) -> io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: an `OwnedFd` stays open, and stays the same.
    Ok(unsafe { AsyncFd::register_with_interest(file, interest) }?)
}
