//! Tests for requests that wait for confirmations (rule FOLD-O30).

use super::{
    operators::{OPERATOR_ANA, operator_refusal, resume, stop},
    *,
};
use crate::{
    log::refusal::OperatorRefusal,
    operator_request::{OperatorAction, OperatorRequest},
};
use quorate_documents::fixtures::operator_keys;

const EXPIRY_SECS: u64 = START_SECS + 300;

impl FoldHarness {
    fn submit_expiring(&mut self, counter: u64, action: OperatorAction) -> AppliedChanges {
        let request =
            OperatorRequest { expires_at: unix_secs(EXPIRY_SECS), ..self.build_request(action, counter) };
        let envelope = request.sign(&operator_keys()[OPERATOR_ANA]).to_json();
        self.apply_unconfirmed(ControlCommand::OperatorRequest { envelope })
    }

    fn submit_clocks_alone(&mut self, seconds: u64) -> Vec<AppliedChanges> {
        (0..4)
            .map(|replica| self.apply_unconfirmed(self.clock_command(replica, unix_secs(seconds))))
            .collect()
    }

    fn is_pool_stopped(&self) -> bool {
        self.state.operator_state().target(1).is_some_and(crate::fold::TargetControls::is_stopped)
    }
}

fn with_waiting_resume() -> FoldHarness {
    let mut replicas = FoldHarness::with_agreed_time(4);
    replicas.submit_expiring(1, stop(&["pool"]));
    assert!(replicas.is_pool_stopped(), "a stop never waits");
    assert_eq!(replicas.submit_expiring(2, resume(&["pool"])).changes, []);
    replicas
}

#[test]
fn a_resume_needs_confirmations_from_f_plus_one_replicas_and_survives_a_restart() {
    let mut replicas = with_waiting_resume();
    let now = unix_secs(START_SECS);
    let repeated =
        Confirmation::sign(replica_index(0), now, 1, replicas.state.committee(), &replicas.keys[0]);
    let forged = Confirmation::sign(replica_index(1), now, 1, replicas.state.committee(), &replicas.keys[0]);
    let earlier = Confirmation::sign(replica_index(2), now, 0, replicas.state.committee(), &replicas.keys[2]);
    for confirmation in [repeated.clone(), repeated, forged, earlier] {
        replicas.apply_unconfirmed(ControlCommand::Confirmation(confirmation));
        assert!(replicas.is_pool_stopped());
    }
    let written = borsh::to_vec(&replicas.state).expect("in memory");
    replicas.state = replicas.state.decode_state(&mut &written[..]).expect("the encoded state is valid");
    replicas.confirm(3, now);
    assert!(!replicas.is_pool_stopped());
}

#[test]
fn a_resume_that_is_committed_after_its_expiry_is_refused_although_one_replica_confirms_it() {
    let mut replicas = with_waiting_resume();
    replicas.confirm(0, unix_secs(START_SECS));
    // These times were queued during the outage.
    replicas.submit_clocks_alone(START_SECS + 10);
    for replica in 1..4 {
        assert_eq!(replicas.confirm(replica, unix_secs(EXPIRY_SECS + 60)).changes, []);
    }
    let refusal = replicas.submit_clocks_alone(EXPIRY_SECS + 60).iter().find_map(operator_refusal);
    assert!(matches!(refusal, Some(OperatorRefusal::Expired { .. })), "{refusal:?}");
    assert!(replicas.is_pool_stopped());
}

#[test]
fn a_later_stop_overtakes_a_waiting_resume() {
    let mut replicas = with_waiting_resume();
    replicas.submit_expiring(3, stop(&["pool"]));
    replicas.confirm(0, unix_secs(START_SECS));
    assert!(operator_refusal(&replicas.confirm(1, unix_secs(START_SECS))).is_some());
    assert!(replicas.is_pool_stopped());
}
