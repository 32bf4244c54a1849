//! Fuzzes control cycle snapshots, both intact and corrupted.
//!
//! Invariants: a cycle restored from a snapshot behaves like the cycle that produced it, and an accepted
//! snapshot re-encodes to exactly the same bytes, unless its analyzer is outdated.

use crate::{
    commands::{LogGenerator, drain_outputs, generate_and_commit_blocks, new_cycle},
    script::FuzzScript,
};
use quorate_analyze::Analyzer;
use quorate_cycle::Cycle;
use quorate_types::UnixMillis;

/// The maximum number of commands that a fuzz run commits before it takes a snapshot. The same limit applies
/// afterwards.
const MAX_COMMANDS: usize = 24;

/// Runs a generated log through one control cycle, installs that cycle's snapshot in a second cycle, and runs
/// the rest of the log through both.
pub fn fuzz_snapshots(bytes: &[u8]) {
    let (mut log, mut other, mut script) = (LogGenerator::new(), LogGenerator::new(), FuzzScript::new(bytes));
    let mut cycle = new_cycle(0);
    let commands = script.pick(MAX_COMMANDS);
    drop(generate_and_commit_blocks(&mut log, &mut script, &mut cycle, commands));
    let snapshot = cycle.snapshot();
    let mut restored = new_cycle(1);
    if script.read_bool() {
        let mut changed = snapshot.clone();
        script.mutate(&mut changed);
        if restored.install(&changed).is_ok() {
            check_encoding(&restored, &changed);
        }
        if changed != snapshot {
            return;
        }
    }
    restored.install(&snapshot).expect("a cycle accepts another cycle's snapshot");
    assert_eq!(
        restored.snapshot_root_digest(),
        cycle.snapshot_root_digest(),
        "a snapshot contains the whole state"
    );
    for block in generate_and_commit_blocks(&mut log, &mut script, &mut cycle, MAX_COMMANDS) {
        restored.commit(&block);
        restored.run_periodic_work(UnixMillis::new(log.now));
    }
    drop(drain_outputs(&mut restored, &mut other));
    assert_eq!(
        restored.snapshot_root_digest(),
        cycle.snapshot_root_digest(),
        "the restored cycle stays equal to the original"
    );
}

/// Tries to install arbitrary bytes as a snapshot.
pub fn fuzz_snapshot_bytes(bytes: &[u8]) {
    let mut cycle = new_cycle(0);
    let before = cycle.snapshot_root_digest();
    match cycle.install(bytes) {
        Ok(()) => check_encoding(&cycle, bytes),
        Err(_) => {
            assert_eq!(cycle.snapshot_root_digest(), before, "a rejected snapshot does not change the state");
        }
    }
}

/// Checks that `cycle` encodes to the snapshot that it installed. The only allowed difference is that an
/// analyzer for older rules or another window length was replaced with a new one (FOLD-N7, FOLD-N9).
fn check_encoding(cycle: &Cycle, installed: &[u8]) {
    let (again, genesis) = (cycle.snapshot(), cycle.state().genesis());
    if again == installed {
        return;
    }
    let reset = borsh::to_vec(&Analyzer::new(genesis)).expect("writing to memory does not fail");
    let state = again.strip_suffix(reset.as_slice()).expect("a snapshot has one encoding");
    let analyzer = installed.strip_prefix(state).expect("a state has one encoding");
    let analyzer: Analyzer = borsh::from_slice(analyzer).expect("an accepted snapshot ends with an analyzer");
    assert!(analyzer.is_outdated(genesis), "an analyzer has one encoding");
}
