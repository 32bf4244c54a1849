//! A statement of conduct: one replica's signed totals of what it has counted of its peers in this epoch.
//!
//! It proves nothing but that its signer said so. Invariant: the signature covers the totals by their digest, so that two statements
//! on one window make small evidence.

use borsh::{BorshDeserialize, BorshSerialize};
use strum::VariantArray as _;

use quorate_types::{
    Committee, CommitteeSize, ConductCounter, ConductCounts, Digest, ReplicaIndex, SecretKey, Signature,
    SignedStatement, StatementKind, WindowIndex, statement_bytes,
};

/// A peer, a counter and its count.
const COUNT_BYTES: usize = 2 + 1 + 8;

/// What is signed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ConductHeader {
    /// Who has counted.
    pub observer: ReplicaIndex,
    /// Up to which window.
    pub window: WindowIndex,
    /// SHA-256 of the totals' bytes.
    pub totals: Digest,
}

impl ConductHeader {
    fn bytes(&self, committee: &Committee) -> Vec<u8> {
        let body = borsh::to_vec(self).expect("writing to memory does not fail");
        statement_bytes(StatementKind::Conduct, &committee.domain(0), &body)
    }
}

/// A header with a signature that may be its observer's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct SignedConduct {
    /// The header.
    pub header: ConductHeader,
    /// The signature.
    pub signature: Signature,
}

impl SignedConduct {
    /// Whether the observer that it names has signed it, in this committee.
    #[must_use]
    pub fn verifies(&self, committee: &Committee) -> bool {
        let key = committee.key(self.header.observer);
        key.is_some_and(|key| key.verify(&self.header.bytes(committee), &self.signature).is_ok())
    }

    /// As evidence holds it.
    #[must_use]
    pub fn as_evidence(&self, committee: &Committee) -> SignedStatement {
        SignedStatement { bytes: self.header.bytes(committee), signature: self.signature }
    }
}

/// A statement as it is ordered.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ConductStatement {
    /// Who says it, and of which window.
    pub signed: SignedConduct,
    /// The bytes of its [`ConductCounts`].
    pub totals: Vec<u8>,
}

impl ConductStatement {
    /// Signs totals. An honest replica gives those of [`ConductCounts`], and no others.
    ///
    /// # Panics
    /// Never: writing to memory does not fail.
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
        Self { signed: SignedConduct { header, signature: key.sign(&header.bytes(committee)) }, totals }
    }

    /// The totals, unless they are such as no honest member of a committee of this size signs: too large, malformed, or about
    /// itself or a stranger.
    #[must_use]
    pub fn read(&self, size: CommitteeSize) -> Option<ConductCounts> {
        let most = size_of::<u32>() + size.replicas() * ConductCounter::VARIANTS.len() * COUNT_BYTES;
        let totals: ConductCounts =
            borsh::from_slice(self.totals.get(..).filter(|it| it.len() <= most)?).ok()?;
        let is_peer =
            |peer: ReplicaIndex| peer != self.signed.header.observer && peer.as_usize() < size.replicas();
        let is_sound = totals.iter().all(|(peer, _, count)| is_peer(peer) && count > 0);
        is_sound.then_some(totals)
    }
}
