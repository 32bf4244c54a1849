//! Certificates, which prove that a quorum of distinct replicas signed a statement. The verifier supplies the
//! committee and the threshold, and never takes them from the message.

use borsh::{BorshDeserialize, BorshSerialize};

use quorate_types::{
    Committee, Digest, Height, Protocol, ReplicaIndex, Signature, StatementKind, View, statement_bytes,
};

/// A value whose signatures have been verified against the committee. Only this crate can create one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verified<T>(T);

impl<T> Verified<T> {
    /// Marks a value as verified without checking it. The caller must already have verified each of its
    /// parts.
    pub(crate) const fn new_unchecked(value: T) -> Self {
        Self(value)
    }

    /// Returns a reference to the verified value.
    pub const fn get(&self) -> &T {
        &self.0
    }

    /// Returns the value without the `Verified` wrapper.
    pub fn into_inner(self) -> T {
        self.0
    }
}

/// A block's ID, which certificates use to refer to it.
pub type BlockId = Digest;

/// The reason why a certificate or signed message failed verification.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConsensusVerifyError {
    #[error("{0} is not in the committee")]
    Stranger(ReplicaIndex),
    #[error("the certificate's signers are not sorted, or one appears twice")]
    SignersOutOfOrder,
    /// There are too few or too many signers.
    #[error("the certificate has {got} signers but needs between {needed} and {most}")]
    WrongCount { got: usize, needed: usize, most: usize },
    #[error("the signature of {0} does not verify")]
    BadSignature(ReplicaIndex),
    #[error("a certificate for view 0 must be this epoch's genesis certificate")]
    NotGenesis,
    /// The QC inside a timeout or timeout certificate is not from the highest QC view that the signers
    /// reported.
    #[error("the embedded quorum certificate is not from the highest view that the signers reported")]
    HighestNotProven,
    /// An embedded certificate is not from an earlier view than the message that it justifies.
    #[error("the embedded certificate must be from an earlier view")]
    FromTheFuture,
    /// A checkpoint or prepared block comes with a certificate for a different block.
    #[error("the attached certificate is for a different block")]
    AnotherBlock,
}

/// Returns the kind of vote that certifies a block: a vote in HotStuff, or a commit in PBFT.
pub(crate) const fn vote_kind(protocol: Protocol) -> StatementKind {
    match protocol {
        Protocol::HotStuff2 | Protocol::ChainedHotStuff => StatementKind::Vote,
        Protocol::Pbft => StatementKind::Commit,
    }
}

#[cfg(any(test, feature = "testing"))]
pub(crate) fn vote_statement(committee: &Committee, view: View, height: Height, block: BlockId) -> Vec<u8> {
    bytes_to_sign(committee, vote_kind(committee.protocol()), &(view, height, block))
}

pub(crate) fn timeout_statement(committee: &Committee, view: View, high_qc_view: View) -> Vec<u8> {
    bytes_to_sign(committee, StatementKind::Timeout, &(view, high_qc_view))
}

pub(crate) fn proposal_statement(
    committee: &Committee,
    view: View,
    block: BlockId,
    certificates: Digest,
) -> Vec<u8> {
    bytes_to_sign(committee, StatementKind::Proposal, &(view, block, certificates))
}

pub(crate) fn bytes_to_sign<T: BorshSerialize>(
    committee: &Committee,
    kind: StatementKind,
    body: &T,
) -> Vec<u8> {
    let body = borsh::to_vec(body).expect("writing to memory does not fail");
    statement_bytes(kind, &committee.consensus_domain(), &body)
}

/// A quorum's votes for one block in one view. Two certificates for the same view and block are equivalent,
/// even if their signers differ.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct QuorumCertificate {
    /// The view of the votes.
    pub view: View,
    /// The block's height.
    pub height: Height,
    /// The ID of the certified block.
    pub block: BlockId,
    /// The votes' signatures, sorted by signer. It is empty for genesis.
    pub signatures: Vec<(ReplicaIndex, Signature)>,
}

impl QuorumCertificate {
    /// Returns the certificate of the epoch's genesis block, which every replica can compute (rule CONS-E1).
    #[must_use]
    pub fn genesis(committee: &Committee) -> Self {
        let epoch = ("quorate genesis", committee.cluster(), committee.epoch());
        // A later epoch continues from the previous one's final height and state, which its ID covers.
        let (height, block) = match committee.origin() {
            Some(origin) => (origin.start_height(), Digest::of_value(&(epoch, origin))),
            None => (Height::ZERO, Digest::of_value(&epoch)),
        };
        Self { view: View::ZERO, height, block, signatures: Vec::new() }
    }

    /// Returns whether both certificates are for the same block in the same view.
    #[must_use]
    pub fn certifies_same_block(&self, other: &Self) -> bool {
        (self.view, self.height, self.block) == (other.view, other.height, other.block)
    }

