//! The cost fuzzer: searches for the requests that take a master the most CPU time and memory.
//! `docs/internals/fuzzing.md` describes its use.

mod recipe;
mod seeds;
mod target;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use kontiki_tests::host::TestHost;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

use recipe::{BODY_BYTES_MAX, Recipe};
use target::{CostSample, CostTarget};

const TABLE_ROWS: usize = 10;
/// How many of each ranking are mutated.
const PARENTS: usize = 30;
/// Below this size, the cost of a request is mostly noise.
const MEASURABLE_BYTES: usize = 30_000;

type Score = fn(&CostSample) -> f64;
const RANKINGS: [(&str, Score); 4] = [
    ("cpu", CostSample::cpu_share),
    ("memory", |s| s.cost.memory_kib as f64),
    ("per-byte", |s| {
        s.share() / s.bytes.max(MEASURABLE_BYTES) as f64
    }),
    (
        "anonymous",
        |s| if s.is_anonymous { s.share() } else { 0.0 },
    ),
];

/// What to search.
#[derive(Clone, Debug, Default)]
pub struct CostPlan {
    /// The program `kontiki`.
    pub kontiki: PathBuf,
    /// The seed of the generators. The search also depends on what it measures.
    pub seed: u64,
    /// How long to search.
    pub duration: Duration,
    /// Gets a directory for this seed, with the recipes of the report.
    pub findings: PathBuf,
    /// A recipe, or a directory of them, to measure instead of searching.
    pub replay: Option<PathBuf>,
}

struct CostSearch<'a> {
    target: CostTarget,
    /// For each ranking the dearest request of each endpoint, in descending order.
    ranked: [Vec<(CostSample, Recipe)>; 4],
    statuses: BTreeMap<u16, usize>,
    is_within_aims: bool,
    directory: PathBuf,
    end: Instant,
    print: &'a mut dyn FnMut(&str),
}

/// Prints records and a report, and returns whether all requests were within the aims.
///
/// # Errors
/// The server does not start, or a recipe cannot be read or written.
pub fn run(plan: &CostPlan, print: &mut dyn FnMut(&str)) -> Result<bool> {
    let _host = TestHost::enter_new_network_namespace()?;
    let mut target = CostTarget::start(&plan.kontiki)?;
    if let Some(path) = &plan.replay {
        return replay(&mut target, path, print);
    }
    let directory = plan.findings.join(plan.seed.to_string());
    fs::create_dir_all(&directory)?;
    print(&format!(
        "seed {}, recipes in {}",
        plan.seed,
        directory.display()
    ));
    let mut search = CostSearch {
        target,
        ranked: Default::default(),
        statuses: BTreeMap::new(),
        is_within_aims: true,
        directory,
        end: Instant::now() + plan.duration,
        print,
    };
    let explored = search.explore(&mut StdRng::seed_from_u64(plan.seed));
    search.report()?;
    explored.map(|()| search.is_within_aims)
}

fn replay(target: &mut CostTarget, path: &Path, print: &mut dyn FnMut(&str)) -> Result<bool> {
    let mut files = match fs::read_dir(path) {
        Ok(entries) => Vec::from_iter(entries.flatten().map(|entry| entry.path())),
        Err(_) => vec![path.to_owned()],
    };
    files.retain(|file| !file.is_dir());
    files.sort();
    let mut is_within_aims = true;
    for file in files {
        print(&file.display().to_string());
        let recipe: Recipe = serde_json::from_slice(&fs::read(&file)?)?;
        for sample in target.run(&recipe.expand().context("it is too large")?)? {
            print(&sample.to_string());
            is_within_aims &= sample.is_within_aims();
        }
    }
    Ok(is_within_aims)
}

