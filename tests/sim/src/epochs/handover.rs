//! Simulates replicas that leave the committee, and a recovery root that was signed but turned out to be
//! unnecessary.
//!
//! Invariants: the next epoch starts even if each departing replica stops as early as production code allows,
//! and no healthy replica is rolled back.

use super::{
    EpochSimulation,
    events::EpochEvent,
    roots::{self, members_of, public_key},
};
use quorate_cycle::{EpochEndProof, EpochEndProofError, EpochRole};
use quorate_documents::root::RecoveryPoint;
use quorate_types::{Digest, Height, UnixMillis};

/// The interval at which each replica is offered the recovery root, in milliseconds.
const RECOVERY_OFFER_INTERVAL_MS: u64 = 4_000;

impl EpochSimulation {
    /// Lets each departing replica serve the proof of how its epoch ended, and stops the replica once enough
    /// members of the next committee have that proof.
    pub(super) fn hand_over_epoch(&mut self) {
        let is_leaving = |who: &u8| {
            self.members[who].chain.role(public_key(*who)) == EpochRole::Former && !self.members[who].is_gone
        };
        for leaver in Vec::from_iter(self.members.keys().copied().filter(is_leaving)) {
            let member = &self.members[&leaver];
            let has_it =
                |who: &u8| self.members.get(who).is_none_or(|it| it.is_up && it.epoch() >= member.epoch());
            if members_of(member.root()).into_iter().filter(has_it).count()
                >= member.chain.members_required_before_shutdown()
            {
                self.members.entry(leaver).and_modify(|member| member.is_gone = true);
                self.stats.handovers += 1;
                // Its undelivered messages are lost when its process exits.
                self.events
                    .retain(|_, event| !matches!(event, EpochEvent::Arrive { from, .. } if *from == leaver));
                continue;
            }
            for to in member.chain.roots().earlier_roots().last().map_or_default(|root| members_of(root)) {
                self.schedule_event(5, EpochEvent::SendEndProof { by: leaver, to });
            }
        }
    }

    /// Offers each healthy replica a recovery root one height below its committed height, and checks that it
    /// is rejected.
    pub(super) fn offer_unneeded_recovery(&mut self) -> Result<(), String> {
        if !self.now_ms.is_multiple_of(RECOVERY_OFFER_INTERVAL_MS) {
            return Ok(());
        }
        for (who, member) in self.members.iter_mut().filter(|(_, member)| member.closed.is_none()) {
            let progress = member.progress();
            let Some(height) = progress.height.previous().filter(|height| *height > Height::ZERO) else {
                continue;
            };
            let recovery = RecoveryPoint { height, state: Digest::ZERO, chunks: 1, bytes: 1 };
            let next =
                roots::next_root_envelope(member.root(), &[*who], UnixMillis::new(u64::MAX), Some(recovery));
            let ending =
                borsh::to_vec(&EpochEndProof::Lost { next }).expect("writing to memory does not fail");
            if !matches!(
                member.chain.advance_epoch(&ending, progress),
                Err(EpochEndProofError::WouldRollBack { .. })
            ) {
                return Err(format!(
                    "member {who} was rolled back to height {height} by an unnecessary recovery root"
                ));
            }
            self.stats.refused_recoveries += 1;
        }
        Ok(())
    }
}
