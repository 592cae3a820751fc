//! In-memory pipes that connect blocking readers and writers on threads with asynchronous tasks.

use std::io::{self, Read, Write};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use futures::{Stream, StreamExt};
use tokio::sync::mpsc;

/// The maximum number of queued chunks; at the limit the writer blocks.
const CHUNKS_MAX: usize = 4;
/// A chunk is sent when it reaches this size.
const CHUNK_BYTES: usize = 256 * 1024;

/// A pipe from a thread to a task. The writer has to call [`PipeWriter::finish`]: if it is dropped
/// first, the stream ends with an error, so that an incomplete snapshot is not mistaken for a
/// complete one.
pub fn pipe() -> (PipeWriter, ChunkStream) {
    let (sender, receiver) = mpsc::channel(CHUNKS_MAX);
    let finished = Arc::new(AtomicBool::new(false));
    let writer = PipeWriter {
        sender,
        chunk: BytesMut::new(),
        finished: finished.clone(),
    };
    let chunks = ChunkStream {
        receiver,
        finished: Some(finished),
    };
    (writer, chunks)
}

/// The reading end of a pipe to a task.
#[derive(Debug)]
pub struct ChunkStream {
    receiver: mpsc::Receiver<Bytes>,
    /// Whether the writer has finished. `None` once the end was reported.
    finished: Option<Arc<AtomicBool>>,
}

impl Stream for ChunkStream {
    type Item = io::Result<Bytes>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        Poll::Ready(match ready!(self.receiver.poll_recv(cx)) {
            Some(chunk) => Some(Ok(chunk)),
            None => match self.finished.take() {
                Some(finished) if !finished.load(Ordering::Acquire) => {
                    Some(Err(io::Error::other("the snapshot ended early")))
                }
                _ => None,
            },
        })
    }
}

/// The writing end of a pipe to a task. It blocks.
#[derive(Debug)]
pub struct PipeWriter {
    sender: mpsc::Sender<Bytes>,
    chunk: BytesMut,
    finished: Arc<AtomicBool>,
}

impl PipeWriter {
    /// Sends the last bytes, and ends the stream.
    ///
    /// # Errors
    /// The reading end is closed.
    pub fn finish(mut self) -> io::Result<()> {
        self.flush()?;
        self.finished.store(true, Ordering::Release);
        Ok(())
    }

    fn send(&mut self) -> io::Result<()> {
        if self.chunk.is_empty() {
            return Ok(());
        }
        self.sender
            .blocking_send(self.chunk.split().freeze())
            .map_err(|_| io::Error::new(io::ErrorKind::BrokenPipe, "the reading end is closed"))
    }
}

impl Write for PipeWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.chunk.extend_from_slice(bytes);
        if self.chunk.len() >= CHUNK_BYTES {
            self.send()?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.send()
    }
}

/// A pipe from a stream to a thread. Returns the reading end, and a future that has to be polled to
/// completion.
pub fn blocking_reader<S>(mut chunks: S) -> (PipeReader, impl Future<Output = ()> + Send)
where
    S: Stream<Item = io::Result<Bytes>> + Send + Unpin,
{
    let (sender, receiver) = mpsc::channel(CHUNKS_MAX);
    let feed = async move {
        while let Some(chunk) = chunks.next().await {
            if sender.send(chunk).await.is_err() {
                break;
            }
        }
    };
    let reader = PipeReader {
        receiver,
        chunk: Bytes::new(),
    };
    (reader, feed)
}

/// The reading end of a pipe from a stream. It blocks.
#[derive(Debug)]
pub struct PipeReader {
    receiver: mpsc::Receiver<io::Result<Bytes>>,
    chunk: Bytes,
}

impl Read for PipeReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            match self.receiver.blocking_recv() {
                Some(chunk) => self.chunk = chunk?,
                None => return Ok(0),
            }
        }
        let read = self.chunk.len().min(buffer.len());
        buffer[..read].copy_from_slice(&self.chunk.split_to(read));
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_pipe_reports_a_writer_that_did_not_finish() {
        let data = vec![7u8; 3 * CHUNK_BYTES + 5];
        for finished in [true, false] {
            let (mut writer, mut chunks) = pipe();
            let whole = data.clone();
            let writing = tokio::task::spawn_blocking(move || {
                writer.write_all(&whole).expect("the pipe is read");
                if finished {
                    writer.finish().expect("the pipe is read");
                }
            });
            let mut got = Vec::new();
            let mut failed = false;
            while let Some(chunk) = chunks.next().await {
                match chunk {
                    Ok(chunk) => got.extend_from_slice(&chunk),
                    Err(_) => failed = true,
                }
            }
            writing.await.expect("written");
            assert_eq!(failed, !finished);
            assert!(!finished || got == data);
        }
    }

    #[tokio::test]
    async fn a_stream_is_read_on_a_thread() {
        let chunks = [
            Ok(Bytes::from_static(b"ab")),
            Ok(Bytes::new()),
            Ok(Bytes::from_static(b"c")),
        ];
        let (mut reader, feed) = blocking_reader(futures::stream::iter(chunks));
        let reading = tokio::task::spawn_blocking(move || {
            let mut text = String::new();
            reader.read_to_string(&mut text).map(|_| text)
        });
        feed.await;
        assert_eq!(reading.await.expect("read").expect("whole"), "abc");
    }
}
