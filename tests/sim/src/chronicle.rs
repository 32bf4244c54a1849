//! What a run's committee came to hold of its members, and when each replica knew it.
//!
//! It restates one promise without the fold's rules. Invariant: no replica that keeps the rules and has its whole journal loses influence or
//! weight, falls below a standing of 60, is proposed for removal, or is held to have signed a false statement.

use std::collections::{BTreeMap, BTreeSet};

use crate::{scenario::Scenario, telemetry::wall_clock};
use quorate_cycle::Folded;
use quorate_knowledge::{
    conduct::{Fact, Pattern, Response},
    evidence::EvidenceKind,
    log::change::Change,
};
use quorate_types::{Height, ReplicaIndex};

/// What one block said of replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    /// The evidence that it logged.
    pub proven: Vec<(ReplicaIndex, EvidenceKind)>,
    /// Its facts.
    pub facts: Vec<Fact>,
    /// When the window ended that it closed.
    pub window_end_ms: Option<u64>,
    /// When the last replica that folded it first did so.
    pub known_ms: u64,
    known_by: BTreeSet<ReplicaIndex>,
}

/// All such blocks of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Chronicle {
    /// By height.
    pub entries: BTreeMap<Height, Entry>,
    /// When the first replica held the first evidence.
    pub witnessed_ms: Option<u64>,
}

impl Chronicle {
    pub(crate) fn witnessed(&mut self, now_ms: u64) {
        self.witnessed_ms.get_or_insert(now_ms);
    }

    /// Takes what a replica folded; says how that harms a sound replica, if it does.
    pub(crate) fn folded(
        &mut self,
        now_ms: u64,
        by: ReplicaIndex,
        folded: &Folded,
        scenario: &Scenario,
    ) -> Option<String> {
        let mut new = Entry::default();
        for change in &folded.changes {
            if let Change::Conduct(fact) = change {
                new.facts.push(Fact::clone(fact));
            } else if let Change::EvidenceLogged(evidence) = change {
                new.proven.push((evidence.offender(), evidence.kind()));
            } else if let (Change::WindowClosed(closed), Some(telemetry)) = (change, &scenario.telemetry) {
                new.window_end_ms =
                    Some(closed.window.close(telemetry.window()).since(wall_clock(0, 0)).as_millis());
            }
        }
        if new.facts.is_empty() && new.proven.is_empty() {
            return None;
        }
        let entry = self.entries.entry(folded.block.height()).or_insert(new);
        if entry.known_by.insert(by) {
            entry.known_ms = now_ms;
        }
        let harm = entry
            .facts
            .iter()
            .find(|fact| harms(fact) && fact.replica().is_some_and(|it| scenario.is_sound(it)));
        harm.map(|fact| format!("a sound replica pays: {fact}"))
    }

    /// All facts in order, each with its block.
    pub fn facts(&self) -> impl Iterator<Item = (&Entry, &Fact)> {
        self.entries.values().flat_map(|entry| entry.facts.iter().map(move |fact| (entry, fact)))
    }
}

fn harms(fact: &Fact) -> bool {
    use Response::{LessInfluence, Quarantine, RemovalProposed};
    matches!(
        fact,
        Fact::ResponseBegan { response: LessInfluence | Quarantine | RemovalProposed, .. }
            | Fact::Standing { standing: ..60, .. }
    ) || matches!(fact, Fact::PatternBegan { noted, .. } if noted.pattern == Pattern::FalseStatements)
}
