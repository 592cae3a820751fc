//! Reads a log file to its end, and follows it while it is written and rotated.

use std::collections::VecDeque;
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use rustix::fs::inotify::WatchFlags;
use tokio::fs::File;
use tokio::io::{AsyncReadExt, Take};
use tokio::time::Instant;

use super::files::LogFiles;
use super::format::{Formatter, LogOptions};
use super::tail;
use crate::dir_watcher::DirWatcher;

/// The size of the first read. Each read that fills its block doubles the size, so only readers of
/// long logs hold a large block.
const BLOCK_BYTES_INITIAL: usize = 32 << 10;
/// The maximum size of one read. Each read costs a switch to another thread and back.
const BLOCK_BYTES_MAX: usize = 512 << 10;
/// How often the reader checks at the end of the file whether the container still runs.
const RUNNING_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The polling interval where inotify is not available.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the runtime can still write to the file after its rotation or the container's exit.
const LAST_WRITE_DELAY: Duration = Duration::from_millis(100);

/// Checks whether the container still runs.
pub type IsContainerRunning = Box<dyn Fn() -> BoxFuture<'static, bool> + Send + Sync>;

/// Reads the log of one container. It reads on demand, so a slow client costs one block.
pub struct ContainerLogReader {
    path: PathBuf,
    file: Take<File>,
    later_files: VecDeque<Take<File>>,
    formatter: Formatter,
    follow: Option<FollowState>,
    block: Vec<u8>,
    ended: bool,
}

struct FollowState {
    is_running: IsContainerRunning,
    changes: DirWatcher,
    running_checked_at: Instant,
    container_exited: bool,
}

impl ContainerLogReader {
    /// Opens a log.
    ///
    /// # Errors
    /// The file does not exist or cannot be read.
    pub async fn open(
        path: &Path,
        options: LogOptions,
        is_running: IsContainerRunning,
    ) -> io::Result<ContainerLogReader> {
        // The watch starts before the file is opened, so that no later change is missed.
        let follow = options.follow.then(|| FollowState {
            is_running,
            changes: watch(path),
            running_checked_at: Instant::now(),
            container_exited: false,
        });
        let (owned_path, tail_lines) = (path.to_owned(), options.tail_lines);
        let opened = tokio::task::spawn_blocking(move || {
            let mut files = LogFiles::open(&owned_path)?;
            let end = files.length();
            let start = tail_lines.map_or(Ok(0), |n| tail::start_offset(&mut files, end, n))?;
            files.split_from(start)
        });
        let files = opened.await.map_err(io::Error::other)??.into_iter();
        // Later lines would exceed `tail_lines`, or never let the log of a fast writer end.
        let files = files.map(|(file, bytes)| File::from_std(file).take(bytes));
        let mut later_files = VecDeque::from_iter(files);
        if let Some(newest) = later_files.back_mut().filter(|_| options.follow) {
            newest.set_limit(u64::MAX);
        }
        let file = later_files.pop_front().ok_or(io::ErrorKind::NotFound)?;
        let formatter = Formatter::new(options);
        Ok(ContainerLogReader {
            path: path.to_owned(),
            file,
            later_files,
            formatter,
            follow,
            block: vec![0; BLOCK_BYTES_INITIAL],
            ended: false,
        })
    }

