//! Conduct statements: one replica's signed totals of the counters that it keeps about its peers in this
//! epoch.
//!
//! A statement proves only that its signer made the claim. Invariant: the signature covers the digest of the
//! totals, so evidence made from two statements for one window is small.

use borsh::{BorshDeserialize, BorshSerialize};
use strum::VariantArray as _;

use quorate_types::{
    Committee, CommitteeSize, ConductCounter, ConductCounts, Digest, ReplicaIndex, SecretKey, Signature,
    SignedStatement, StatementKind, WindowIndex, statement_bytes,
};

/// The encoded size of one conduct counter: a peer index, a counter kind and a count.
const ENCODED_COUNTER_BYTES: usize = 2 + 1 + 8;

/// The signed part of a replica's message with its counters about its peers' conduct.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ConductHeader {
    /// The replica that collected the counters.
    pub observer: ReplicaIndex,
    /// The last window that the cumulative counters cover.
    pub window: WindowIndex,
    /// The SHA-256 digest of the encoded counters.
    pub totals: Digest,
}

impl ConductHeader {
    fn signed_bytes(&self, committee: &Committee) -> Vec<u8> {
        let body = borsh::to_vec(self).expect("writing to memory does not fail");
        statement_bytes(StatementKind::Conduct, &committee.domain(0), &body)
    }
}

/// The header of a replica's counters about its peers' conduct, with a signature that has not necessarily
/// been verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct SignedConduct {
    pub header: ConductHeader,
    /// The observer's signature over the header.
    pub signature: Signature,
}

impl SignedConduct {
    /// Returns whether the signature is valid for the header's observer in this committee.
    #[must_use]
    pub fn has_valid_signature(&self, committee: &Committee) -> bool {
        let key = committee.key(self.header.observer);
        key.is_some_and(|key| key.verify(&self.header.signed_bytes(committee), &self.signature).is_ok())
    }

    /// Returns the signed bytes and the signature, in the form used in evidence.
    #[must_use]
    pub fn as_evidence(&self, committee: &Committee) -> SignedStatement {
        SignedStatement { bytes: self.header.signed_bytes(committee), signature: self.signature }
    }
}

/// A replica's signed counters about the behaviour of its peers, as submitted to consensus.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ConductStatement {
    /// The signed header, which names the observer and the window.
    pub signed: SignedConduct,
    /// The encoded [`ConductCounts`].
    pub totals: Vec<u8>,
}

impl ConductStatement {
    /// Encodes and signs a replica's cumulative counters about its peers. An honest replica always passes a
    /// [`ConductCounts`].
    #[must_use]
    pub fn sign(
        observer: ReplicaIndex,
        window: WindowIndex,
        totals: &impl BorshSerialize,
        committee: &Committee,
        key: &SecretKey,
    ) -> Self {
        let totals = borsh::to_vec(totals).expect("writing to memory does not fail");
        let header = ConductHeader { observer, window, totals: Digest::of(&totals) };
        Self {
            signed: SignedConduct { header, signature: key.sign(&header.signed_bytes(committee)) },
            totals,
        }
    }

    /// Decodes the signer's counters about its peers. Returns `None` if no honest replica would sign them:
    /// they are too large or malformed, list a count of zero, or are about the signer itself or a replica
    /// outside the committee.
    #[must_use]
    pub fn decode_totals(&self, size: CommitteeSize) -> Option<ConductCounts> {
        // The encoding is a length prefix and at most one entry for each replica and counter.
        let max_bytes =
            size_of::<u32>() + size.replicas() * ConductCounter::VARIANTS.len() * ENCODED_COUNTER_BYTES;
        if self.totals.len() > max_bytes {
            return None;
        }
        let totals: ConductCounts = borsh::from_slice(&self.totals).ok()?;
        let is_peer =
            |peer: ReplicaIndex| peer != self.signed.header.observer && peer.as_usize() < size.replicas();
        // An honest replica omits the counters that are zero.
        let is_sound = totals.iter().all(|(peer, _, count)| is_peer(peer) && count > 0);
        is_sound.then_some(totals)
    }
}
