//! Ends an epoch and derives the next epoch's initial state (rules FOLD-N1 to FOLD-N9).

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
    /// Applies a `Root` command, which ends the epoch if the root is valid (FOLD-N6). A standby root is
    /// stored for later instead.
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

    /// Returns the committee, operators and genesis digest against which the next root is verified.
    #[must_use]
    pub const fn before(&self) -> Before<'_> {
        Before { committee: &self.committee, operators: &self.operators, genesis: self.founding }
    }

    /// Returns the root that ended the epoch, if any. After that, further blocks do not change the state.
    #[must_use]
    pub fn next_root(&self) -> Option<&VerifiedRoot> {
        self.next.as_deref()
    }

    /// Returns this state with its epoch marked as ended by the root `next`.
    #[must_use]
    pub fn ended_by(self, next: VerifiedRoot) -> Self {
        Self { next: Some(Box::new(next)), ..self }
    }

    /// Returns this state with the cluster's history set: `founding` is the digest of the original genesis,
    /// and `former` lists the committees of earlier epochs, oldest first.
    #[must_use]
    pub fn after(self, founding: Digest, former: Vec<Committee>) -> Self {
        Self { founding, former, ..self }
    }

    /// Decodes the previous epoch's final state from its canonical bytes and returns this epoch's initial
    /// state. Advances `bytes` past the decoded state.
    ///
    /// # Errors
    /// Returns [`RestoreError`] if the bytes are not a valid state of the previous epoch.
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

    /// Converts the final state of an epoch into the initial state of the next epoch, which has the given
    /// committee and operators.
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
