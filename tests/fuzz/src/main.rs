//! Runs the target that `KONTIKI_FUZZ_TARGET` names under libFuzzer. All targets are in one
//! program, because linking instrumented code is slow.

#![no_main]

use std::sync::LazyLock;

use kontiki_fuzz::{TARGETS, Target, mutate};
use libfuzzer_sys::{fuzz_mutator, fuzz_target, fuzzer_mutate};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The stack of tokio's threads, on which the parsers run in the product.
const STACK_BYTES: u64 = 2 << 20;
/// Makes huge allocations fail. libFuzzer notices only the memory that is written to.
const ADDRESS_SPACE_BYTES: u64 = 4 << 30;

static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let name = std::env::var("KONTIKI_FUZZ_TARGET").unwrap_or_default();
    Target::named(&name).unwrap_or_else(|| {
        let names: Vec<&str> = TARGETS.iter().map(|target| target.name).collect();
        eprintln!("set KONTIKI_FUZZ_TARGET to one of: {}", names.join(", "));
        std::process::exit(2)
    })
});

fn lower_limit(resource: Resource, bytes: u64) {
    let limit = getrlimit(resource);
    let current = Some(limit.current.map_or(bytes, |current| current.min(bytes)));
    setrlimit(resource, Rlimit { current, ..limit }).expect("a limit can be lowered");
}

fuzz_target!(
    init: {
        LazyLock::force(&TARGET);
        lower_limit(Resource::Stack, STACK_BYTES);
        lower_limit(Resource::As, ADDRESS_SPACE_BYTES);
    },
    |input: &[u8]| (TARGET.run)(input)
);

fuzz_mutator!(
    |buffer: &mut [u8], size: usize, size_max: usize, seed: u32| {
        let random = &mut SmallRng::seed_from_u64(seed.into());
        let mutated = if TARGET.takes_documents && random.random_bool(0.8) {
            mutate::documents(&buffer[..size], random)
        } else if random.random_bool(0.01) {
            mutate::repeat_slice(&buffer[..size], size_max, random)
        } else {
            None
        };
        match mutated.filter(|mutated| mutated.len() <= size_max) {
            Some(mutated) => {
                buffer[..mutated.len()].copy_from_slice(&mutated);
                mutated.len()
            }
            None => fuzzer_mutate(buffer, size, size_max),
        }
    }
);
