//! Ends an epoch and derives the next epoch's initial state (rules FOLD-N1 to FOLD-N9).
//!
//! # Epochs
//!
//! An epoch starts with the final state of the previous epoch (CONS-E3). Agreed time, windows, cycles, heads,
//! plans, operator decisions and counters all carry over, with these adjustments:
//!
//! - **FOLD-N1** The stored times (FOLD-T1) of the replicas that remain in the committee move to their new
//!   indexes.
//! - **FOLD-N2** Reports on open windows are discarded, because they name the previous epoch. Their replicas
//!   submit them again.
//! - **FOLD-N3** A logged plan keeps the certificate that the committee of its own epoch signed. A plan that
//!   was not logged in its epoch can never be logged (FOLD-P1).
//! - **FOLD-N4** Proofs against replicas are dropped, because they verify only in their own epoch. Standing
//!   carries over (COND-G5).
//! - **FOLD-N5** If an operator was removed or now acts for a different owner, their signatures for policy
//!   changes and their approvals of waiting plans no longer count. Their stops remain active. If an operator
//!   gets a different, limited scope, their signatures, approvals and votes are dropped.
//! - **FOLD-N6** A `Root` command ends the epoch at the end of its block ([`Change::EpochEnded`]) if the root
//!   succeeds the current root and has the owner signatures that each of the two roots requires. It is
//!   refused in these cases:
//!   - Another root has already ended the epoch.
//!   - Fewer current replicas remain than the next quorum, so the next epoch could not start without replicas
//!     that have never participated. A committee may always grow by one.
//!   - The root introduces newer rules or ends an epoch under rules 1, and fewer than a quorum of replicas
//!     have also signed it. A replica's signature confirms that its program version supports the root.
//!   - The root expires within a day.
//!   - Its rules are older than the current rules.
//!   - It lacks the owner of a current target or source, or has too few operators to approve the plans of a
//!     current policy.
//!   - It assigns another role to a bound agent key.
//! - **FOLD-N7** The epoch uses the rules version that its root names. If the version changes, detectors are
//!   reset. Under rules 4, a threshold or an expression that is firing keeps firing.
//! - **FOLD-N8** After a lost quorum, the epoch starts from the newest surviving state, which the recovery
//!   root identifies. Such a root is never ordered. Cycle numbers continue 2^32 above that state's, so that
//!   no new plan reuses the number of a lost plan. Every target is on hold until an operator of its owner
//!   resumes it, because a stop may have been lost.
//! - **FOLD-N9** Since rules 2, a root may change `window`, `series_limit` and `checkpoint_interval`. A new
//!   window length comes with the default timing parameters for that length. The first new window is the
//!   first that starts after all closed windows. Data stored for an old window is assigned to the new window
//!   in which the old one ended. Detectors are reset as in FOLD-N7.
//! - **FOLD-N10** A move to rules 4 changes what readings mean. So learned intervals are forgotten, except those of
//!   silent series, no plan is evaluated as worse than values from before the move,
//!   and counted events are dated at the start of their windows.
//! - **FOLD-N11** At a move to rules 4, a plan that is on hold stays withdrawn. A pause that is not manual is
//!   attributed to the newest plan if that is a pause, and else to the last applied one. A policy is identified by its
//!   name, because it may have been edited. If the newest plan is not applied, the recent ones from the last applied
//!   one on are assumed to roll back when stale. If that one is no longer known, then until the next receipt a plan that may
//!   not be applied puts the target on hold.
//! - **FOLD-N12** Under rules 4, a recovery makes the state of each running switch unknown. If it is next observed as
//!   paused, a lost plan may have paused it. That pause counts as manual, but pages like a policy's until it ends.
//!   A timed pause that is over during the recovery's stop is not rolled back, because that may have happened already.
//!
//! [`Change::EpochEnded`]: crate::log::change::FoldChange::EpochEnded

use super::{EpochContext, EvidenceLog, ReplicatedState, encoding::encoded_rules_version};
use crate::{
    fold::{
        conduct::contains_standby_root,
        next_root::{check_root_may_be_ordered, verify_next_root},
        restore_error::RestoreError,
        targets::VerifiedPlans,
    },
    log::{change::FoldChange, refusal::RootRefusal},
};
use quorate_documents::root::{EpochParameters, Operators, PredecessorRoot, VerifiedRoot};
use quorate_types::{Committee, CycleNumber, Digest, WindowIndex};

