//! Replicas that leave, and a recovery root that was signed and then not needed.
//!
//! Invariants: the next epoch starts although each leaver stops as early as the product lets it, and no working replica is rolled back.

use super::{
    Epochs,
    events::Event,
    roots::{self, members_of, public},
};
use quorate_cycle::{Ending, EndingError, Role};
use quorate_documents::root::Recovery;
use quorate_types::{Digest, Height, UnixMillis};

/// How often each replica is shown the recovery root, in milliseconds.
const SHOWN_EVERY_MS: u64 = 4_000;

impl Epochs {
    /// Each leaver serves its ending to those who dial it, and stops once enough of the next committee say that they have it.
    pub(super) fn hand_over(&mut self) {
        let is_leaving = |who: &u8| {
            self.members[who].chain.role(public(*who)) == Role::Former && !self.members[who].is_gone
        };
        for leaver in Vec::from_iter(self.members.keys().copied().filter(is_leaving)) {
            let member = &self.members[&leaver];
            let has_it =
                |who: &u8| self.members.get(who).is_none_or(|it| it.is_up && it.epoch() >= member.epoch());
            if members_of(member.root()).into_iter().filter(has_it).count()
                >= member.chain.members_needed_to_leave()
            {
                self.members.entry(leaver).and_modify(|member| member.is_gone = true);
                self.told.handovers += 1;
                // What it has not sent yet ends with its process.
                self.events
                    .retain(|_, event| !matches!(event, Event::Arrive { from, .. } if *from == leaver));
                continue;
            }
            for to in member.chain.roots().former().last().map(|root| members_of(root)).unwrap_or_default() {
                self.push(5, Event::Tell { by: leaver, to });
            }
        }
    }

    /// A peer shows each working replica a recovery root from one height below its own.
    pub(super) fn show_unneeded_recovery(&mut self) -> Result<(), String> {
        if !self.now_ms.is_multiple_of(SHOWN_EVERY_MS) {
            return Ok(());
        }
        for (who, member) in self.members.iter_mut().filter(|(_, member)| member.closed.is_none()) {
            let progress = member.progress();
            let Some(height) = progress.height.previous().filter(|height| *height > Height::ZERO) else {
                continue;
            };
            let recovery = Recovery { height, state: Digest::ZERO, chunks: 1, bytes: 1 };
            let next = roots::next(member.root(), &[*who], UnixMillis::new(u64::MAX), Some(recovery));
            let ending = borsh::to_vec(&Ending::Lost { next }).expect("writing to memory does not fail");
            if !matches!(member.chain.follow(&ending, progress), Err(EndingError::WouldRollBack { .. })) {
                return Err(format!(
                    "{who} is rolled back to height {height} by a recovery root that was not needed"
                ));
            }
            self.told.refused_recoveries += 1;
        }
        Ok(())
    }
}
