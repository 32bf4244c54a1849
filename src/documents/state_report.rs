//! A state report: an agent's signed list of the states in which it found its targets.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use crate::{plan::DesiredState, receipt::ReceiptError};
use quorate_types::{
    CycleNumber, Digest, Envelope, KeyId, Millis, PublicKey, SecretKey, TargetId, UnixMillis,
    from_strict_json, pae,
};

/// The DSSE type of a state report.
pub const STATE_REPORT_TYPE: &str = "application/vnd.quorate.state-report.v1+json";

/// The most targets in one report, so that it fits into a document's 64 KiB.
pub const MAX_REPORTED_TARGETS: usize = 192;

/// For how long after its signing a report counts. A replica could otherwise keep one and order it much later.
pub const STATE_REPORT_LIFETIME: Millis = Millis::from_secs(120);

/// What an agent found when it looked at a target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Found {
    /// The target was in this state.
    State(DesiredState),
    /// The agent serves the target and has no state to report: tasks and notices have none, and a receipt has the newest one.
    Served,
    /// The agent could not read the target.
    Unreadable,
}

/// One look at a target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Observation {
    /// The sequence number of the target's newest plan in the agent's head, or 0.
    pub seq: CycleNumber,
    /// When the read began, by the agent's clock.
    pub at: UnixMillis,
    /// The result.
    pub found: Found,
}

/// A state report's body.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StateReport {
    /// The format's version: 1.
    pub v: u32,
    /// The cluster.
    pub cluster: Digest,
    /// When it was signed, by the agent's clock.
    pub at: UnixMillis,
    /// At most [`MAX_REPORTED_TARGETS`] observations.
    pub targets: BTreeMap<TargetId, Observation>,
}

impl StateReport {
    /// Signs it.
    ///
    /// # Panics
    /// Never: the fields are integers and strings.
    #[must_use]
    pub fn sign(&self, key: &SecretKey) -> Envelope {
        let body = serde_json::to_vec(self).expect("integers and strings are valid JSON");
        let signature = key.sign(&pae(STATE_REPORT_TYPE, &body));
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
    /// Verifies an envelope's JSON. `agents` returns the keys that are bound to a target.
    ///
    /// # Errors
    /// [`ReceiptError`] says which check failed.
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
                "expected version 1 and at most {MAX_REPORTED_TARGETS} targets"
            )));
        }
        let keys: BTreeMap<KeyId, &PublicKey> =
            report.targets.keys().filter_map(agents).flatten().map(|key| (key.id(), key)).collect();
        let signed = envelope.verify(STATE_REPORT_TYPE, keys.into_values(), 1)?;
        let [signer] = signed.signers[..] else {
            return Err(ReceiptError::Signatures(signed.signers.len()));
        };
        if report.cluster != cluster {
            return Err(ReceiptError::WrongCluster { got: report.cluster, expected: cluster });
        }
        Ok(Self { report, signer, envelope })
    }

    /// Returns the body. The signer need not be bound to all of its targets.
    #[must_use]
    pub const fn report(&self) -> &StateReport {
        &self.report
    }

    /// Returns the key that signed it.
    #[must_use]
    pub const fn signer(&self) -> KeyId {
        self.signer
    }

    /// Returns the envelope that it came in.
    #[must_use]
    pub const fn envelope(&self) -> &Envelope {
        &self.envelope
    }
}

#[cfg(test)]
mod tests {
    use super::{Found, MAX_REPORTED_TARGETS, Observation, StateReport, VerifiedStateReport};
    use crate::{
        fixtures::{agent_key, replica_keys},
        plan::DesiredState,
    };
    use quorate_types::{CycleNumber, Digest, ShortName, TargetId, UnixMillis};

    #[test]
    fn the_largest_report_verifies_only_for_its_key_and_cluster() {
        let choice = ShortName::new(&"c".repeat(64)).expect("a valid name");
        let at = UnixMillis::new(9_999_999_999_999);
        let found = Found::State(DesiredState::Chosen { choice });
        let observation = Observation { seq: CycleNumber::new(1 << 40), at, found };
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
