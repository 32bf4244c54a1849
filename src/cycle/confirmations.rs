//! Confirms that waiting requests were committed in time (rule FOLD-O30).

use crate::{Cycle, CycleOutput};
use quorate_knowledge::log::{command::ControlCommand, confirmation::Confirmation};
use quorate_types::{Millis, UnixMillis};

/// How long a replica waits before it repeats a confirmation that was not logged. A full queue may have dropped it.
const REPEAT_AFTER: Millis = Millis::from_secs(5);

impl Cycle {
    /// Signs and submits a confirmation, if one is due at local time `now`.
    pub(crate) fn confirm_waiting_requests(&mut self, now: UnixMillis) {
        let Some(through) = self.state.due_confirmation(self.me, now) else { return };
        let (confirmed, confirmed_at) = self.last_confirmation;
        if through > confirmed || now.since(confirmed_at) > REPEAT_AFTER {
            self.last_confirmation = (through, now);
            let confirmation = Confirmation::sign(self.me, now, through, &self.committee, &self.key);
            self.outputs.push_back(CycleOutput::Submit(ControlCommand::Confirmation(confirmation).encode()));
        }
    }
}
