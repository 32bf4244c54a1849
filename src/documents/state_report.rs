//! A state report: an agent's signed list of the observed states of its targets.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use crate::{plan::DesiredState, receipt::ReceiptError};
use quorate_types::{
    CycleNumber, Digest, Envelope, KeyId, Millis, PublicKey, SecretKey, TargetId, UnixMillis, encode_pae,
    from_strict_json,
};

pub const STATE_REPORT_TYPE: &str = "application/vnd.quorate.state-report.v1+json";

/// The maximum number of targets in one state report from an agent, which keeps the report within the 64 KiB
/// document limit.
pub const MAX_REPORTED_TARGETS: usize = 192;

/// How long an agent's state report stays valid after it is signed. Without this limit, a replica could hold
/// the report back and submit it much later.
pub const STATE_REPORT_LIFETIME: Millis = Millis::from_secs(120);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TargetReadResult {
    /// The target was in this state.
    State(DesiredState),
    /// The agent serves the target but has no state to report. Either the target is stateless (task retries
    /// and notifications), or a receipt already contains its newest state.
    Served,
    /// The agent could not read the target.
    Unreadable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TargetObservation {
    /// The sequence number of the target's newest plan according to the agent's newest head, or 0 if there is
    /// none.
    pub seq: CycleNumber,
    /// The time at which the read started, by the agent's clock.
    pub at: UnixMillis,
    /// The result of reading the target.
    pub found: TargetReadResult,
}

/// The body of a state report, which lists the observed states of an agent's targets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StateReport {
    /// The format's version: 1.
    pub v: u32,
    pub cluster: Digest,
    /// The time of signing, by the agent's clock.
    pub at: UnixMillis,
    /// The observed state of each target, for at most [`MAX_REPORTED_TARGETS`] targets.
    pub targets: BTreeMap<TargetId, TargetObservation>,
}

impl StateReport {
    #[must_use]
    pub fn sign(&self, key: &SecretKey) -> Envelope {
        let body = serde_json::to_vec(self).expect("integers and strings are valid JSON");
        let signature = key.sign(&encode_pae(STATE_REPORT_TYPE, &body));
        Envelope::new(STATE_REPORT_TYPE, body, vec![(key.public().id(), signature)])
    }
}

/// A state report with a valid signature by a key that is bound to at least one of its targets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedStateReport {
    report: StateReport,
    signer: KeyId,
    envelope: Envelope,
}

impl VerifiedStateReport {
    /// Verifies a state report's JSON envelope. `agents` returns the keys that are bound to a target. The
    /// signer need be bound to only one of the report's targets, so the caller must check it for each target
    /// that it uses.
    pub fn verify<'a, K: Iterator<Item = &'a PublicKey>>(
        envelope: &[u8],
        agents: impl Fn(&TargetId) -> Option<K>,
        cluster: Digest,
    ) -> Result<Self, ReceiptError> {
        let envelope = Envelope::from_json(envelope)?;
        let report: StateReport = from_strict_json(envelope.unverified_body())
            .map_err(|error| ReceiptError::Body(error.to_string()))?;
        if report.v != 1 || report.targets.len() > MAX_REPORTED_TARGETS {
            return Err(ReceiptError::Body(format!(
                "a state report must have format version 1 and at most {MAX_REPORTED_TARGETS} targets"
            )));
        }
        // The signer may be any agent of a target that the report names.
        let keys: BTreeMap<KeyId, &PublicKey> =
            report.targets.keys().filter_map(agents).flatten().map(|key| (key.id(), key)).collect();
        let signatures_needed = 1;
        let signed = envelope.verify(STATE_REPORT_TYPE, keys.into_values(), signatures_needed)?;
        let [signer] = signed.signers[..] else {
            return Err(ReceiptError::Signatures(signed.signers.len()));
        };
        if report.cluster != cluster {
            return Err(ReceiptError::WrongCluster { got: report.cluster, expected: cluster });
        }
        Ok(Self { report, signer, envelope })
    }

    /// Returns the state report's body. It may list targets for which the signer is not an authorized agent.
    #[must_use]
    pub const fn report(&self) -> &StateReport {
        &self.report
    }

    #[must_use]
    pub const fn signer(&self) -> KeyId {
        self.signer
    }

    #[must_use]
    pub const fn envelope(&self) -> &Envelope {
        &self.envelope
    }
}

#[cfg(test)]
mod tests {
    use super::{
        MAX_REPORTED_TARGETS, StateReport, TargetObservation, TargetReadResult, VerifiedStateReport,
    };
    use crate::{
        fixtures::{agent_key, replica_keys},
        plan::DesiredState,
    };
    use quorate_types::{CycleNumber, Digest, ShortName, TargetId, UnixMillis};

    #[test]
    fn the_largest_report_verifies_only_for_its_key_and_cluster() {
        let choice = ShortName::new(&"c".repeat(64)).expect("a valid name");
        let at = UnixMillis::new(9_999_999_999_999);
        let found = TargetReadResult::State(DesiredState::Chosen { choice });
        let observation = TargetObservation { seq: CycleNumber::new(1 << 40), at, found };
        let name = |nth| TargetId::new(format!("{nth:0128}")).expect("a valid name");
        let targets = (0..MAX_REPORTED_TARGETS).map(|nth| (name(nth), observation)).collect();
        let envelope = StateReport { v: 1, cluster: Digest::ZERO, at, targets }.sign(&agent_key()).to_json();
        let verify = |key: quorate_types::PublicKey, cluster| {
            VerifiedStateReport::verify(&envelope, |_| Some(std::iter::once(&key)), cluster).map(drop)
        };
        assert_eq!(verify(agent_key().public(), Digest::ZERO), Ok(()));
        assert!(verify(replica_keys()[0].public(), Digest::ZERO).is_err());
        assert!(verify(agent_key().public(), Digest::of(b"other")).is_err());
    }
}