impl ReplicatedState {
    /// Applies a `Root` command, which ends the epoch if the root is valid (FOLD-N6). A standby root, which
    /// is signed in advance for a protocol switch, is queued instead.
    pub(super) fn apply_root(&mut self, envelope: &[u8]) -> FoldChange {
        if self.next_root.is_some() {
            return FoldChange::RootRefused(RootRefusal::AlreadyEnded);
        }
        if self.is_conduct_tracked() && contains_standby_root(envelope) {
            return self.apply_standby_root(envelope);
        }
        let parties =
            EpochContext { genesis: &self.genesis, operators: &self.operators, committee: &self.committee };
        let verified = verify_next_root(
            envelope,
            parties,
            self.initial_genesis_digest,
            &self.operations,
            self.agreed.now(),
        );
        match verified.and_then(|next| check_root_may_be_ordered(&next, parties).map(|()| next)) {
            Ok(next) => {
                self.next_root = Some(Box::new(next.clone()));
                FoldChange::EpochEnded(Box::new(next))
            }
            Err(why) => FoldChange::RootRefused(why),
        }
    }

    /// Returns the committee, operators and genesis digest against which the next root is verified.
    #[must_use]
    pub const fn as_predecessor(&self) -> PredecessorRoot<'_> {
        PredecessorRoot {
            committee: &self.committee,
            operators: &self.operators,
            genesis: self.initial_genesis_digest,
        }
    }

    /// Returns the root that ended the epoch, if any. After that, further blocks do not change the state.
    #[must_use]
    pub fn next_root(&self) -> Option<&VerifiedRoot> {
        self.next_root.as_deref()
    }

    /// Returns this state with its epoch marked as ended by the root `next`.
    #[must_use]
    pub fn with_next_root(self, next: VerifiedRoot) -> Self {
        Self { next_root: Some(Box::new(next)), ..self }
    }

    /// Returns this state with the cluster's history set: `initial_genesis_digest` is the digest of the
    /// original genesis, and `former_committees` lists the committees of earlier epochs, oldest first.
    #[must_use]
    pub fn with_history(self, initial_genesis_digest: Digest, former_committees: Vec<Committee>) -> Self {
        Self { initial_genesis_digest, former_committees, ..self }
    }

    /// Decodes the previous epoch's final state from its canonical bytes and returns this epoch's initial
    /// state. Advances `bytes` past the decoded state.
    ///
    /// # Errors
    /// Returns [`RestoreError`] if the bytes are not a valid state of the previous epoch.
    pub fn restore_from_previous_epoch(
        &self,
        before: &VerifiedRoot,
        bytes: &mut &[u8],
    ) -> Result<Self, RestoreError> {
        self.restore_from_previous_epoch_reusing(before, bytes, &|_| None)
    }

    /// Decodes the final state of the previous epoch, whose root is `before`, and converts it into the
    /// initial state of the epoch of `self`, under that epoch's rules and parameters. The signatures of the
    /// plans in `verified` are not checked again.
    pub fn restore_from_previous_epoch_reusing(
        &self,
        before: &VerifiedRoot,
        bytes: &mut &[u8],
        verified: VerifiedPlans<'_>,
    ) -> Result<Self, RestoreError> {
        // Decoding checks the bytes against the committee and rules, so use those of the previous epoch.
        let mut previous_epoch = self.clone();
        previous_epoch.former_committees.pop();
        previous_epoch.genesis.rules = encoded_rules_version(bytes).ok_or(RestoreError::Foreign)?;
        previous_epoch.committee = before.committee().clone();
        previous_epoch.operators = before.operators().clone();
        let mut next = previous_epoch
            .decode_state_reusing(bytes, verified)?
            .into_next_epoch(self.committee.clone(), self.operators.clone());

        // An upgrade to rules 4 converts the readings and the targets' modes.
        if self.genesis.rules.tracks_senders() && !next.genesis.rules.tracks_senders() {
            next.start_tracking_senders();
        }
        if self.genesis.rules.derives_modes() && !next.genesis.rules.derives_modes() {
            next.start_deriving_modes();
        }
        next.genesis.rules = self.genesis.rules; // FOLD-N7
        next.targets.add_targets(&next.genesis);
        next.update_authority_for_new_epoch();
        next.apply_epoch_parameters(EpochParameters::from_parameters(&self.genesis.parameters)); // FOLD-N9
        Ok(next)
    }

    /// Converts what the fold remembers about readings to rules 4 (FOLD-N10).
    fn start_tracking_senders(&mut self) {
        let now = self.now().unwrap_or_default();
        for history in &mut self.histories {
            history.forget_interval(now, &self.genesis.parameters);
        }
        self.targets.forget_baselines();
        self.sliding_counts.date_at_window_starts(self.genesis.parameters.window);
    }

    /// Applies the parameters of a new root. If the window length changes, converts every stored window index
    /// (FOLD-N9).
    fn apply_epoch_parameters(&mut self, parameters: EpochParameters) {
        let before = self.genesis.parameters.window;
        self.genesis = self.genesis.clone().with_epoch_parameters(parameters);
        self.targets.invalidate_metadata_digests();
        let window = self.genesis.parameters.window;
        if before != window {
            let resized = |old: WindowIndex| old.convert_length(before, window);
            self.windows.change_window_length(resized);
            self.histories.iter_mut().for_each(|history| history.resize_windows(resized));
            self.targets.resize_windows(resized);
        }
    }

    /// Converts the final state of an epoch into the initial state of the next epoch, which has the given
    /// committee and operators.
    #[must_use]
    pub fn into_next_epoch(mut self, committee: Committee, operators: Operators) -> Self {
        self.agreed = self.agreed.for_next_epoch(&self.committee, &committee); // FOLD-N1
        // FOLD-N2: the open reports name the previous epoch, so their replicas submit them again.
        self.windows.clear_reports();
        self.evidence = EvidenceLog::default(); // FOLD-N4: proofs verify only in their own epoch.
        let ended =
            EpochContext { genesis: &self.genesis, operators: &self.operators, committee: &self.committee };
        let next = EpochContext { operators: &operators, committee: &committee, ..ended };
        self.conduct.start_next_epoch(ended, next); // COND-G5
        let owner = |operators: &Operators, key| Some(operators.find_by_key(key)?.owner.clone());
        let former_operators = std::mem::replace(&mut self.operators, operators);

        // FOLD-N5: an operator's pending votes and signatures are dropped if a new scope might not allow
        // them.
        let is_newly_limited = |key| {
            let scope = self.operators.scope_of(key);
            !scope.is_unlimited() && scope != former_operators.scope_of(key)
        };
        for (key, _) in former_operators.iter() {
            if is_newly_limited(key) {
                self.conduct.drop_operator_vote(key);
            }
        }

        // FOLD-N5: signatures count for an owner, so they are also dropped if the operator has left or has
        // another owner.
        let has_same_owner = |key| {
            owner(&self.operators, key)
                .is_some_and(|new_owner| owner(&former_operators, key) == Some(new_owner))
        };
        self.operations.retain_pending_signatures(|key| !is_newly_limited(key) && has_same_owner(key));
        // FOLD-N3: logged plans keep the certificates of their own epoch.
        self.former_committees.push(std::mem::replace(&mut self.committee, committee));
        self.next_root = None;
        self.waiting.clear();
        self.targets.invalidate_changing_targets();

        // `leap` is the number of cycles to skip. It is zero unless this epoch recovers from a lost quorum.
        let leap = self.committee.origin().map_or(0, |origin| origin.leap);
        if leap > 0 {
            // FOLD-N8: no new plan may reuse the number of a lost one.
            self.cycle = CycleNumber::new(self.cycle.number().saturating_add(leap));
            // FOLD-N8: a stop may have been lost.
            self.operations.hold_after_quorum_loss(&self.genesis, self.agreed.now());
            self.targets.doubt_running_states(); // FOLD-N12: a lost plan may have paused a switch.
        }
        self.update_authority_for_new_epoch();
        self
    }
}
