//! Changes a target's stored mode, under rules 1 to 3. None of these functions changes a derived mode.

use super::{TargetControls, mode::TargetMode};
use crate::fold::authority::Withdrawal;
use quorate_documents::{head::Mode, policy::Target, rules::Rules};
use quorate_types::CycleNumber;

impl TargetMode {
    pub(super) const fn set_stored(&mut self, mode: Mode) {
        if let Self::Stored(stored) = self {
            *stored = mode;
        }
    }

    pub(super) fn raise_stored(&mut self, mode: Mode) {
        if let Self::Stored(stored) = self {
            *stored = mode.max(*stored);
        }
    }
}

impl TargetControls {
    /// Resets the state of a removed target that was added again under rules 2. If the target had a plan, that plan
    /// stays on hold (FOLD-F7).
    pub(in crate::fold) fn reset_for_readded_target(
        &mut self,
        target: &Target,
        rules: Rules,
        has_plan: bool,
    ) {
        let mode = TargetMode::Stored(if has_plan { self.mode() } else { Mode::Act });
        *self = Self { mode, resumed_in_cycle: self.resumed_in_cycle, ..Self::for_new_target(target, rules) };
    }

    /// Puts the newest plan on hold, so that agents no longer apply it (FOLD-S7).
    pub(in crate::fold) fn hold_plan(&mut self) {
        self.mode.raise_stored(Mode::Hold);
    }

    /// Makes the withdrawn plan `seq` valid again after it was reported as applied, unless the target was
    /// stopped since. Returns whether the plan is valid (FOLD-S7).
    pub(in crate::fold) fn reinstate_plan(&mut self, seq: CycleNumber) -> bool {
        let is_valid = !self.is_stopped() && self.resumed_in_cycle < seq;
        if is_valid {
            self.mode.set_stored(Mode::Act);
        }
        is_valid
    }

    /// Converts the stored mode to rules 4. A plan that is on hold stays withdrawn (FOLD-N11).
    pub(in crate::fold) fn start_deriving_mode(&mut self, has_plan: bool) {
        let published = self.mode();
        let is_withdrawn = has_plan && (published >= Mode::Hold || self.is_approval_denied());
        self.mode =
            TargetMode::Derived { published, withdrawal: is_withdrawn.then_some(Withdrawal::EarlierRules) };
    }
}
