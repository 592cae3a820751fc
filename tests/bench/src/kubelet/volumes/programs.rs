//! restic and Kontiki's copy engine, each from a directory into a repository on the same disk.
//! Both keep a cache between backups, and neither reads back what it has written.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use kontiki_restic::{
    ApplyOptions, Copier, CopySummary, DirectoryBackend, Manifest, Priority, Progress, Repository,
    Snapshot, apply,
};
use kontiki_tests::process;
use tempfile::TempDir;
use xtask::process::{Run, command};

use super::Subject;

const PASSWORD: &str = "not a secret";

fn new_directory() -> Result<TempDir> {
    let dir = tempfile::tempdir()?;
    for name in ["source", "target"] {
        std::fs::create_dir(dir.path().join(name))?;
    }
    Ok(dir)
}

/// Returns the restored directory once it is on the disk.
fn sync_target(dir: &TempDir) -> Result<PathBuf> {
    let target = dir.path().join("target");
    rustix::fs::syncfs(std::fs::File::open(&target)?)?;
    Ok(target)
}

pub(super) struct Restic {
    program: PathBuf,
    dir: TempDir,
}

impl Restic {
    pub(super) fn new() -> Result<Restic> {
        let restic = Restic {
            program: xtask::artefacts::restic()?.join("bin/restic"),
            dir: new_directory()?,
        };
        restic.run("init")?;
        Ok(restic)
    }

    pub(super) fn run(&self, line: &str) -> Result<()> {
        let mut restic = command(&self.program, "-q -r ../repository --cache-dir ../cache");
        restic.args(line.split(' ')).current_dir(self.source());
        restic.env("RESTIC_PASSWORD", PASSWORD).read().map(drop)
    }
}

impl Subject for Restic {
    fn source(&self) -> PathBuf {
        self.dir.path().join("source")
    }

    fn repository(&self) -> Result<PathBuf> {
        Ok(self.dir.path().join("repository"))
    }

    fn cpu_time(&self) -> Result<Duration> {
        let pid = std::process::id();
        Ok(process::cpu_time(pid)? + process::children_cpu_time(pid)?)
    }

    fn back_up(&mut self) -> Result<()> {
        // The scan only serves the estimate of the progress.
        self.run("backup --no-scan .")
    }

    fn restore(&mut self) -> Result<PathBuf> {
        self.run("restore latest --target ../target")?;
        sync_target(&self.dir)
    }
}

pub(super) struct Engine {
    dir: TempDir,
    repository: Repository,
    last: Option<CopySummary>,
}

impl Engine {
    pub(super) fn new() -> Result<Engine> {
        let dir = new_directory()?;
        let backend = DirectoryBackend(dir.path().join("repository"));
        let repository = Repository::new(Arc::new(backend), [7; 64].into());
        repository.initialize(PASSWORD)?;
        Ok(Engine {
            dir,
            repository,
            last: None,
        })
    }
}

impl Subject for Engine {
    fn source(&self) -> PathBuf {
        self.dir.path().join("source")
    }

    fn repository(&self) -> Result<PathBuf> {
        Ok(self.dir.path().join("repository"))
    }

    fn cpu_time(&self) -> Result<Duration> {
        process::cpu_time(std::process::id())
    }

    fn back_up(&mut self) -> Result<()> {
        let cache = self.dir.path().join("manifest");
        let progress = Progress::default();
        let target = (&self.repository, &self.repository.index()?);
        let mut copier =
            Copier::complete(&self.source(), target, Manifest::load(&cache), &progress)?;
        copier.pass(Priority::Normal, false)?;
        let (manifest, summary) = copier.finish(None)?;
        self.repository.add_snapshot(&Snapshot {
            time: jiff::Timestamp::now(),
            tree: summary.tree,
            paths: vec!["/data".into()],
            hostname: "bench".into(),
            tags: Vec::new(),
        })?;
        self.last = Some(summary);
        Ok(manifest.save(&cache)?)
    }

    fn restore(&mut self) -> Result<PathBuf> {
        let last = self.last.context("there is no backup")?;
        let source = (&self.repository, &self.repository.index()?);
        let manifest = Manifest::fetch(source, last.tree, last.block_bytes, None)?;
        let options = ApplyOptions {
            base: None,
            consumes_packs: false,
            reserved_bytes: 0,
            priority: Priority::Normal,
            progress: &Progress::default(),
        };
        apply(&self.dir.path().join("target"), source, &manifest, options)?;
        sync_target(&self.dir)
    }
}
