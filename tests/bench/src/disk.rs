//! Measures the fsync latency of the disk that the store benchmarks use, by writing a temporary
//! file.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, bail};

/// `f_type` of file systems in memory.
const MEMORY_FILE_SYSTEMS: [u64; 2] = [0x0102_1994, 0x8584_58F6];
const SYNCS: usize = 200;
const BLOCK: [u8; 4096] = [7; 4096];

/// Describes how long an fsync of 4 KiB takes.
///
/// # Errors
/// The directory is in memory, where an fsync does nothing, or cannot be written.
pub fn describe_fsync_latency(dir: &Path) -> Result<String> {
    let kind = rustix::fs::statfs(dir)
        .with_context(|| format!("cannot statfs {}", dir.display()))?
        .f_type;
    if MEMORY_FILE_SYSTEMS.contains(&u64::try_from(kind)?) {
        bail!(
            "{} is in memory: fsync costs nothing there; choose a directory on a disk with --dir",
            dir.display()
        );
    }
    let path = tempfile::NamedTempFile::new_in(dir)?;
    let mut file: &File = path.as_file();
    let mut took = Vec::with_capacity(SYNCS);
    for _ in 0..SYNCS {
        let begun = Instant::now();
        file.write_all(&BLOCK)?;
        file.sync_data()?;
        took.push(begun.elapsed());
    }
    took.sort();
    Ok(format!(
        "disk of {}: 4 KiB appended and synced in {:.2} ms (median), {:.2} ms (p99)",
        dir.display(),
        took[SYNCS / 2].as_secs_f64() * 1e3,
        took[SYNCS * 99 / 100].as_secs_f64() * 1e3
    ))
}
