//! Prints an agent's events and records them in its traces.
//!
//! JSON output has every event. Human-readable output has one line for all targets that become idle for the
//! same reason at about the same time.

use std::{collections::BTreeMap, time::Duration};

use tokio::sync::mpsc;

use crate::{
    Failure,
    output::{Format, Output},
};
use quorate_agent::{AgentTrace, Event, TargetEvent};
use quorate_runtime::clock::wall_clock;
use quorate_types::TargetId;

/// How long idle events are batched before they are printed.
const GATHERED_FOR: Duration = Duration::from_secs(1);

pub(super) async fn show(
    mut events: mpsc::Receiver<impl Into<TargetEvent>>,
    output: Output,
    trace: AgentTrace,
) -> Result<(), Failure> {
    let mut traces: BTreeMap<Option<TargetId>, AgentTrace> = BTreeMap::new();
    let mut idle: BTreeMap<TargetId, String> = BTreeMap::new();
    let mut gathered = tokio::time::interval(GATHERED_FOR);
    loop {
        let told: TargetEvent = tokio::select! {
            told = events.recv() => match told {
                Some(told) => told.into(),
                None => return show_idle(&mut idle, output),
            },
            _ = gathered.tick(), if !idle.is_empty() => {
                show_idle(&mut idle, output)?;
                continue;
            }
        };
        let mut own = traces.remove(&told.target).unwrap_or_else(|| trace.clone());
        own.note(&told, wall_clock());
        traces.extend(own.is_open().then(|| (told.target.clone(), own)));
        if let (Format::Human, Some(target)) = (output.format(), &told.target) {
            if idle.is_empty() {
                gathered.reset();
            }
            if let Event::Idle { why } = told.event {
                idle.insert(target.clone(), why);
                continue;
            }
            idle.remove(target);
        }
        output.happened(&told)?;
    }
}

fn show_idle(idle: &mut BTreeMap<TargetId, String>, output: Output) -> Result<(), Failure> {
    let mut by_reason: BTreeMap<String, (TargetId, usize)> = BTreeMap::new();
    for (target, why) in std::mem::take(idle) {
        by_reason.entry(why).and_modify(|(_, others)| *others += 1).or_insert((target, 0));
    }
    for (why, (first, others)) in by_reason {
        let others = if others == 0 { String::new() } else { format!(" and {others} more") };
        output.happened(&format!("{first}{others}: {why}"))?;
    }
    Ok(())
}
