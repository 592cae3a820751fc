//! The files that are backed up, and their changes. Each subject gets the same bytes.

use std::fmt;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::Result;
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};

const LARGE_FILES: u64 = 4;
/// As in PostgreSQL.
const PAGE_BYTES: u64 = 8192;
const SMALL_FILES_PER_MIB: u64 = 100;
const FILES_PER_DIRECTORY: u64 = 100;
const SMALL_FILE_BYTES: std::ops::RangeInclusive<u64> = 256..=8192;

#[derive(Clone, Copy)]
pub(super) enum DataSet {
    LargeFiles { pages_each: u64 },
    SmallFiles { count: u64 },
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    Everything,
    OneRange,
    ScatteredPages,
    WholeFiles,
}

impl Change {
    /// The name of the backup that follows it.
    pub(super) fn step(self) -> &'static str {
        match self {
            Change::Everything => "first backup",
            Change::OneRange => "1 % changed, in one range of each file",
            Change::ScatteredPages => "1 % changed, in scattered pages of 8 KiB",
            Change::WholeFiles => "1 % of the files changed",
        }
    }
}

impl fmt::Display for DataSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DataSet::LargeFiles { pages_each } => {
                let mib = (LARGE_FILES * pages_each * PAGE_BYTES) as f64 / f64::from(1 << 20);
                write!(f, "{LARGE_FILES} files of {mib:.0} MiB in all")
            }
            DataSet::SmallFiles { count } => write!(f, "{count} files of up to 8 KiB"),
        }
    }
}

/// Bytes that can be compressed to half of their size.
fn content(random: &mut StdRng, bytes: u64) -> Vec<u8> {
    let mut data = vec![b' '; bytes as usize];
    for row in data.chunks_mut(256) {
        let half = row.len() / 2;
        random.fill_bytes(&mut row[..half]);
    }
    data
}

impl DataSet {
    /// Each shape at two sizes, ten times apart.
    pub(super) fn all(mib: u64) -> [DataSet; 4] {
        let pages = (mib << 20) / PAGE_BYTES / LARGE_FILES;
        let files = mib * SMALL_FILES_PER_MIB;
        let large = |pages_each| DataSet::LargeFiles { pages_each };
        let small = |count| DataSet::SmallFiles { count };
        [
            large(pages / 10),
            large(pages),
            small(files / 10),
            small(files),
        ]
    }

    pub(super) fn changes(self) -> &'static [Change] {
        use Change::{Everything, OneRange, ScatteredPages, WholeFiles};
        match self {
            DataSet::LargeFiles { .. } => &[Everything, OneRange, ScatteredPages],
            DataSet::SmallFiles { .. } => &[Everything, WholeFiles],
        }
    }

    pub(super) fn write(self, root: &Path, change: Change) -> Result<()> {
        let random = &mut StdRng::seed_from_u64(change as u64);
        match self {
            DataSet::LargeFiles { pages_each } => (0..LARGE_FILES).try_for_each(|number| {
                write_pages(&root.join(number.to_string()), pages_each, change, random)
            }),
            DataSet::SmallFiles { count } => {
                for number in choose(count, change, random) {
                    let directory = root.join((number / FILES_PER_DIRECTORY).to_string());
                    fs::create_dir_all(&directory)?;
                    let bytes = random.random_range(SMALL_FILE_BYTES);
                    fs::write(directory.join(number.to_string()), content(random, bytes))?;
                }
                Ok(())
            }
        }
    }
}

/// The pages or files, of `count`, that a change writes.
fn choose(count: u64, change: Change, random: &mut StdRng) -> Vec<u64> {
    let share = count.div_ceil(100);
    match change {
        Change::Everything => Vec::from_iter(0..count),
        Change::OneRange => Vec::from_iter(count / 2..count / 2 + share),
        Change::ScatteredPages | Change::WholeFiles => {
            let chosen = rand::seq::index::sample(random, count as usize, share as usize);
            Vec::from_iter(chosen.into_iter().map(|number| number as u64))
        }
    }
}

fn write_pages(path: &Path, pages: u64, change: Change, random: &mut StdRng) -> Result<()> {
    let is_new = change == Change::Everything;
    let file = File::options().write(true).create_new(is_new).open(path)?;
    for page in choose(pages, change, random) {
        file.write_all_at(&content(random, PAGE_BYTES), page * PAGE_BYTES)?;
    }
    Ok(())
}