    /// The next bytes; `None` at the end.
    ///
    /// # Errors
    /// The file cannot be read.
    pub async fn next(&mut self) -> io::Result<Option<Bytes>> {
        let mut out = Vec::new();
        while !self.ended && out.is_empty() {
            if self.formatter.has_reached_byte_limit() {
                self.ended = true;
                break;
            }
            let n = self.file.read(&mut self.block).await?;
            if n > 0 {
                self.formatter.feed(&self.block[..n], &mut out);
                if n == self.block.len() {
                    self.block.resize((2 * n).min(BLOCK_BYTES_MAX), 0);
                }
                continue;
            }
            if let Some(file) = self.later_files.pop_front() {
                self.formatter.finish(&mut out);
                self.file = file;
                continue;
            }
            let Some(follow) = &mut self.follow else {
                self.formatter.finish(&mut out);
                self.ended = true;
                break;
            };
            if let Some(file) = open_if_rotated(self.file.get_ref(), &self.path).await? {
                // The open file is read to its end first.
                self.later_files.push_back(file.take(u64::MAX));
                tokio::time::sleep(LAST_WRITE_DELAY).await;
            } else if follow.container_exited {
                self.formatter.finish(&mut out);
                self.ended = true;
            } else if follow.running_checked_at.elapsed() >= RUNNING_CHECK_INTERVAL {
                follow.container_exited = !(follow.is_running)().await;
                follow.running_checked_at = Instant::now();
                if follow.container_exited {
                    tokio::time::sleep(LAST_WRITE_DELAY).await;
                }
            } else {
                let check_at = follow.running_checked_at + RUNNING_CHECK_INTERVAL;
                drop(tokio::time::timeout_at(check_at, follow.changes.next()).await);
            }
        }
        Ok((!out.is_empty()).then(|| Bytes::from(out)))
    }
}

fn is_same_file(a: &Metadata, b: &Metadata) -> bool {
    (a.dev(), a.ino()) == (b.dev(), b.ino())
}

/// Opens the file at the path if it differs from the open file, which means that the log was
/// rotated.
async fn open_if_rotated(open: &File, path: &Path) -> io::Result<Option<File>> {
    match tokio::fs::metadata(path).await {
        Ok(m) if !is_same_file(&m, &open.metadata().await?) => match File::open(path).await {
            Ok(f) => Ok(Some(f)),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(e),
        },
        // The file is missing during a rotation, until the runtime creates the new file.
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
        _ => Ok(None),
    }
}

