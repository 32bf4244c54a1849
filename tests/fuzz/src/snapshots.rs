//! Fuzzes control cycle snapshots, both intact and corrupted.
//!
//! Invariants: a cycle restored from a snapshot behaves like the cycle that produced it, and an accepted
//! snapshot re-encodes to exactly the same bytes.

use crate::{
    commands::{LogGenerator, drain_outputs, generate_and_commit_blocks, new_cycle},
    script::FuzzScript,
};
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
            assert_eq!(restored.snapshot(), changed, "a snapshot has one encoding");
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
        Ok(()) => assert_eq!(cycle.snapshot(), bytes, "a snapshot has one encoding"),
        Err(_) => {
            assert_eq!(cycle.snapshot_root_digest(), before, "a rejected snapshot does not change the state");
        }
    }
}
