//! Replays the corpora through the functions that libFuzzer calls. No input may panic or
//! exceed its target's memory limit. A few thousand deterministic mutations are also derived from each
//! corpus.
//!
//! The test reads `tests/fuzz/corpus` and never writes to it. Invariant: one thread runs one input at a time,
//! so all measured memory belongs to that input.

use std::{
    fs,
    path::{Path, PathBuf},
};

use peak_alloc::PeakAlloc;
use quorate_fuzz::{
    FuzzTarget, TARGETS, run_with_memory_limit,
    script::FuzzScript,
    seeds::{self, Seed},
};

#[global_allocator]
static ALLOCATOR: PeakAlloc = PeakAlloc;

/// The number of mutations derived from each corpus file. `QUORATE_CHANGED` overrides it.
const MUTATIONS_PER_INPUT: u64 = 24;

/// The maximum total size of all corpora, which keeps a clone of the repository small.
const MAX_CORPUS_BYTES: usize = 1024 * 1024;

fn corpus_directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus")
}

/// Returns the committed inputs and freshly generated seeds, because an encoding may have changed since the
/// corpus was written.
fn load_corpus_and_seeds(target: &FuzzTarget, seeds: &[Seed]) -> Vec<(String, Vec<u8>)> {
    let entries = fs::read_dir(corpus_directory().join(target.name)).expect("each target has a corpus");
    let mut paths: Vec<PathBuf> =
        entries.map(|entry| entry.expect("the corpus directory is readable").path()).collect();
    paths.sort();
    let stored = paths.into_iter().map(|path| {
        let name = path.display().to_string();
        assert!(
            name.ends_with(".bin"),
            "{name}: corpus files must end in .bin, or the tidy rules for text files would apply to them"
        );
        (name, fs::read(path).expect("a file can be read"))
    });
    let seeds = seeds.iter().filter(|(of, ..)| *of == target.name);
    let seeds = seeds.map(|(of, name, bytes)| (format!("{of}: seed {name}"), bytes.clone()));
    stored.chain(seeds).collect()
}

/// Replays all corpora in a single test, because the memory of concurrent tests would be counted too.
#[test]
fn no_input_panics_or_takes_more_memory_than_its_bound() {
    let changed = std::env::var("QUORATE_CHANGED")
        .ok()
        .and_then(|rounds| rounds.parse().ok())
        .unwrap_or(MUTATIONS_PER_INPUT);
    let (mut bytes, seeds) = (0, seeds::all_seeds());
    for target in TARGETS {
        target.warm_up();
        let inputs = load_corpus_and_seeds(target, &seeds);
        assert!(inputs.len() >= 2, "{} needs at least two inputs", target.name);
        for (name, input) in inputs {
            bytes += input.len();
            // The test harness captures this output and shows it on failure.
            println!("{name}");
            run_with_memory_limit(target, &input, &ALLOCATOR);
            for round in 0..changed {
                let mut input = input.clone();
                FuzzScript::new(&pseudo_random_bytes(round, &input)).mutate(&mut input);
                println!("{name}, mutation {round}");
                run_with_memory_limit(target, &input, &ALLOCATOR);
            }
        }
    }
    assert!(bytes <= MAX_CORPUS_BYTES, "the corpora total {bytes} bytes, which exceeds the limit");
}

/// Returns pseudo-random bytes that depend only on `round` and `input`.
fn pseudo_random_bytes(round: u64, input: &[u8]) -> Vec<u8> {
    let mut state = input
        .iter()
        .fold(round.wrapping_add(1), |sum, byte| sum.wrapping_mul(31).wrapping_add(u64::from(*byte)));
    let step = || {
        // SplitMix64, Steele et al. 2014.
        state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        ((mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb) >> 56).to_le_bytes()[0]
    };
    std::iter::repeat_with(step).take(64).collect()
}