impl CostSearch<'_> {
    fn explore(&mut self, rng: &mut StdRng) -> Result<()> {
        let kinds = crate::objects::kinds();
        let mut written = seeds::written();
        written.shuffle(rng);
        let mut untried = written.clone();
        // The sources of recipes get equal time, as mutants of the dearest would take all of it.
        let mut spent = [Duration::ZERO; 5];
        while Instant::now() < self.end {
            let started = Instant::now();
            let source = (0..spent.len()).min_by_key(|i| spent[*i]).unwrap_or(0);
            let ranking = &self.ranked[rng.random_range(0..RANKINGS.len())];
            let parent = ranking.get(rng.random_range(0..PARENTS));
            let recipe = match (source, parent) {
                (0 | 1, _) if !untried.is_empty() => untried.swap_remove(0),
                (0, _) => written.choose(rng).context("no seeds")?.clone().mutate(rng),
                (1, Some((_, parent))) => parent.clone().mutate(rng),
                (2, _) => seeds::custom(rng).mutate(rng),
                _ => seeds::built_in(kinds.choose(rng).context("no kinds")?, rng).mutate(rng),
            };
            self.grow(recipe, rng)?;
            spent[source] += started.elapsed();
        }
        Ok(())
    }

    /// Grows the dimensions in turn, each while it could lead to a dear request.
    fn grow(&mut self, mut recipe: Recipe, rng: &mut StdRng) -> Result<()> {
        let Some(mut last) = self.evaluate(&recipe)? else {
            return Ok(());
        };
        let mut growing = Vec::from_iter(recipe.dimensions().map(|d| (d, 8)));
        growing.shuffle(rng);
        while last.failure.is_none()
            && Instant::now() < self.end
            && let Some((dimension, factor)) = growing.pop()
        {
            let mut larger = recipe.clone();
            larger.sizes[dimension] *= factor;
            match self.evaluate(&larger)? {
                Some(next) if is_promising(&last, &next) => {
                    (recipe, last) = (larger, next);
                    growing.insert(0, (dimension, factor));
                }
                Some(next) if next.status == last.status => {}
                // A limit lies in between, and the dearest request is just below it.
                _ if factor > 2 => growing.insert(0, (dimension, 2)),
                _ => {}
            }
        }
        Ok(())
    }

    /// Ranks the requests of a recipe. Returns the dearest with the size of all, unless one is too
    /// large.
    fn evaluate(&mut self, recipe: &Recipe) -> Result<Option<CostSample>> {
        let Some(steps) = recipe.expand() else {
            return Ok(None);
        };
        let samples = self.target.run(&steps)?;
        for sample in &samples {
            self.rank(sample, recipe)?;
        }
        let bytes = samples.iter().map(|s| s.bytes).sum();
        let dearest = samples
            .into_iter()
            .max_by(|a, b| a.share().total_cmp(&b.share()));
        Ok(dearest.map(|sample| CostSample { bytes, ..sample }))
    }

    fn rank(&mut self, sample: &CostSample, recipe: &Recipe) -> Result<()> {
        *self.statuses.entry(sample.status).or_default() += 1;
        self.is_within_aims &= sample.is_within_aims();
        let mut record = sample.failure.as_ref().map(|_| "failure");
        for ((name, score), ranking) in RANKINGS.into_iter().zip(&mut self.ranked) {
            let place = ranking.partition_point(|(s, _)| score(s) >= score(sample));
            if score(sample) > 0.0
                && ranking[..place]
                    .iter()
                    .all(|(s, _)| s.endpoint != sample.endpoint)
            {
                ranking.retain(|(s, _)| s.endpoint != sample.endpoint);
                ranking.insert(place, (sample.clone(), recipe.clone()));
                if place == 0 || !sample.is_within_aims() {
                    record = record.or(Some(name));
                }
            }
        }
        if let Some(name) = record {
            let number: usize = self.statuses.values().sum();
            self.publish(&format!("record-{number}-{name}"), sample, recipe)?;
        }
        Ok(())
    }

    fn publish(&mut self, name: &str, sample: &CostSample, recipe: &Recipe) -> Result<()> {
        (self.print)(&format!("{name:<24}{sample}\n    {}", recipe.summary()));
        Ok(fs::write(
            self.directory.join(name),
            serde_json::to_vec_pretty(recipe)?,
        )?)
    }

    fn report(&mut self) -> Result<()> {
        fs::create_dir_all(self.directory.join("dearest"))?;
        for ((name, _), ranking) in RANKINGS.into_iter().zip(std::mem::take(&mut self.ranked)) {
            (self.print)(&format!("\nThe dearest: {name}"));
            for (place, (sample, recipe)) in ranking.iter().take(TABLE_ROWS).enumerate() {
                self.publish(&format!("dearest/{name}-{place}"), sample, recipe)?;
            }
        }
        (self.print)(&format!("\nRequests by status: {:?}", self.statuses));
        Ok(())
    }
}

/// Whether a cost is still too small to judge, grows faster than the size, or would near the aims
/// at the largest size.
fn is_promising(last: &CostSample, next: &CostSample) -> bool {
    let per_byte = |s: &CostSample| s.share() / s.bytes as f64;
    let is_steep = per_byte(next) > per_byte(last) || per_byte(next) * BODY_BYTES_MAX as f64 > 0.5;
    let is_small = next.bytes < MEASURABLE_BYTES && last.share() < 0.1;
    next.bytes > last.bytes && is_small || next.share() > 1.1 * last.share() && is_steep
}