    /// Verifies that a quorum of distinct committee members signed the certificate.
    ///
    /// # Errors
    /// Returns [`ConsensusVerifyError`] if the signer list or a signature is invalid, or if a certificate for
    /// view 0 is not genesis.
    pub fn verify(self, committee: &Committee) -> Result<Verified<Self>, ConsensusVerifyError> {
        if self.view == View::ZERO {
            let genesis = Self::genesis(committee);
            return if self == genesis { Ok(Verified(self)) } else { Err(ConsensusVerifyError::NotGenesis) };
        }
        self.check_votes(committee, vote_kind(committee.protocol()))?;
        Ok(Verified(self))
    }

    /// Checks that a quorum of distinct members signed votes of this kind.
    pub(crate) fn check_votes(
        &self,
        committee: &Committee,
        kind: StatementKind,
    ) -> Result<(), ConsensusVerifyError> {
        check_signers(committee, self.signatures.iter().map(|(signer, _)| *signer))?;
        let statement = bytes_to_sign(committee, kind, &(self.view, self.height, self.block));
        self.signatures
            .iter()
            .try_for_each(|(signer, signature)| check_signature(committee, *signer, &statement, signature))
    }
}

/// One replica's entry in a timeout certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct SignedTimeoutView {
    /// The replica that timed out.
    pub signer: ReplicaIndex,
    /// The view of the signer's highest QC.
    pub high_qc_view: View,
    /// The signature over the view that timed out and `high_qc_view`.
    pub signature: Signature,
}

/// A quorum's timeouts for one view, with the highest QC among them.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct TimeoutCertificate {
    /// The view that timed out.
    pub view: View,
    /// The signers' entries, sorted by signer.
    pub timeouts: Vec<SignedTimeoutView>,
    /// The QC with the highest view that any signer reported.
    pub high_qc: QuorumCertificate,
}

impl TimeoutCertificate {
    /// Verifies that a quorum of distinct committee members signed, and that the QC is from the highest view
    /// that they reported.
    ///
    /// # Errors
    /// Returns [`ConsensusVerifyError`] if the signer list, a signature or the QC is invalid.
    pub fn verify(self, committee: &Committee) -> Result<Verified<Self>, ConsensusVerifyError> {
        check_signers(committee, self.timeouts.iter().map(|timeout| timeout.signer))?;
        let highest = self.timeouts.iter().map(|timeout| timeout.high_qc_view).max();
        if highest != Some(self.high_qc.view) {
            return Err(ConsensusVerifyError::HighestNotProven);
        }
        if self.high_qc.view >= self.view {
            return Err(ConsensusVerifyError::FromTheFuture);
        }
        for timeout in &self.timeouts {
            let statement = timeout_statement(committee, self.view, timeout.high_qc_view);
            check_signature(committee, timeout.signer, &statement, &timeout.signature)?;
        }
        self.high_qc.clone().verify(committee)?;
        Ok(Verified(self))
    }
}

impl Verified<TimeoutCertificate> {
    /// Returns the highest QC, which was verified as part of the timeout certificate.
    #[must_use]
    pub fn high_qc(&self) -> Verified<QuorumCertificate> {
        Verified(self.0.high_qc.clone())
    }
}

/// Returns the bytes to sign for a non-binding view change request (rule PBFT-V7). They start with a unique
/// prefix, so the signature is not valid for any other message or document.
pub(crate) fn suspicion_bytes(committee: &Committee, view: View) -> Vec<u8> {
    borsh::to_vec(&(b"quorate/suspicion/1\0", committee.consensus_domain(), view))
        .expect("writing to memory does not fail")
}

pub(crate) fn check_signature(
    committee: &Committee,
    signer: ReplicaIndex,
    statement: &[u8],
    signature: &Signature,
) -> Result<(), ConsensusVerifyError> {
    let key = committee.key(signer).ok_or(ConsensusVerifyError::Stranger(signer))?;
    key.verify(statement, signature).map_err(|_| ConsensusVerifyError::BadSignature(signer))
}

/// Checks that the signers are a quorum of committee members, in strictly ascending order so that none
/// appears twice.
pub(crate) fn check_signers(
    committee: &Committee,
    signers: impl Iterator<Item = ReplicaIndex>,
) -> Result<(), ConsensusVerifyError> {
    let signers: Vec<_> = signers.collect();
    let needed = committee.size().quorum();
    let most = committee.size().replicas();
    if !(needed..=most).contains(&signers.len()) {
        return Err(ConsensusVerifyError::WrongCount { got: signers.len(), needed, most });
    }
    if !signers.is_sorted_by(|earlier, later| earlier < later) {
        return Err(ConsensusVerifyError::SignersOutOfOrder);
    }
    match signers.iter().find(|signer| committee.key(**signer).is_none()) {
        Some(stranger) => Err(ConsensusVerifyError::Stranger(*stranger)),
        None => Ok(()),
    }
}
/// The result of counting a signed statement towards a certificate.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum TallyOutcome {
    /// The statement is new and was counted.
    Added,
    /// The same statement from this signer was already counted.
    Duplicate,
    /// The signer has already signed a different statement for the same slot or height.
    Contradiction,
}
