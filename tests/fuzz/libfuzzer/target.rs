//! The single libFuzzer binary. It runs the target named by `QUORATE_FUZZ_TARGET`, so one build serves all
//! targets. The targets are defined in `quorate-fuzz`, where the replay of the corpora calls the same
//! functions.
//!
//! Invariant: an input that exceeds its target's memory limit counts as a failure, like a panic.
#![no_main]

use std::sync::OnceLock;

use libfuzzer_sys::fuzz_target;
use peak_alloc::PeakAlloc;
use quorate_fuzz::{FuzzTarget, run_with_memory_limit};

#[global_allocator]
static ALLOCATOR: PeakAlloc = PeakAlloc;

fn target() -> &'static FuzzTarget {
    static TARGET: OnceLock<&'static FuzzTarget> = OnceLock::new();
    TARGET.get_or_init(|| {
        let name = std::env::var("QUORATE_FUZZ_TARGET").expect("QUORATE_FUZZ_TARGET must be set to the name of a fuzz target");
        FuzzTarget::find_by_name(&name).expect("QUORATE_FUZZ_TARGET is not the name of a fuzz target")
    })
}

fuzz_target!(init: { target().warm_up() }, |input: &[u8]| {
    run_with_memory_limit(target(), input, &ALLOCATOR);
});
