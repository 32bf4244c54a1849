//! The end of an epoch, and the next epoch's state (rules FOLD-N1 to FOLD-N9).

use super::{EvidenceLog, Parties, State, encoding::rules_of};
use crate::{
    fold::{
        conduct::is_standby,
        next_root::{check_ordered, judge_root},
        restore_error::RestoreError,
    },
    log::{change::Change, refusal::RootRefusal},
};
use quorate_documents::root::{Before, EpochParameters, Operators, VerifiedRoot};
use quorate_types::{Committee, CycleNumber, Digest, WindowIndex};

impl State {
    /// FOLD-N6.
    pub(super) fn take_root(&mut self, envelope: &[u8]) -> Change {
        if self.next.is_some() {
            return Change::RootRefused(RootRefusal::AlreadyEnded);
        }
        if self.has_conduct() && is_standby(envelope) {
            return self.take_standby(envelope);
        }
        let parties =
            Parties { genesis: &self.genesis, operators: &self.operators, committee: &self.committee };
        let judged = judge_root(envelope, parties, self.founding, &self.operations, self.agreed.now());
        match judged.and_then(|next| check_ordered(&next, parties).map(|()| next)) {
            Ok(next) => {
                self.next = Some(Box::new(next.clone()));
                Change::EpochEnded(Box::new(next))
            }
            Err(why) => Change::RootRefused(why),
        }
    }

    /// What the next root is judged by.
    #[must_use]
    pub const fn before(&self) -> Before<'_> {
        Before { committee: &self.committee, operators: &self.operators, genesis: self.founding }
    }

    /// The root that has ended the epoch, if one has: no further block changes anything.
    #[must_use]
    pub fn next_root(&self) -> Option<&VerifiedRoot> {
        self.next.as_deref()
    }

    /// The same state, which this root has ended.
    #[must_use]
    pub fn ended_by(self, next: VerifiedRoot) -> Self {
        Self { next: Some(Box::new(next)), ..self }
    }

    /// The same state in a cluster that was founded with this genesis, and had these committees before, the newest last.
    #[must_use]
    pub fn after(self, founding: Digest, former: Vec<Committee>) -> Self {
        Self { founding, former, ..self }
    }

    /// Reads the state in which the epoch before ended, from its canonical bytes, and moves past them: what this one begins with.
    ///
    /// # Errors
    /// [`RestoreError`] says what is wrong with the bytes.
    pub fn begun(&self, before: &VerifiedRoot, bytes: &mut &[u8]) -> Result<Self, RestoreError> {
        let mut ended = self.clone();
        ended.former.pop();
        ended.genesis.rules = rules_of(bytes).ok_or(RestoreError::Foreign)?;
        (ended.committee, ended.operators) = (before.committee().clone(), before.operators().clone());
        let mut begun = ended.restored(bytes)?.succeeded(self.committee.clone(), self.operators.clone());
        begun.genesis.rules = self.genesis.rules; // FOLD-N7
        begun.begin_with(EpochParameters::of(&self.genesis.parameters)); // FOLD-N9
        Ok(begun)
    }

    fn begin_with(&mut self, parameters: EpochParameters) {
        let before = self.genesis.parameters.window;
        self.genesis = self.genesis.clone().with(parameters);
        self.targets.forget_rosters();
        let window = self.genesis.parameters.window;
        if before != window {
            let resized = |old: WindowIndex| old.resized(before, window);
            self.windows.resize(resized);
            self.memories.iter_mut().for_each(|memory| memory.resize_windows(resized));
            self.targets.resize_windows(resized);
        }
    }

    /// What the epoch of this committee and these operators begins with, when the one before it ended in this state.
    #[must_use]
    pub fn succeeded(mut self, committee: Committee, operators: Operators) -> Self {
        self.agreed = self.agreed.succeeded(&self.committee, &committee); // FOLD-N1
        self.windows.forget_reports(); // FOLD-N2
        self.evidence = EvidenceLog::default(); // FOLD-N4
        let ended =
            Parties { genesis: &self.genesis, operators: &self.operators, committee: &self.committee };
        self.conduct.succeed(ended, Parties { operators: &operators, committee: &committee, ..ended }); // COND-G5
        let owner = |operators: &Operators, key| Some(operators.by_key(key)?.owner.clone());
        let before = std::mem::replace(&mut self.operators, operators);
        let stays = |key| owner(&self.operators, key).is_some_and(|now| owner(&before, key) == Some(now));
        self.operations.succeed(stays); // FOLD-N5
        self.former.push(std::mem::replace(&mut self.committee, committee)); // FOLD-N3
        self.next = None;
        self.targets.recount_all();
        let leap = self.committee.origin().map_or(0, |origin| origin.leap);
        if leap > 0 {
            self.cycle = CycleNumber::new(self.cycle.number().saturating_add(leap)); // FOLD-N8
            self.operations.hold_after_loss(&self.genesis, self.agreed.now()); // FOLD-N8
        }
        self
    }
}
