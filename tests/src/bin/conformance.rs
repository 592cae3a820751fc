//! The program behind `make conformance`: runs upstream's end-to-end specs against a lab (a local
//! cluster of `kontiki lab`), and writes the results.

#![allow(clippy::print_stdout, reason = "the run's own output")]

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use kontiki_api::KubernetesVersion;
use kontiki_tests::conformance::{
    Options, SERVE_IMAGES_SUBCOMMAND, SpecSet, gateway, run, serve_images,
};
use kontiki_tests::process::served_version;

const USAGE: &str = "conformance --e2e FILE [--images ARCHIVE] [--manifests DIR] [--set conformance|extended|image|gateway] [--served VERSION] [--only REGEX] [--skip REGEX] [--masters N] [--jobs N] [--minutes N] [--logs DIR | --resume DIR] [--document FILE]";
/// With three masters, the specs also cover replication and the requests that a follower serves.
const MASTERS: usize = 3;
/// Specs mostly wait, so one core can run several.
const JOBS_PER_CORE: usize = 4;
/// An emulated worker needs a core for itself, and specs fail if its commands take seconds.
const IMAGE_JOBS_PER_CORE: usize = 2;
/// The slowest spec watches the back-off of a container for half an hour.
const MINUTES_MAX: u64 = 40;

struct Args {
    options: Options,
    /// Whether the test binary is that of the Gateway API, and not that of Kubernetes.
    is_gateway: bool,
    /// Where the results are written, unless only some specs run.
    document: Option<PathBuf>,
}

fn args() -> Result<Args> {
    let cores = std::thread::available_parallelism()?.get();
    let (mut document, mut is_gateway) = (None, false);
    let (mut masters, mut jobs) = (None, None);
    let mut options = Options {
        e2e_binary: PathBuf::new(),
        images: None,
        manifests: None,
        set: SpecSet::Conformance,
        served: KubernetesVersion::newest(),
        skip: None,
        only: None,
        // The defaults of these two depend on the set.
        masters: 0,
        jobs: 0,
        spec_timeout: Duration::from_secs(MINUTES_MAX * 60),
        log_dir: std::env::temp_dir().join("kontiki-conformance"),
        resume: false,
    };
    let mut words = std::env::args().skip(1);
    while let Some(flag) = words.next() {
        let value = words
            .next()
            .with_context(|| format!("{flag} takes a value\n{USAGE}"))?;
        match flag.as_str() {
            "--e2e" => {
                options.e2e_binary = std::path::absolute(&value)?;
            }
            "--images" => options.images = Some(std::path::absolute(&value)?),
            "--manifests" => options.manifests = Some(value.into()),
            "--set" if value == "conformance" => options.set = SpecSet::Conformance,
            "--set" if value == "extended" => options.set = SpecSet::Extended,
            "--set" if value == "image" => options.set = SpecSet::Image,
            "--set" if value == "gateway" => is_gateway = true,
            "--set" => bail!("--set is conformance, extended, image or gateway"),
            "--served" => options.served = served_version(&value)?,
            "--skip" => options.skip = Some(value.parse().context("--skip")?),
            "--only" => options.only = Some(value.parse().context("--only")?),
            "--masters" => masters = Some(value.parse().context("--masters")?),
            "--jobs" => jobs = Some(value.parse().context("--jobs")?),
            "--minutes" => {
                let minutes: f64 = value.parse().context("--minutes")?;
                options.spec_timeout = Duration::from_secs_f64(minutes * 60.0);
            }
            "--logs" | "--resume" => {
                options.log_dir = std::path::absolute(&value)?;
                options.resume = flag == "--resume";
            }
            "--document" => document = Some(PathBuf::from(value)),
            _ => bail!("{flag} is not an option\n{USAGE}"),
        }
    }
    if !options.e2e_binary.is_file() {
        bail!(
            "--e2e has to name the file e2e.test, which is in kubernetes-test-linux-ARCH.tar.gz of a release of Kubernetes, or for the set gateway the test binary of the Gateway API\n{USAGE}"
        );
    }
    ensure!(
        options.served == KubernetesVersion::newest()
            || options.set == SpecSet::Conformance && !is_gateway,
        "only the set conformance takes --served"
    );
    let (default_masters, jobs_per_core) = if options.set == SpecSet::Image {
        ensure!(
            masters.is_none() && options.manifests.is_none(),
            "the set image has one master, and takes neither --masters nor --manifests"
        );
        (1, IMAGE_JOBS_PER_CORE)
    } else {
        (MASTERS, JOBS_PER_CORE)
    };
    options.masters = masters.unwrap_or(default_masters);
    options.jobs = jobs.unwrap_or(cores * jobs_per_core);
    if options.jobs == 0 {
        bail!("--jobs must be at least 1");
    }
    let document = document.filter(|_| options.only.is_none());
    Ok(Args {
        options,
        is_gateway,
        document,
    })
}

fn update_document(document: &Path, update: impl Fn(&str) -> Result<String>) -> Result<()> {
    let write = || -> Result<()> {
        let page = update(&std::fs::read_to_string(document)?)?;
        Ok(std::fs::write(document, page)?)
    };
    write().with_context(|| format!("cannot update {}", document.display()))?;
    println!("{} has the results", document.display());
    Ok(())
}

fn run_gateway_suite(a: &Args) -> Result<()> {
    println!(
        "the suite writes its output to {}",
        a.options.log_dir.display()
    );
    let results = gateway::run(&a.options)?;
    println!("{}", results.summary());
    if let Some(document) = &a.document {
        update_document(document, |page| results.update_page(page))?;
        std::fs::copy(&results.report, document.with_file_name(gateway::REPORT))?;
    }
    ensure!(results.named("FAIL").is_empty(), "tests have failed");
    Ok(())
}

fn main() -> Result<()> {
    let mut words = std::env::args().skip(1);
    if words.next().as_deref() == Some(SERVE_IMAGES_SUBCOMMAND) {
        let archive = words.next().context("serve-images requires an archive")?;
        return serve_images(archive.as_ref(), |address| println!("{address}"));
    }
    let a = args()?;
    let log_dir = &a.options.log_dir;
    std::fs::create_dir_all(log_dir)
        .with_context(|| format!("cannot make {}", log_dir.display()))?;
    if a.is_gateway {
        return run_gateway_suite(&a);
    }
    let results = run(&a.options, &mut |line| println!("{line}"))?;
    println!("\n{}", results.summary());
    println!(
        "the output of each spec is in {}",
        a.options.log_dir.display()
    );
    if let Some(document) = &a.document {
        update_document(document, |page| results.update_page(page))?;
    }
    let unexpected = results
        .spec_results
        .iter()
        .filter(|r| r.is_unexpected(results.set));
    let unexpected = unexpected.count();
    ensure!(
        unexpected == 0,
        "specs that failed without a known reason: {unexpected}"
    );
    Ok(())
}