/// Watches the directory in which the runtime writes and rotates a log.
fn watch(path: &Path) -> DirWatcher {
    let flags = WatchFlags::MODIFY | WatchFlags::CREATE | WatchFlags::MOVED_TO;
    DirWatcher::watch(
        path.parent().unwrap_or(Path::new("/")),
        flags,
        POLL_INTERVAL,
    )
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::Write;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    const LIMIT: Duration = Duration::from_secs(20);

    fn line(text: &str) -> String {
        format!("2026-11-20T10:00:00Z stdout F {text}\n")
    }

    fn append(path: &Path, text: &str) {
        let mut f = fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(path)
            .expect("opened");
        f.write_all(line(text).as_bytes()).expect("written");
    }

    async fn open(path: &Path, options: LogOptions, runs: &Arc<AtomicBool>) -> ContainerLogReader {
        let runs = runs.clone();
        let is_running: IsContainerRunning = Box::new(move || {
            let runs = runs.load(Ordering::SeqCst);
            Box::pin(async move { runs })
        });
        ContainerLogReader::open(path, options, is_running)
            .await
            .expect("opened")
    }

    async fn next(r: &mut ContainerLogReader) -> Option<String> {
        let read = tokio::time::timeout(LIMIT, r.next())
            .await
            .expect("in time")
            .expect("read");
        read.map(|b| String::from_utf8(b.to_vec()).expect("UTF-8"))
    }

    #[tokio::test]
    async fn a_tail_has_no_lines_that_are_written_while_it_is_read() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("0.log");
        append(&path, "a");
        append(&path, "b");
        let options = LogOptions {
            tail_lines: Some(1),
            ..LogOptions::default()
        };
        let mut reader = open(&path, options, &Arc::new(AtomicBool::new(true))).await;
        append(&path, "c");
        assert_eq!(next(&mut reader).await.as_deref(), Some("b\n"));
        assert_eq!(next(&mut reader).await, None);
    }

    #[tokio::test]
    async fn without_follow_the_log_ends_with_the_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("0.log");
        for text in ["one", "two", "three"] {
            append(&path, text);
        }
        let runs = Arc::new(AtomicBool::new(true));
        let mut reader = open(
            &path,
            LogOptions {
                tail_lines: Some(2),
                ..LogOptions::default()
            },
            &runs,
        )
        .await;
        assert_eq!(next(&mut reader).await.as_deref(), Some("two\nthree\n"));
        assert_eq!(next(&mut reader).await, None);
        let nowhere = dir.path().join("1.log");
        let missing = ContainerLogReader::open(
            &nowhere,
            LogOptions::default(),
            Box::new(|| Box::pin(async { true })),
        );
        assert_eq!(
            missing.await.err().map(|e| e.kind()),
            Some(io::ErrorKind::NotFound)
        );
    }

    #[tokio::test]
    async fn a_log_starts_in_its_rotated_files() {
        let dir = tempfile::tempdir().expect("a directory");
        for (name, text) in [
            ("1.log.20261120-100000", "a"),
            ("1.log.20261120-100001", "b"),
            ("1.log.20261120-100001", "c"),
            ("11.log.20261120-100000", "other"),
            ("1.log.20261120-090000.gz", "compressed"),
        ] {
            append(&dir.path().join(name), text);
        }
        let path = dir.path().join("1.log");
        let read = async |tail_lines, follow| {
            let options = LogOptions {
                follow,
                tail_lines,
                ..LogOptions::default()
            };
            let (mut reader, mut text) =
                (open(&path, options, &Arc::default()).await, String::new());
            while let Some(block) = next(&mut reader).await {
                text += &block;
            }
            text
        };
        // The runtime has yet to open the new file.
        assert_eq!(read(None, false).await, "a\nb\nc\n");
        fs::write(&path, "").expect("written");
        assert_eq!(read(Some(1), false).await, "c\n");
        append(&path, "d");
        for follow in [false, true] {
            assert_eq!(read(Some(2), follow).await, "c\nd\n");
            assert_eq!(read(Some(9), follow).await, "a\nb\nc\nd\n");
        }
    }

    #[tokio::test]
    async fn follow_continues_after_a_rotation_and_ends_with_the_container() {
        for polled in [false, true] {
            let dir = tempfile::tempdir().expect("a directory");
            let path = dir.path().join("0.log");
            append(&path, "old");
            let runs = Arc::new(AtomicBool::new(true));
            let mut reader = open(
                &path,
                LogOptions {
                    follow: true,
                    tail_lines: Some(0),
                    ..LogOptions::default()
                },
                &runs,
            )
            .await;
            if polled && let Some(f) = &mut reader.follow {
                f.changes = DirWatcher::poll(POLL_INTERVAL);
            }
            append(&path, "one");
            assert_eq!(next(&mut reader).await.as_deref(), Some("one\n"));
            let rotated = dir.path().join("0.log.20261120-100000");
            fs::rename(&path, &rotated).expect("renamed");
            // The runtime writes to the old file until it reopens the path.
            append(&rotated, "two");
            assert_eq!(next(&mut reader).await.as_deref(), Some("two\n"));
            append(&path, "three");
            append(&rotated, "late");
            assert_eq!(next(&mut reader).await.as_deref(), Some("late\n"));
            assert_eq!(next(&mut reader).await.as_deref(), Some("three\n"));
            append(&path, "last");
            runs.store(false, Ordering::SeqCst);
            assert_eq!(next(&mut reader).await.as_deref(), Some("last\n"));
            assert_eq!(next(&mut reader).await, None);
        }
    }

    #[tokio::test]
    async fn a_long_log_is_read_completely_in_growing_blocks() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("0.log");
        let texts: Vec<String> = (0..20_000).map(|n| format!("{n:099}")).collect();
        fs::write(&path, texts.iter().map(|t| line(t)).collect::<String>()).expect("written");
        let mut reader = open(&path, LogOptions::default(), &Arc::default()).await;
        let mut blocks = Vec::new();
        while let Some(block) = next(&mut reader).await {
            blocks.push(block);
        }
        assert!(blocks.concat().lines().eq(&texts));
        let largest = blocks.iter().map(String::len).max().expect("a block");
        assert!(
            (BLOCK_BYTES_MAX / 2..=BLOCK_BYTES_MAX).contains(&largest),
            "{largest}"
        );
    }
}
