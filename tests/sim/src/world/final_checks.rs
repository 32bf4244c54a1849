//! The final checks after all faults end: commands must be committed, plans logged and replicas idle within a
//! time bound.
//!
//! Invariant: the verdict is reached once, when no events remain or the time bound has passed.

use super::{ConsensusWorld, Participant, WorldEvent, liveness_bound_ms};
use crate::{liveness::RecoveryBounds, requests::target, telemetry::TARGET_NAMES};
use quorate_types::{CommitteeSize, ReplicaIndex};

/// The maximum number of checkpoint records, beyond the usual two, that a journal may retain for peers' state
/// transfers.
const MAX_RETAINED_CHECKPOINTS: usize = 4;

impl ConsensusWorld<'_> {
    /// Records the replicas' views and the committed height at the time when all faults end.
    pub(super) fn record_healing(&mut self) {
        let core = |replica: &ReplicaIndex| match self.participants.get(replica) {
            Some(Participant::Honest(node)) => node.core(),
            Some(Participant::Adversary(_)) | None => None,
        };
        let newest = self.all_replicas.iter().filter_map(core).map(|core| core.view().number()).max();
        self.healed_at = Some((newest.unwrap_or(0), self.invariants.committed_height_count()));
        let signed = |replica| core(replica).map_or(0, |core| core.signed_view().number());
        self.signed_views = self.all_replicas.iter().map(signed).collect();
    }

    /// Records the first commit of a new height after all faults end, which marks the cluster's recovery.
    pub(super) fn record_recovery(&mut self, by: ReplicaIndex) {
        let Some((view, height)) = self.healed_at else { return };
        if self.recovered.is_none()
            && self.before_probes.is_none()
            && self.invariants.committed_height_count() > height
            && let Some(Participant::Honest(node)) = self.participants.get(&by)
            && let Some(core) = node.core()
        {
            let views = core.view().number().saturating_sub(view);
            self.recovered = Some(RecoveryBounds { views, ms: self.now_ms - self.scenario.heal_ms });
        }
    }

    /// Removes the commands that every honest replica has committed from the pending list.
    pub(super) fn remove_committed(&mut self) {
        let Some(waiting) = &mut self.waiting else { return };
        let (scenario, everybody, invariants) = (&self.scenario, &self.all_replicas, &self.invariants);
        let sound = || everybody.iter().copied().filter(|replica| scenario.is_correct(*replica));
        waiting.retain(|command| sound().any(|replica| !invariants.has_committed(replica, *command)));
        if waiting.is_empty() && self.settled_after_ms.is_none() {
            self.settled_after_ms = Some(self.now_ms - self.scenario.heal_ms);
        }
    }

    /// Ends the run once no events remain except the final checks.
    pub(super) fn finish_if_idle(&mut self) {
        let only_judges = |event: &WorldEvent| matches!(event, WorldEvent::Judge);
        if self.waiting.is_none() || self.events.len() > 2 || !self.events.values().all(only_judges) {
            return;
        }
        self.remove_committed();
        self.check_all_commands_committed("although the cluster is idle");
        self.check_all_idle_in_same_state();
        self.finish_or_probe();
    }

    pub(super) fn run_final_checks(&mut self) {
        let healed_ms = self.now_ms - self.scenario.heal_ms;
        self.remove_committed();
        self.check_all_commands_committed("within the bound");
        if healed_ms > liveness_bound_ms(self.scenario.replicas) {
            self.check_all_idle_in_same_state();
            self.finish_or_probe();
        }
    }

    fn check_all_commands_committed(&mut self, when: &str) {
        let left = self.waiting.as_ref().map_or(0, Vec::len);
        self.invariants.require(left == 0, || format!("{left} commands are not committed everywhere {when}"));
    }

    fn check_all_idle_in_same_state(&mut self) {
        self.check_active_targets_have_plans();
        let nodes = self.participants.iter().filter_map(|(replica, seat)| match seat {
            Participant::Honest(node) => self.scenario.is_correct(*replica).then_some((*replica, node)),
            Participant::Adversary(_) => None,
        });
        // A leader that sends its block to only some replicas keeps those replicas active. If they number at
        // most f, they wake no others, and the block is never committed.
        let faults = CommitteeSize::new(self.scenario.replicas).map_or(0, CommitteeSize::max_faults);
        let bearable = if self.scenario.adversaries.is_empty() { 0 } else { faults };
        let (mut first, mut awake) = (None, 0);
        for (replica, node) in nodes {
            let Some(core) = node.core() else { continue };
            let (rests, height) =
                (node.next_wake_ms().is_none() && !core.is_awake(), core.committed_height());
            awake += usize::from(!rests);
            self.invariants.require(rests || awake <= bearable, || format!("{replica} does not become idle"));
            // The journal retains two checkpoint records, and a few more while a peer is fetching the oldest.
            // A power failure may restore one whose removal was not synced. The next checkpoint would remove
            // it, but an idle cluster makes none. Checkpoints may be more than one interval apart if votes
            // were lost.
            let bounded = node.retained_history().is_none_or(|kept| {
                kept.bases <= 2 + kept.held.max(1)
                    && kept.held <= MAX_RETAINED_CHECKPOINTS
                    && (kept.bases < 2 || (kept.blocks as u64) < height.number())
            });
            self.invariants.require(bounded, || {
                format!("{replica} retains too much in its journal: {:?}", node.retained_history())
            });
            let state = (height, node.application_digest(), node.state_root());
            let (other, expected) = *first.get_or_insert((replica, state));
            self.invariants.require(state == expected, || {
                format!(
                    "{replica} is idle at height {height}, but {other} is at height {} or has a different \
                     state",
                    expected.0
                )
            });
        }
    }

    /// Checks that each target that is not stopped has a plan that was decided after its last stop. The
    /// simulated queue is always long at the end of a run, so a plan is required.
    fn check_active_targets_have_plans(&mut self) {
        if self.scenario.telemetry.is_none() {
            return;
        }
        if self.invariants.checked_height() < self.invariants.committed_height_count() {
            *self.faults.entry("log not read to its end").or_default() += 1;
            return;
        }
        for index in 0..TARGET_NAMES.len() {
            let target = target(index);
            let (newest, planned) = self.invariants.newest_plan_status(&target);
            self.invariants.require(planned, || format!("{target} is not stopped and has no new plan"));
            for (replica, seat) in &self.participants {
                let Participant::Honest(node) = seat else { continue };
                if node.core().is_some() && self.scenario.is_correct(*replica) {
                    let known = node.newest_plan_seq(&target);
                    self.invariants.require(known == newest, || {
                        format!("{replica} has plan {known} as the newest for {target}, expected {newest}")
                    });
                }
            }
        }
    }
}
