//! Records the committee's conduct verdicts during a run, and when the replicas applied each one.
//!
//! It checks one guarantee independently of the fold. Invariant: an honest replica with an intact journal
//! never loses influence or weight, falls below a standing of 60, is proposed for removal, or is found to
//! have signed a false statement.

use std::collections::{BTreeMap, BTreeSet};

use crate::{scenario::Scenario, telemetry::wall_clock};
use quorate_cycle::FoldedBlock;
use quorate_knowledge::{
    conduct::{ConductFact, ConductPattern, ConductResponse},
    evidence::EvidenceKind,
    log::change::FoldChange,
};
use quorate_types::{Height, ReplicaIndex};

/// The evidence and the changes in replicas' conduct assessments that one block produced.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BlockConduct {
    /// The offender and kind of each piece of evidence that the block logged.
    pub proven: Vec<(ReplicaIndex, EvidenceKind)>,
    /// The conduct facts (changes in the cluster's assessment of its replicas) that the block produced.
    pub facts: Vec<ConductFact>,
    /// The end time of the window that the block closed, if any.
    pub window_end_ms: Option<u64>,
    /// The time at which the slowest replica first applied the block.
    pub known_ms: u64,
    applied_by: BTreeSet<ReplicaIndex>,
}

/// All blocks of a run that logged evidence or changed the assessment of a replica's conduct.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConductHistory {
    /// The record of each block that logged evidence or changed the assessment of a replica's conduct, keyed
    /// by height.
    pub entries: BTreeMap<Height, BlockConduct>,
    /// The time at which any replica first detected evidence.
    pub witnessed_ms: Option<u64>,
}

impl ConductHistory {
    pub(crate) fn record_evidence_detected(&mut self, now_ms: u64) {
        self.witnessed_ms.get_or_insert(now_ms);
    }

    /// Records a block that a replica applied. Returns a violation message if the block penalizes a correct
    /// replica.
    pub(crate) fn record_block(
        &mut self,
        now_ms: u64,
        by: ReplicaIndex,
        folded: &FoldedBlock,
        scenario: &Scenario,
    ) -> Option<String> {
        let mut new = BlockConduct::default();
        for change in &folded.changes {
            if let FoldChange::Conduct(fact) = change {
                new.facts.push(ConductFact::clone(fact));
            } else if let FoldChange::EvidenceLogged(evidence) = change {
                new.proven.push((evidence.offender(), evidence.kind()));
            } else if let (FoldChange::WindowClosed(closed), Some(telemetry)) = (change, &scenario.telemetry)
            {
                new.window_end_ms =
                    Some(closed.window.end_time(telemetry.window()).since(wall_clock(0, 0)).as_millis());
            }
        }
        if new.facts.is_empty() && new.proven.is_empty() {
            return None;
        }
        let entry = self.entries.entry(folded.block.height()).or_insert(new);
        if entry.applied_by.insert(by) {
            entry.known_ms = now_ms;
        }
        let harm = entry
            .facts
            .iter()
            .find(|fact| is_penalty(fact) && fact.replica().is_some_and(|it| scenario.is_correct(it)));
        harm.map(|fact| format!("a correct replica was penalized: {fact}"))
    }

    /// Returns all changes in replicas' conduct assessments in order, each with the record of the block that
    /// produced it.
    pub fn facts(&self) -> impl Iterator<Item = (&BlockConduct, &ConductFact)> {
        self.entries.values().flat_map(|entry| entry.facts.iter().map(move |fact| (entry, fact)))
    }
}

fn is_penalty(fact: &ConductFact) -> bool {
    use ConductResponse::{LessInfluence, Quarantine, RemovalProposed};
    matches!(
        fact,
        ConductFact::ResponseBegan { response: LessInfluence | Quarantine | RemovalProposed, .. }
            | ConductFact::Standing { standing: ..60, .. }
    ) || matches!(fact, ConductFact::PatternBegan { noted, .. } if noted.pattern == ConductPattern::FalseStatements)
}
