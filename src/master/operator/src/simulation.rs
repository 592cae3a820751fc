//! Deterministic simulation of the life cycle: the planners of the operator and of the updater run
//! a model of a cluster through operations and faults that follow from a seed.
//!
//! `make sim LIFECYCLE=1 SEEDS=10000` runs seeds, and `SEED=7 TRACE=1` replays one. [`operations`]
//! overlap at random; then the faults end, and [`remedies`] does what the status asks for until the
//! cluster has converged. [`leader`] and [`agent`] stand in for the executors, and decide nothing.

mod agent;
mod cas;
mod invariants;
mod leader;
mod lies;
mod operations;
mod remedies;
mod volumes;
mod world;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use parking_lot::Mutex;
use rand::RngExt;

use self::world::{Checked, World};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// A run stops after this many.
const VIOLATIONS_MAX: usize = 20;

fn run(world: &mut World) -> Checked {
    world.advance(15)?;
    round(world, 3..=12)?;
    // Few single rounds get as far as the restore of a finalized release.
    if world.rng.random_ratio(1, 5) {
        if world.rng.random() && world.finalize() {
            world.advance(20)?;
        }
        if world.leader.is_some() {
            world.take_snapshot();
        }
        round(world, 2..=5)?;
    }
    Ok(())
}

fn round(world: &mut World, operations: RangeInclusive<i32>) -> Checked {
    for _ in 0..world.rng.random_range(operations) {
        world.operate()?;
        let seconds = world.pick(&[0, 5, 10, 20, 40, 80, 160, 320]);
        world.advance(seconds)?;
    }
    world.converge()
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// `FIRST..LAST`, or the number of seeds from 1 on.
fn seeds() -> RangeInclusive<u64> {
    let text = variable("KONTIKI_SIM_SEEDS").unwrap_or("100".into());
    let (first, last) = text.split_once("..").unwrap_or(("1", &text));
    first.parse().expect("a seed")..=last.parse().expect("a seed")
}

#[test]
fn seeds_have_no_violation() {
    let is_traced = variable("KONTIKI_SIM_TRACE").is_some();
    let remaining = Mutex::new(seeds());
    let totals = Mutex::new(BTreeMap::<String, u64>::new());
    let violations = Mutex::new(BTreeMap::new());
    let work = || {
        while violations.lock().len() < VIOLATIONS_MAX {
            let Some(seed) = remaining.lock().next() else {
                return;
            };
            let mut world = World::new(seed, is_traced);
            world.count("seeds");
            if let Err(violation) = run(&mut world) {
                violations.lock().insert(seed, violation);
            }
            for (what, count) in world.statistics {
                *totals.lock().entry(what).or_default() += count;
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });
    for (what, count) in totals.into_inner() {
        eprintln!("{count:>10} {what}");
    }
    for (seed, violation) in &*violations.lock() {
        eprintln!("seed {seed}: {violation}");
    }
    assert!(
        violations.lock().is_empty(),
        "replay one with: make sim LIFECYCLE=1 SEED=N TRACE=1"
    );
}

#[test]
fn a_failed_upgrade_is_repeated_only_when_it_is_asked_for() -> Checked {
    let mut world = World::new(1, false);
    world.advance(60)?;
    // The last digit of a release selects its effect: this one crashes.
    assert!(world.ask_for(Some("900.0.1".into())));
    world.advance(1200)?;
    let state = |world: &World| world.condition(kontiki_cluster::UP_TO_DATE);
    assert_eq!(state(&world).reason, "RolledBack");
    let version = world.store.record.current.version.clone();

    world.edit(|c| {
        c.spec
            .settings
            .set_value(&world::SHARED_SETTING, Some(110.into()));
    });
    for _ in 0..120 {
        world.advance(5)?;
        assert_eq!(world.store.record.target().version, version);
    }
    let spec = &world.store.config.spec;
    assert_eq!(world.store.record.current.settings, spec.settings);
    assert_eq!(state(&world).reason, "RolledBack");
    assert!(state(&world).message.contains("tries 900.0.1 again"));

    let attempt = world.store.record.attempt;
    assert!(world.ask_for(None));
    world.advance(60)?;
    assert!(world.store.record.attempt > attempt);
    Ok(())
}

#[test]
fn a_seed_replays_with_other_keys() {
    let history = || {
        Vec::from_iter((1..=5).map(|seed| {
            let mut world = World::new(seed, false);
            (run(&mut world), world.now, world.statistics)
        }))
    };
    // Each thread generates its own keys.
    assert_eq!(std::thread::spawn(history).join().unwrap(), history());
}

#[test]
fn seeds_that_have_found_bugs_pass() {
    for seed in [
        250, 283, 647, 874, 987, 1280, 1436, 1804, 1917, 2614, 4476, 5140,
    ] {
        let mut world = World::new(seed, false);
        world.wipes = false;
        world.volumes.count_max = 0;
        assert_eq!(run(&mut world), Ok(()), "seed {seed}");
    }
}
