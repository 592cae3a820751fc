//! Benchmark of the backups of volumes: the real restic, Kontiki's copy engine and a whole cluster
//! back up the same files, the changes of 1 % of them, and restore them.

mod cluster;
mod data;
mod programs;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Result;
use xtask::process::{Run, command};

use cluster::Cluster;
use data::{Change, DataSet};
use programs::{Engine, Restic};

/// Both programs read a file again that has changed within a second of the last backup.
const SETTLE_TIME: Duration = Duration::from_millis(1200);

/// One way to back up a directory.
trait Subject {
    /// The directory that is backed up.
    fn source(&self) -> PathBuf;
    /// The directory of the repository, which exists after the first backup.
    fn repository(&self) -> Result<PathBuf>;
    /// The CPU time that its processes have used so far.
    fn cpu_time(&self) -> Result<Duration>;
    fn back_up(&mut self) -> Result<()>;
    /// Restores the last backup to the disk, and returns the new directory.
    fn restore(&mut self) -> Result<PathBuf>;
}

/// The figures of one step.
struct Sample {
    time: Duration,
    cpu_time: Duration,
    /// By how much the repository has grown.
    added_bytes: Option<u64>,
}

impl Sample {
    fn take<S: Subject, T>(
        subject: &mut S,
        step: impl FnOnce(&mut S) -> Result<T>,
    ) -> Result<(Sample, T)> {
        command("sync", "-f").arg(subject.source()).run()?;
        std::thread::park_timeout(SETTLE_TIME);
        let cpu_before = subject.cpu_time()?;
        let started = Instant::now();
        let result = step(subject)?;
        let sample = Sample {
            time: started.elapsed(),
            cpu_time: subject.cpu_time()?.saturating_sub(cpu_before),
            added_bytes: None,
        };
        Ok((sample, result))
    }

    fn line(&self, name: &str, restic: &Sample) -> String {
        let figure = |own: Duration, restic: Duration| {
            let percent = 100.0 * own.div_duration_f64(restic);
            format!("{:7.2} s ({percent:3.0} %)", own.as_secs_f64())
        };
        let time = figure(self.time, restic.time);
        let cpu_time = figure(self.cpu_time, restic.cpu_time);
        let added = self.added_bytes.map_or_default(|bytes| {
            format!(", repository +{:.1} MiB", bytes as f64 / f64::from(1 << 20))
        });
        format!("    {name:<8}{time}, CPU {cpu_time}{added}")
    }
}

fn bytes_below(directory: &Path) -> Result<u64> {
    let mut find = command("find", "");
    let sizes = find.arg(directory).args(["-type", "f", "-printf", "%s\n"]);
    Ok(sizes
        .read()?
        .lines()
        .map(str::parse::<u64>)
        .sum::<Result<_, _>>()?)
}

/// A sample for each change of the data set.
fn back_up(subject: &mut impl Subject, data: DataSet) -> Result<Vec<Sample>> {
    let mut samples = Vec::new();
    let mut bytes = 0;
    for change in data.changes() {
        data.write(&subject.source(), *change)?;
        let (mut sample, ()) = Sample::take(subject, Subject::back_up)?;
        let before = std::mem::replace(&mut bytes, bytes_below(&subject.repository()?)?);
        sample.added_bytes = Some(bytes.saturating_sub(before));
        samples.push(sample);
    }
    Ok(samples)
}

fn restore(subject: &mut impl Subject) -> Result<Sample> {
    let (sample, restored) = Sample::take(subject, Subject::restore)?;
    command("diff", "-rq")
        .args([subject.source(), restored])
        .read()?;
    Ok(sample)
}

fn measure(mut subject: impl Subject, data: DataSet) -> Result<Vec<Sample>> {
    let mut samples = back_up(&mut subject, data)?;
    samples.push(restore(&mut subject)?);
    Ok(samples)
}

/// Runs the measurements and prints them line by line. The larger sets have `mib` MiB in large
/// files, or 100 small files for each MiB. Memory is measured after `idle_time`.
///
/// # Errors
/// A step fails, or a restore has other content than its source.
pub fn run(
    kontiki: &Path,
    mib: u64,
    idle_time: Duration,
    print: &mut dyn FnMut(&str),
) -> Result<()> {
    print("backups of volumes, with the percent of restic's figures (goal: 50 % of one of them):");
    print(
        "  `restic` and `engine` copy between directories. `cluster` is an operation on a lab, with",
    );
    print("  the transfer to another node, the verification, and the CPU time of all nodes.");
    for data in DataSet::all(mib) {
        let mut restic = Restic::new()?;
        // restic chooses this cost for each repository, by the speed of the machine.
        let (start, ()) = Sample::take(&mut restic, |restic| restic.run("cat config"))?;
        let restic = measure(restic, data)?;
        let engine = measure(Engine::new()?, data)?;
        let mut cluster = Cluster::start(kontiki, mib)?;
        let mut on_cluster = back_up(&mut cluster, data)?;
        std::thread::park_timeout(idle_time);
        let memory = cluster.describe_memory()?;
        on_cluster.push(restore(&mut cluster)?);
        print(&format!(
            "{data} (in each run, restic derives its key for {:.2} s, with {:.2} s of CPU):",
            start.time.as_secs_f64(),
            start.cpu_time.as_secs_f64()
        ));
        let steps = data.changes().iter().copied().map(Change::step);
        for (i, step) in steps.chain(["restore"]).enumerate() {
            print(&format!("  {step}"));
            for (name, samples) in [
                ("restic", &restic),
                ("engine", &engine),
                ("cluster", &on_cluster),
            ] {
                print(&samples[i].line(name, &restic[i]));
            }
        }
        print(&format!("  {memory}"));
    }
    Ok(())
}
