//! Benchmarks the verification of evidence in the replicated state machine, for two contradicting statements
//! and for proposals with invalid certificates of increasing size.

use serde::Serialize;
use std::fmt;

use quorate_knowledge::evidence::{VerifiedEvidence, first_invalid_signature};
use quorate_runtime::clock::Stopwatch;
use quorate_types::{
    Committee, CommitteeSize, Digest, Epoch, Evidence, Height, ReplicaIndex, SecretKey, SignedStatement,
    StatementKind, View, statement_bytes,
};

const ITERATION_COUNT: u64 = 2_000;

#[derive(Debug, Serialize)]
pub struct EvidenceBenchResults {
    two_statements_us: u64,
    false_certificates: Vec<InvalidCertificateTimes>,
}

/// The verification times for a certificate whose last signature is invalid.
#[derive(Debug, Serialize)]
struct InvalidCertificateTimes {
    signatures: usize,
    /// The verification time in the replicated state machine, which is given the index of the invalid
    /// signature.
    fold_us: u64,
    /// The time in `quorate evidence verify`, which checks every signature.
    offline_us: u64,
}

impl fmt::Display for EvidenceBenchResults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "verifying two conflicting signed statements: {} us", self.two_statements_us)?;
        for InvalidCertificateTimes { signatures, fold_us, offline_us } in &self.false_certificates {
            write!(
                f,
                "\nverifying a proposal with {signatures} signatures: {fold_us} us in the \
                         replicated state machine, {offline_us} us offline"
            )?;
        }
        Ok(())
    }
}

struct BenchCommittee {
    keys: Vec<SecretKey>,
    committee: Committee,
}

impl BenchCommittee {
    fn new(replicas: u8) -> Self {
        let keys: Vec<_> = (1..=replicas).map(|seed| SecretKey::from_seed(&[seed; 32])).collect();
        let committee =
            Committee::new(Digest::ZERO, Epoch::new(1), keys.iter().map(SecretKey::public).collect());
        Self { keys, committee: committee.expect("the keys differ") }
    }

    fn sign(
        &self,
        signer: ReplicaIndex,
        kind: StatementKind,
        body: &impl borsh::BorshSerialize,
    ) -> SignedStatement {
        let body = borsh::to_vec(body).expect("writing to memory does not fail");
        let bytes = statement_bytes(kind, &self.committee.consensus_domain(), &body);
        SignedStatement { signature: self.keys[signer.as_usize()].sign(&bytes), bytes }
    }

    fn vote(&self, voter: ReplicaIndex, block: Digest) -> SignedStatement {
        self.sign(voter, StatementKind::Vote, &(View::new(1), Height::new(1), block))
    }

    /// Measures the verification of evidence that a leader proposed a certificate with one invalid signature.
    fn measure_invalid_certificate(&self, size: CommitteeSize) -> InvalidCertificateTimes {
        // The last voter signs another block, which makes its signature invalid in the certificate.
        let certified_block = Digest::ZERO;
        let other_block = Digest::of(b"");
        let mut votes = Vec::new();
        for voter in size.indices().take(size.quorum()) {
            let is_last = voter.as_usize() == size.quorum() - 1;
            let block = if is_last { other_block } else { certified_block };
            votes.push((voter, self.vote(voter, block).signature));
        }
        // A proposal carries the previous block's certificate and an optional timeout certificate.
        let quorum_certificate = (View::new(1), Height::new(1), certified_block, votes);
        let timeout_certificate = None::<()>;
        let certificates = borsh::to_vec(&(quorum_certificate, timeout_certificate));
        let certificates = certificates.expect("writing to memory does not fail");
        let view = View::new(2);
        let offender = size.leader(view);
        let proposal =
            self.sign(offender, StatementKind::Proposal, &(view, Digest::ZERO, Digest::of(&certificates)));
        let evidence = Evidence::InvalidCertificate { offender, proposal, certificates };
        // The fold is given the position of the invalid signature, whereas an offline check must find it.
        let fold_us = self.time_verification(&evidence, first_invalid_signature(&evidence, &self.committee));
        InvalidCertificateTimes {
            signatures: size.quorum(),
            fold_us,
            offline_us: self.time_verification(&evidence, None),
        }
    }

    /// Returns the mean verification time in microseconds. With an `index`, only that signature of a
    /// certificate is checked.
    fn time_verification(&self, evidence: &Evidence, index: Option<u16>) -> u64 {
        let clock = Stopwatch::start();
        for _ in 0..ITERATION_COUNT {
            VerifiedEvidence::verify_with_signature_index(evidence.clone(), index, &self.committee)
                .expect("it proves an offence");
        }
        clock.elapsed().as_millis() * 1_000 / ITERATION_COUNT
    }
}

/// Verifies each piece of evidence many times, and returns the mean times.
#[must_use]
pub fn measure() -> EvidenceBenchResults {
    let committee = BenchCommittee::new(4);
    let offender = ReplicaIndex::new(0);
    // The offender votes for two different blocks in one view.
    let vote = committee.vote(offender, Digest::ZERO);
    let conflicting_vote = committee.vote(offender, Digest::of(b""));
    let contradiction = Evidence::from_contradiction(offender, vote, conflicting_vote);
    let invalid_signature = None;
    let two_statements_us = committee.time_verification(&contradiction, invalid_signature);
    // Measure a small and a large committee.
    let false_certificates = [4, 31]
        .map(BenchCommittee::new)
        .map(|members| members.measure_invalid_certificate(members.committee.size()));
    EvidenceBenchResults { two_statements_us, false_certificates: false_certificates.into() }
}
