//! Builds certificates from signatures over documents that each replica derives independently.
//!
//! Replicas exchange [`Endorsement`]s, which contain a signature and the document's digest but never the
//! document. A signature only counts if it covers exactly the bytes that this replica derived, so no peer can
//! make it certify a document that it would not have produced. Certification is independent of the consensus
//! protocol.
//!
//! - **CERT-1** A replica endorses one digest per subject. The digest is written to the journal before the
//!   signature is sent.
//! - **CERT-2** An endorsement counts if and only if its digest matches the locally derived document and its
//!   signature verifies over that document.
//! - **CERT-3** One endorsement counts per peer and subject. Endorsements that arrive early are buffered per
//!   peer. The lowest numbers are kept, so numbers far in the future cannot evict the ones needed next.
//!   Deriving a head drops the buffered endorsements of older heads of the same shard.
//! - **CERT-4** A quorum of matching endorsements forms the certificate, which is created once.
//! - **CERT-5** If a verified member endorses a different digest, this is reported once per peer and subject,
//!   and collection continues.
//! - **CERT-6** This replica has no record of what it derived for old plans and advice (shadow-mode plans),
//!   for a cycle in which it skipped plans, or for cycles that precede the checkpoint from which its state was
//!   restored. Unless it is still collecting signatures for the document, an endorsement of these is not verified,
//!   stored or reported. A restore discards the documents derived before it, and buffers the peers' endorsements
//!   until the documents are derived again.
//! - **CERT-7** An endorsement also carries a *pledge*: a signature over only the subject and digest. An
//!   endorsement without a valid pledge does not count. Third parties cannot verify the document signature
//!   because they lack the document. But two pledges from one replica with different digests for one subject
//!   are evidence that anyone can verify.

mod subject;

use borsh::{BorshDeserialize, BorshSerialize};
use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    sync::Arc,
};

use quorate_types::{
    Committee, Digest, Envelope, Evidence, KeyId, PublicKey, ReplicaIndex, SecretKey, Signature,
    SignedStatement, StatementKind, encode_pae, statement_bytes,
};
pub use subject::{EndorsementSubject, SubjectKind};

/// The minimum capacity per document kind. It limits both the documents that are collecting endorsements and
/// each peer's buffered early endorsements. Large clusters use a higher capacity, see
/// [`EndorsementCollector::set_documents_per_cycle`].
const MIN_COLLECTOR_CAPACITY: usize = 512;

/// The maximum number of documents per target, shard or policy for which signatures are collected at once. A
/// small limit is enough, because a plan expires within two or three control cycles and each head supersedes
/// the previous one.
const MAX_OPEN_DOCUMENTS_PER_NAME: usize = 16;

/// The number of endorsements (signatures on documents) remembered per peer that match no document derived by
/// this replica. They are remembered so that each is reported only once.
pub const MAX_UNMATCHED_ENDORSEMENTS: usize = 256;

/// The maximum number of documents per peer for which equivocation (endorsing two different digests) is
/// reported. The first report already proves the misbehaviour.
const MAX_EQUIVOCATIONS_PER_PEER: usize = 16;

/// The maximum length of the name in an [`EndorsementSubject`], which equals the maximum length of a target's
/// name.
pub const MAX_SUBJECT_NAME_BYTES: usize = 128;

/// One replica's signature over a document, which is identified by its digest.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Endorsement {
    pub subject: EndorsementSubject,
    /// SHA-256 of the document's body.
    pub digest: Digest,
    pub signer: ReplicaIndex,
    /// The signature over the pre-authentication encoding of the document's body.
    pub signature: Signature,
    /// A second signature, over only the subject and digest, which anyone can verify without the document
    /// (rule CERT-7).
    pub pledge: Signature,
}

impl Endorsement {
    /// Signs a document as `signer`, which is a replica's index and its key.
    #[must_use]
    pub fn sign(
        subject: EndorsementSubject,
        document_type: &str,
        body: &[u8],
        committee: &Committee,
        signer: (ReplicaIndex, &SecretKey),
    ) -> Self {
        let (signer, key) = signer;
        Self::sign_with_digest(subject, document_type, body, Digest::of(body), committee, signer, key)
    }

    /// Creates an endorsement of `body`, whose digest is `digest`. It has two signatures: one on the
    /// document, for the certificate, and a pledge on only the subject and digest, which a peer can verify
    /// without the document.
    fn sign_with_digest(
        subject: EndorsementSubject,
        document_type: &str,
        body: &[u8],
        digest: Digest,
        committee: &Committee,
        signer: ReplicaIndex,
        key: &SecretKey,
    ) -> Self {
        let signature = key.sign(&encode_pae(document_type, body));
        let pledge = key.sign(&endorsement_signing_bytes(committee, &subject, digest));
        Self { subject, digest, signer, signature, pledge }
    }

    /// Returns the endorsement's signature over only its subject and digest, together with the signed bytes.
    fn signed_digest_statement(&self, committee: &Committee) -> SignedStatement {
        let bytes = endorsement_signing_bytes(committee, &self.subject, self.digest);
        SignedStatement { bytes, signature: self.pledge }
    }
}

/// Returns the bytes that [`Endorsement::pledge`] signs: the document's subject and digest, in a signing
/// domain that is independent of the consensus protocol.
#[must_use]
pub fn endorsement_signing_bytes(
    committee: &Committee,
    subject: &EndorsementSubject,
    digest: Digest,
) -> Vec<u8> {
    let body = borsh::to_vec(&(subject, digest)).expect("writing to memory does not fail");
    statement_bytes(StatementKind::Endorsement, &committee.domain(0), &body)
}

/// An event that the collector produces in response to an input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CertificationEvent {
    /// A quorum has endorsed the locally derived document.
    Certified { subject: EndorsementSubject, envelope: Envelope },
    /// A peer endorsed a document that this replica did not derive.
    Contradicted {
        /// The identifier of the disputed document.
        subject: EndorsementSubject,
        /// The peer that sent the conflicting endorsement.
        by: ReplicaIndex,
        /// The digest that the peer endorsed.
        theirs: Digest,
        /// The digest of the locally derived document, or `None` if no document was derived for the subject.
        ours: Option<Digest>,
    },
    /// Evidence that a replica signed two different digests for one subject (rule CERT-7).
    Proven(Evidence),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EndorsementError {
    #[error("{from} sent an endorsement that claims to be signed by {signer}")]
    InAnothersName { from: ReplicaIndex, signer: ReplicaIndex },
    /// The subject's name exceeds the length limit.
    #[error(
        "{0} sent an endorsement (a signature for a certificate) whose subject name is longer than \
         {MAX_SUBJECT_NAME_BYTES} bytes"
    )]
    NameTooLong(ReplicaIndex),
    #[error(
        "{0} sent an endorsement (a signature for a certificate) for a target or shard that this cluster \
         does not have"
    )]
    UnknownSubject(ReplicaIndex),
    /// A signature is invalid: either the one over the subject and digest, or the one over a document whose
    /// digest matches the local document.
    #[error("the endorsement from {0} has an invalid signature")]
    BadSignature(ReplicaIndex),
}

#[derive(Debug)]
struct PendingDocument {
    document_type: String,
    body: Vec<u8>,
    digest: Digest,
    signatures: BTreeMap<ReplicaIndex, Signature>,
    contradicted_by: BTreeMap<ReplicaIndex, Digest>,
    /// The first endorsement from each peer. Its signature over the document's identifier and digest has been
    /// verified. The values are boxed because each map node reserves space for eleven of them.
    first_endorsements: BTreeMap<ReplicaIndex, Box<Endorsement>>,
    certified: bool,
}

impl PendingDocument {
    /// Adds this replica's own endorsement.
    fn endorse(&mut self, own: Endorsement) {
        self.signatures.insert(own.signer, own.signature);
        self.first_endorsements.insert(own.signer, Box::new(own));
    }
}

#[derive(Debug)]
pub struct EndorsementCollector {
    committee: Arc<Committee>,
    me: ReplicaIndex,
    /// The locally derived documents for which endorsements are being collected.
    open: BTreeMap<EndorsementSubject, PendingDocument>,
    /// The sequence numbers of the documents for which endorsements are being collected, by kind and name.
    numbers: BTreeMap<(SubjectKind, String), BTreeSet<u64>>,
    /// The number of documents of each kind for which endorsements are being collected.
    open_of_kind: [usize; 3],
    /// The limit, per document kind, on the documents that are collecting endorsements and on each peer's
    /// buffered early endorsements.
    capacity: usize,
    /// Each peer's endorsements of documents that this replica has not derived yet, by kind.
    early: BTreeMap<(ReplicaIndex, SubjectKind), BTreeMap<EndorsementSubject, Endorsement>>,
    /// The last control cycle for which this replica has derived all its plans.
    last_derived_cycle: u64,
    /// The last control cycle for which this replica has no record of which documents it derived (rule
    /// CERT-6).
    forgotten_cycle: u64,
    /// Endorsements that match no local document and have already been reported.
    reported_unmatched_endorsements: BTreeMap<ReplicaIndex, BTreeMap<EndorsementSubject, Endorsement>>,
    /// For each peer, the documents for which it has already been reported to have endorsed two different
    /// digests.
    proven: BTreeMap<ReplicaIndex, BTreeSet<EndorsementSubject>>,
}

impl EndorsementCollector {
    #[must_use]
    pub const fn new(committee: Arc<Committee>, me: ReplicaIndex) -> Self {
        Self {
            committee,
            me,
            open: BTreeMap::new(),
            numbers: BTreeMap::new(),
            open_of_kind: [0; 3],
            capacity: MIN_COLLECTOR_CAPACITY,
            early: BTreeMap::new(),
            last_derived_cycle: 0,
            forgotten_cycle: 0,
            reported_unmatched_endorsements: BTreeMap::new(),
            proven: BTreeMap::new(),
        }
    }

    /// Sets the capacity so that the collector can hold the documents of two control cycles, if each cycle
    /// produces `documents` documents of each kind.
    pub fn set_documents_per_cycle(&mut self, documents: usize) {
        self.capacity = MIN_COLLECTOR_CAPACITY.max(2 * documents);
    }

    /// Returns the maximum number of documents of one kind for which endorsements are collected at once.
    #[must_use]
    pub const fn capacity(&self) -> usize {
        self.capacity
    }

    /// Endorses a locally derived document (rule CERT-1). Returns the endorsement and the events caused by
    /// buffered early endorsements. The caller must write the subject and digest to the journal before it
    /// broadcasts the endorsement.
    ///
    /// A repeated call for the same subject returns the same endorsement if the body is unchanged, and `None`
    /// otherwise. A replica never endorses two digests for one subject.
    pub fn endorse(
        &mut self,
        subject: &EndorsementSubject,
        document_type: &str,
        body: Vec<u8>,
        key: &SecretKey,
    ) -> Option<(Endorsement, Vec<CertificationEvent>)> {
        let digest = Digest::of(&body);
        if self.open.get(subject).is_some_and(|open| open.digest != digest) {
            return None;
        }
        let endorsement = Endorsement::sign_with_digest(
            subject.clone(),
            document_type,
            &body,
            digest,
            &self.committee,
            self.me,
            key,
        );
        self.open_subject(subject, document_type, body, digest).endorse(endorsement.clone());
        Some((endorsement, self.count_early_endorsements(subject)))
    }

    /// Starts collecting endorsements of a locally derived document, without endorsing it.
    pub fn start_collecting(
        &mut self,
        subject: &EndorsementSubject,
        document_type: &str,
        body: Vec<u8>,
    ) -> Vec<CertificationEvent> {
        let digest = Digest::of(&body);
        self.open_subject(subject, document_type, body, digest);
        self.count_early_endorsements(subject)
    }

    /// Returns the document that is collecting endorsements for `subject`. Adds it if it is new, which may
    /// evict an older one.
    fn open_subject(
        &mut self,
        subject: &EndorsementSubject,
        document_type: &str,
        body: Vec<u8>,
        digest: Digest,
    ) -> &mut PendingDocument {
        if !self.open.contains_key(subject) {
            self.evict_if_full(subject);
            self.numbers.entry((subject.kind, subject.of.clone())).or_default().insert(subject.number);
            self.open_of_kind[subject.kind as usize] += 1;
        }
        self.open.entry(subject.clone()).or_insert_with(|| PendingDocument {
            document_type: document_type.to_owned(),
            digest,
            body,
            signatures: BTreeMap::new(),
            contradicted_by: BTreeMap::new(),
            first_endorsements: BTreeMap::new(),
            certified: false,
        })
    }

    /// Counts the buffered endorsements that arrived before the document was derived. Returns the resulting
    /// events, including the certificate if a quorum has now signed.
    fn count_early_endorsements(&mut self, subject: &EndorsementSubject) -> Vec<CertificationEvent> {
        let buffered: Vec<Endorsement> =
            self.early.values_mut().filter_map(|of_peer| of_peer.remove(subject)).collect();
        if subject.kind == SubjectKind::Head {
            self.drop_early_endorsements_of_older_heads(subject);
        }
        let mut output = Vec::new();
        for early in buffered {
            // A buffered endorsement with an invalid signature is dropped, just like one that arrives later.
            output.extend(self.count_endorsement(early).unwrap_or_default());
        }
        output.extend(self.certify(subject));
        output
    }

    /// Drops the buffered endorsements of the heads that `head` supersedes in its shard (rule CERT-3).
    fn drop_early_endorsements_of_older_heads(&mut self, head: &EndorsementSubject) {
        let is_older = |early: &EndorsementSubject| early.of == head.of && early.number < head.number;
        for ((_, kind), of_peer) in &mut self.early {
            if *kind == SubjectKind::Head {
                of_peer.retain(|early, _| !is_older(early));
            }
        }
    }

    /// Processes an endorsement from a peer (rules CERT-2, CERT-3, CERT-7). It is counted if this replica has
    /// derived the document, reported if its cycle ended without that document, and otherwise buffered. A
    /// repeated endorsement is ignored, as is one for a cycle of which this replica no longer has a record
    /// (rule CERT-6). A second digest from the same signer for one subject is reported as equivocation.
    ///
    /// # Errors
    /// Returns [`EndorsementError`] if the sender is not the signer, the subject's name is too long, or a
    /// signature is invalid.
    pub fn receive(
        &mut self,
        from: ReplicaIndex,
        endorsement: Endorsement,
    ) -> Result<Vec<CertificationEvent>, EndorsementError> {
        if endorsement.signer != from {
            return Err(EndorsementError::InAnothersName { from, signer: endorsement.signer });
        }
        if endorsement.subject.of.len() > MAX_SUBJECT_NAME_BYTES {
            return Err(EndorsementError::NameTooLong(from));
        }
        let earlier = self.stored_endorsement(&endorsement);
        // Peers resend their endorsements after a reconnect.
        if earlier == Some(&endorsement) {
            return Ok(Vec::new());
        }
        let is_collecting = self.open.contains_key(&endorsement.subject);
        let is_too_old = !is_collecting && self.is_forgotten(&endorsement.subject);
        if is_too_old && earlier.is_none() {
            // CERT-6: neither a local document nor an earlier endorsement is left to compare it with.
            return Ok(Vec::new());
        }

        // The pledge is a signature on only the subject and digest, so it can be verified without the
        // document.
        let pledged = self.verify_pledge(&endorsement)?;
        if let Some(earlier) = earlier
            && earlier.digest != endorsement.digest
        {
            let evidence =
                Evidence::from_contradiction(from, earlier.signed_digest_statement(&self.committee), pledged);
            return self.report_equivocation(endorsement, evidence);
        }
        if is_collecting {
            let subject = endorsement.subject.clone();
            let mut output = self.count_endorsement(endorsement)?;
            output.extend(self.certify(&subject));
            Ok(output)
        } else if is_too_old {
            Ok(Vec::new()) // It was verified only to look for a contradiction.
        } else if self.is_in_completed_cycle(&endorsement.subject) {
            Ok(self.report_unmatched_endorsement(endorsement).into_iter().collect())
        } else {
            self.buffer_early_endorsement(endorsement);
            Ok(Vec::new())
        }
    }

    /// Verifies and returns the signer's pledge, which covers only the subject and digest (rule CERT-7).
    fn verify_pledge(&self, endorsement: &Endorsement) -> Result<SignedStatement, EndorsementError> {
        let pledged = endorsement.signed_digest_statement(&self.committee);
        let key = self.committee.key(endorsement.signer);
        if key.is_none_or(|key| key.verify(&pledged.bytes, &pledged.signature).is_err()) {
            return Err(EndorsementError::BadSignature(endorsement.signer));
        }
        Ok(pledged)
    }

    /// Reports the `evidence` that a peer has signed two digests for one subject, up to a limit per peer. The
    /// `second` endorsement is still checked against the local document, if that is collecting signatures.
    fn report_equivocation(
        &mut self,
        second: Endorsement,
        evidence: Evidence,
    ) -> Result<Vec<CertificationEvent>, EndorsementError> {
        let mut output = Vec::new();
        let reported_subjects = self.proven.entry(second.signer).or_default();
        if reported_subjects.len() < MAX_EQUIVOCATIONS_PER_PEER
            && reported_subjects.insert(second.subject.clone())
        {
            output.push(CertificationEvent::Proven(evidence));
        }
        output.extend(self.count_endorsement(second)?);
        Ok(output)
    }

    /// Buffers an endorsement that arrived before this replica derived its document. If the buffer is full,
    /// drops the endorsement with the highest sequence number (rule CERT-3).
    fn buffer_early_endorsement(&mut self, endorsement: Endorsement) {
        let early = self.early.entry((endorsement.signer, endorsement.subject.kind)).or_default();
        early.insert(endorsement.subject.clone(), endorsement);
        if early.len() > self.capacity {
            early.pop_last();
        }
    }

    /// Records that this replica has derived all plans up to `cycle`, including shadow-mode plans.
    /// Endorsements for those cycles that are still buffered match no local document, so they are reported as
    /// [`CertificationEvent::Contradicted`].
    pub fn mark_plans_derived_through(&mut self, cycle: u64) -> Vec<CertificationEvent> {
        self.last_derived_cycle = self.last_derived_cycle.max(cycle);
        self.evict_finished_documents(SubjectKind::Plan);
        self.evict_finished_documents(SubjectKind::Advice);
        let mut unmatched = Vec::new();
        for of_peer in self.early.values_mut() {
            for (subject, endorsement) in std::mem::take(of_peer) {
                let is_in_completed_cycle = subject.kind.is_per_cycle() && subject.number <= cycle;
                if is_in_completed_cycle {
                    unmatched.push(endorsement);
                } else {
                    of_peer.insert(subject, endorsement);
                }
            }
        }
        unmatched
            .into_iter()
            .filter_map(|endorsement| self.report_unmatched_endorsement(endorsement))
            .collect()
    }

    /// Resets the collector after the replica's state was replaced with a checkpoint of the state at the end
    /// of `cycle` (rule CERT-6). All open documents are dropped. The peers' endorsements for later cycles are
    /// kept, because their plans will be derived again.
    pub fn reset_to_cycle(&mut self, cycle: u64) {
        // Only plans (the per-cycle kinds) are derived again. A past head is not, and a newer one is soon
        // superseded.
        let mut received = Vec::new();
        for (subject, document) in std::mem::take(&mut self.open) {
            if subject.kind.is_per_cycle() {
                received.extend(document.first_endorsements.into_values().map(|boxed| *boxed));
            }
        }
        for of_peer in std::mem::take(&mut self.reported_unmatched_endorsements).into_values() {
            received.extend(of_peer.into_values());
        }
        self.numbers = BTreeMap::new();
        self.open_of_kind = [0; 3];
        self.last_derived_cycle = cycle;
        self.forget_through_cycle(cycle);
        // Buffer those for cycles after the checkpoint, until their documents are derived again.
        for endorsement in received {
            if endorsement.signer != self.me && !self.is_forgotten(&endorsement.subject) {
                self.buffer_early_endorsement(endorsement);
            }
        }
    }

    /// Records that this replica no longer has a record of which documents it derived up to `cycle`, and
    /// drops the buffered endorsements for those cycles (rule CERT-6). Open documents still collect endorsements.
    #[doc(hidden)]
    pub fn forget_through_cycle(&mut self, cycle: u64) {
        if cycle <= self.forgotten_cycle {
            return;
        }
        self.forgotten_cycle = cycle;

        for of_peer in self.early.values_mut() {
            of_peer.retain(|subject, _| !subject.kind.is_per_cycle() || subject.number > cycle);
        }
    }

    fn is_forgotten(&self, subject: &EndorsementSubject) -> bool {
        subject.kind.is_per_cycle() && subject.number <= self.forgotten_cycle
    }

    /// Returns the first endorsement from the same signer for the same subject, if it is still stored.
    fn stored_endorsement(&self, endorsement: &Endorsement) -> Option<&Endorsement> {
        let Endorsement { subject, signer, .. } = endorsement;
        let open =
            self.open.get(subject).and_then(|open| open.first_endorsements.get(signer)).map(Box::as_ref);
        let early = || self.early.get(&(*signer, subject.kind)).and_then(|early| early.get(subject));
        let reported =
            || self.reported_unmatched_endorsements.get(signer).and_then(|reported| reported.get(subject));
        open.or_else(early).or_else(reported)
    }

    fn is_in_completed_cycle(&self, subject: &EndorsementSubject) -> bool {
        subject.kind.is_per_cycle() && subject.number <= self.last_derived_cycle
    }

    fn oldest_open_document(&self, kind: SubjectKind) -> Option<(&EndorsementSubject, &PendingDocument)> {
        let first = EndorsementSubject { kind, number: 0, of: String::new() };
        self.open.range(first..).next().filter(|(subject, _)| subject.kind == kind)
    }

    /// Stops collecting endorsements for the oldest document with the same name or kind, if adding `subject`
    /// would exceed a limit.
    fn evict_if_full(&mut self, subject: &EndorsementSubject) {
        let numbers_with_same_name = self.numbers.get(&(subject.kind, subject.of.clone()));
        if let Some(numbers) = numbers_with_same_name
            && numbers.len() >= MAX_OPEN_DOCUMENTS_PER_NAME
            && let Some(&oldest) = numbers.first()
        {
            self.stop_collecting(EndorsementSubject { number: oldest, ..subject.clone() });
            return;
        }
        let is_kind_full = self.open_of_kind[subject.kind as usize] >= self.capacity;
        if is_kind_full && let Some((oldest, _)) = self.oldest_open_document(subject.kind) {
            self.stop_collecting(oldest.clone());
        }
    }

    /// Stops tracking the oldest documents of this kind once they are certified or have expired, until only
    /// [`MIN_COLLECTOR_CAPACITY`] remain. The first document that must still be kept ends the eviction. This
    /// frees memory after a control cycle with many documents.
    fn evict_finished_documents(&mut self, kind: SubjectKind) {
        const MAX_CERTIFIED_AGE_CYCLES: u64 = 1;
        // A name has one document per cycle, so its limit on documents is also a limit on their age.
        const MAX_UNCERTIFIED_AGE_CYCLES: u64 = MAX_OPEN_DOCUMENTS_PER_NAME as u64;
        while self.open_of_kind[kind as usize] > MIN_COLLECTOR_CAPACITY
            && let Some((oldest, open)) = self.oldest_open_document(kind)
        {
            let age_in_cycles = self.last_derived_cycle.saturating_sub(oldest.number);
            // A document without a certificate is kept longer, because late endorsements may still complete
            // it.
            let max_age = if open.certified { MAX_CERTIFIED_AGE_CYCLES } else { MAX_UNCERTIFIED_AGE_CYCLES };
            if age_in_cycles <= max_age {
                break;
            }
            self.stop_collecting(oldest.clone());
        }
    }

    /// Stops collecting endorsements for a document, and removes it from the indexes by name and kind.
    fn stop_collecting(&mut self, subject: EndorsementSubject) {
        self.open.remove(&subject);
        let EndorsementSubject { kind, number, of } = subject;
        self.open_of_kind[kind as usize] -= 1;
        if let Entry::Occupied(mut numbers) = self.numbers.entry((kind, of)) {
            numbers.get_mut().remove(&number);
            if numbers.get().is_empty() {
                numbers.remove();
            }
        }
        // CERT-6: a removed plan looks like one that was never derived. Ignore later endorsements up to its
        // cycle, so that they are not reported as contradictions.
        if kind.is_per_cycle() {
            self.forget_through_cycle(number);
        }
    }

    /// Reports an endorsement that matches no locally derived document, unless it was already reported (rule
    /// CERT-5). The signature cannot be verified without the document, but the endorsement arrived on the
    /// signer's authenticated connection.
    fn report_unmatched_endorsement(&mut self, endorsement: Endorsement) -> Option<CertificationEvent> {
        let Endorsement { subject, signer, digest, .. } = endorsement.clone();
        let reported = self.reported_unmatched_endorsements.entry(signer).or_default();
        if reported.contains_key(&subject) {
            return None;
        }
        reported.insert(subject.clone(), endorsement);
        // Bound the memory that a peer can use by endorsing documents that do not exist.
        if reported.len() > MAX_UNMATCHED_ENDORSEMENTS {
            reported.pop_first();
        }
        Some(CertificationEvent::Contradicted { subject, by: signer, theirs: digest, ours: None })
    }

    /// Returns the number of bytes used by stored documents, names and signatures.
    #[cfg(any(test, feature = "testing"))]
    pub fn memory_bytes(&self) -> usize {
        let open = self.open.iter().map(|(subject, open)| {
            let signatures = open.signatures.len() * size_of::<Signature>();
            size_of::<PendingDocument>() + subject.of.len() + open.body.len() + signatures
        });
        let early = self.early.values().map(|of_peer| of_peer.len() * size_of::<Endorsement>());
        let reported = self
            .reported_unmatched_endorsements
            .values()
            .map(|reported| reported.len() * size_of::<EndorsementSubject>());
        open.chain(early).chain(reported).sum()
    }

    /// Returns the largest number of endorsements of one type that are stored for any one peer. The two types
    /// are endorsements that arrived before their document was derived, and those that match no local
    /// document.
    #[must_use]
    pub fn max_stored_per_peer(&self) -> usize {
        let of_peer =
            |peer| self.early.iter().filter(move |((of, _), _)| *of == peer).map(|(_, early)| early.len());
        let waiting: usize = self.early.keys().map(|(peer, _)| of_peer(*peer).sum()).max().unwrap_or(0);
        waiting.max(self.reported_unmatched_endorsements.values().map(BTreeMap::len).max().unwrap_or(0))
    }

    /// Returns this replica's endorsements that a reconnecting peer may have missed: those for the newest
    /// documents of each kind, and all those from the newest control cycle.
    #[must_use]
    pub fn own_recent_endorsements(&self) -> Vec<Endorsement> {
        const RECENT_DOCUMENTS_PER_KIND: usize = 32;
        let mut endorsements = Vec::new();
        for kind in [SubjectKind::Plan, SubjectKind::Head, SubjectKind::Advice] {
            let newest_first = self.open.iter().rev().filter(|(subject, _)| subject.kind == kind);
            for (nth, (subject, open)) in newest_first.enumerate() {
                let is_from_newest_cycle = kind.is_per_cycle() && subject.number == self.last_derived_cycle;
                if nth >= RECENT_DOCUMENTS_PER_KIND && !is_from_newest_cycle {
                    break;
                }
                if let Some(own) = open.first_endorsements.get(&self.me) {
                    endorsements.push(Endorsement::clone(own));
                }
            }
        }
        endorsements
    }

    /// Verifies and stores a peer's signature on a locally derived document (rule CERT-2). Returns an event
    /// only the first time that the peer endorses a different digest. Does nothing if the document is not
    /// collecting endorsements, and fails if the signature is invalid.
    fn count_endorsement(
        &mut self,
        endorsement: Endorsement,
    ) -> Result<Vec<CertificationEvent>, EndorsementError> {
        let Some(open) = self.open.get_mut(&endorsement.subject) else { return Ok(Vec::new()) };
        let signer = endorsement.signer;
        open.first_endorsements.entry(signer).or_insert_with(|| Box::new(endorsement.clone()));
        if endorsement.digest != open.digest {
            // CERT-5: report each peer once per document.
            let was_reported = open.contradicted_by.insert(signer, endorsement.digest).is_some();
            if was_reported {
                return Ok(Vec::new());
            }
            return Ok(vec![CertificationEvent::Contradicted {
                subject: endorsement.subject,
                by: signer,
                theirs: endorsement.digest,
                ours: Some(open.digest),
            }]);
        }
        // Skip the signature check if the signature would add nothing.
        if open.certified || open.signatures.contains_key(&signer) {
            return Ok(Vec::new());
        }
        let bytes = encode_pae(&open.document_type, &open.body);
        let verified = self
            .committee
            .key(signer)
            .is_some_and(|key: &PublicKey| key.verify(&bytes, &endorsement.signature).is_ok());
        if !verified {
            return Err(EndorsementError::BadSignature(signer));
        }
        open.signatures.insert(signer, endorsement.signature);
        Ok(Vec::new())
    }

    /// Creates the certificate once a quorum has signed (rule CERT-4). Later calls return `None`.
    fn certify(&mut self, subject: &EndorsementSubject) -> Option<CertificationEvent> {
        let open = self.open.get_mut(subject)?;
        if open.certified || open.signatures.len() < self.committee.size().quorum() {
            return None;
        }
        open.certified = true;
        // The signatures and the body are moved out to free their memory. A peer that reconnects needs only
        // this replica's endorsement, which stays in `first_endorsements`.
        let signatures: Vec<(KeyId, Signature)> = std::mem::take(&mut open.signatures)
            .into_iter()
            .filter_map(|(signer, signature)| self.committee.key(signer).map(|key| (key.id(), signature)))
            .collect();
        let envelope = Envelope::new(&open.document_type, std::mem::take(&mut open.body), signatures);
        Some(CertificationEvent::Certified { subject: subject.clone(), envelope })
    }
}

#[cfg(test)]
mod tests {
    use super::{
        CertificationEvent, Endorsement, EndorsementCollector, EndorsementError, EndorsementSubject,
        MIN_COLLECTOR_CAPACITY, SubjectKind,
    };
    use quorate_knowledge::evidence::{EvidenceKind, VerifiedEvidence};
    use quorate_types::{Committee, Digest, Epoch, ReplicaIndex, SecretKey};
    use std::sync::Arc;

    const PLAN_DOCUMENT_TYPE: &str = "application/vnd.quorate.plan.v1+json";

    fn keys() -> Vec<SecretKey> {
        (1..=4).map(|seed| SecretKey::from_seed(&[seed; 32])).collect()
    }

    fn committee() -> Arc<Committee> {
        let members = keys().iter().map(SecretKey::public).collect();
        Arc::new(Committee::new(Digest::of(b"cluster"), Epoch::new(1), members).expect("four keys"))
    }

    fn test_plan_id() -> EndorsementSubject {
        EndorsementSubject { number: 7, kind: SubjectKind::Plan, of: "pool".to_owned() }
    }

    fn endorsement_of(index: u16, body: &[u8]) -> Endorsement {
        let me = ReplicaIndex::new(index);
        let mut collector = EndorsementCollector::new(committee(), me);
        let key = &keys()[usize::from(index)];
        collector
            .endorse(&test_plan_id(), PLAN_DOCUMENT_TYPE, body.to_vec(), key)
            .expect("the subject has not been endorsed before")
            .0
    }

    fn contains_certificate(output: &[CertificationEvent]) -> bool {
        output.iter().any(|one| matches!(one, CertificationEvent::Certified { .. }))
    }

    #[test]
    fn a_quorum_of_matching_endorsements_forms_a_certificate_in_any_order() {
        let mut collector = EndorsementCollector::new(committee(), ReplicaIndex::new(0));
        let early = collector
            .receive(ReplicaIndex::new(1), endorsement_of(1, b"plan"))
            .expect("the endorsement is accepted");
        assert!(early.is_empty());
        let (_, output) = collector
            .endorse(&test_plan_id(), PLAN_DOCUMENT_TYPE, b"plan".to_vec(), &keys()[0])
            .expect("the subject has not been endorsed before");
        assert!(!contains_certificate(&output), "only two of the three required signatures are present");
        let output = collector
            .receive(ReplicaIndex::new(2), endorsement_of(2, b"plan"))
            .expect("the endorsement is accepted");
        let [CertificationEvent::Certified { envelope, .. }] = output.as_slice() else {
            panic!("expected a certificate, got {output:?}")
        };
        let committee = committee();
        assert!(envelope.verify(PLAN_DOCUMENT_TYPE, committee.iter().map(|(_, key)| key), 3).is_ok());
        let again = collector
            .receive(ReplicaIndex::new(3), endorsement_of(3, b"plan"))
            .expect("the endorsement is accepted");
        assert!(again.is_empty(), "the certificate is created only once");
    }

    #[test]
    fn a_different_digest_is_reported_and_does_not_count() {
        let mut collector = EndorsementCollector::new(committee(), ReplicaIndex::new(0));
        let endorsed = collector.endorse(&test_plan_id(), PLAN_DOCUMENT_TYPE, b"plan".to_vec(), &keys()[0]);
        assert!(endorsed.is_some());
        let output = collector
            .receive(ReplicaIndex::new(1), endorsement_of(1, b"forged"))
            .expect("the endorsement is accepted");
        assert!(
            matches!(output.as_slice(), [CertificationEvent::Contradicted { by, .. }] if by.as_u16() == 1)
        );
        let output = collector
            .receive(ReplicaIndex::new(1), endorsement_of(1, b"forged"))
            .expect("the endorsement is accepted");
        assert!(output.is_empty(), "the contradiction is reported only once");
        let output = collector
            .receive(ReplicaIndex::new(2), endorsement_of(2, b"plan"))
            .expect("the endorsement is accepted");
        assert!(output.is_empty(), "only two of the three required signatures are present");
        let output = collector
            .receive(ReplicaIndex::new(3), endorsement_of(3, b"plan"))
            .expect("the endorsement is accepted");
        assert!(contains_certificate(&output));
    }

    #[test]
    fn an_endorsement_with_the_wrong_signer_or_over_other_bytes_is_rejected() {
        let mut collector = EndorsementCollector::new(committee(), ReplicaIndex::new(0));
        let _ = collector.endorse(&test_plan_id(), PLAN_DOCUMENT_TYPE, b"plan".to_vec(), &keys()[0]);
        let stolen = endorsement_of(2, b"plan");
        let refused = collector.receive(ReplicaIndex::new(1), stolen.clone());
        assert!(matches!(refused, Err(EndorsementError::InAnothersName { .. })));
        let claimed = Endorsement { signer: ReplicaIndex::new(1), ..stolen };
        let refused = collector.receive(ReplicaIndex::new(1), claimed);
        assert_eq!(refused, Err(EndorsementError::BadSignature(ReplicaIndex::new(1))));
        // The pledge is valid, but the document signature is not.
        let other = Endorsement { signature: keys()[1].sign(b"other"), ..endorsement_of(1, b"plan") };
        let refused = collector.receive(ReplicaIndex::new(1), other);
        assert_eq!(refused, Err(EndorsementError::BadSignature(ReplicaIndex::new(1))));
    }

    #[test]
    fn a_replica_never_signs_two_different_versions_of_a_document() {
        let mut collector = EndorsementCollector::new(committee(), ReplicaIndex::new(0));
        assert!(
            collector.endorse(&test_plan_id(), PLAN_DOCUMENT_TYPE, b"plan".to_vec(), &keys()[0]).is_some()
        );
        assert!(
            collector.endorse(&test_plan_id(), PLAN_DOCUMENT_TYPE, b"plan".to_vec(), &keys()[0]).is_some()
        );
        assert!(
            collector.endorse(&test_plan_id(), PLAN_DOCUMENT_TYPE, b"other".to_vec(), &keys()[0]).is_none()
        );
    }

    #[test]
    fn far_future_endorsements_do_not_evict_the_next_expected_one() {
        let mut collector = EndorsementCollector::new(committee(), ReplicaIndex::new(0));
        let of = |number: u64, body: &[u8]| {
            let subject = EndorsementSubject { number, ..test_plan_id() };
            let (committee, signer) = (committee(), ReplicaIndex::new(1));
            Endorsement::sign(subject, PLAN_DOCUMENT_TYPE, body, &committee, (signer, &keys()[1]))
        };
        let next = test_plan_id().number + 1;
        for number in std::iter::once(next).chain(next + 1_000..next + 1_600) {
            assert!(
                collector
                    .receive(ReplicaIndex::new(1), of(number, b"plan"))
                    .expect("the endorsement is accepted")
                    .is_empty()
            );
        }
        assert_eq!(collector.max_stored_per_peer(), MIN_COLLECTOR_CAPACITY);
        let output = collector
            .receive(ReplicaIndex::new(1), of(next, b"forged"))
            .expect("the endorsement is accepted");
        assert!(
            matches!(output.as_slice(), [CertificationEvent::Proven(_)]),
            "the first endorsement should still be buffered: {output:?}"
        );
    }

    /// Sends replica 0 an endorsement from replica 1 for each document body in `bodies`, and returns the
    /// replicas that are proven to have equivocated. If `knows` is true, replica 0 first derives the document
    /// itself.
    fn proven_offenders(knows: bool, bodies: &[&[u8]]) -> Vec<ReplicaIndex> {
        let mut collector = EndorsementCollector::new(committee(), ReplicaIndex::new(0));
        if knows {
            let _ = collector.endorse(&test_plan_id(), PLAN_DOCUMENT_TYPE, b"plan".to_vec(), &keys()[0]);
        }
        let mut output = Vec::new();
        for body in bodies {
            let endorsement = endorsement_of(1, body);
            output.extend(
                collector.receive(ReplicaIndex::new(1), endorsement).expect("the sender is the signer"),
            );
        }
        let proven = output.into_iter().filter_map(|one| match one {
            CertificationEvent::Proven(evidence) => {
                let verified =
                    VerifiedEvidence::verify(evidence, &committee()).expect("the evidence is valid");
                assert_eq!(verified.kind(), EvidenceKind::DoubleEndorsement);
                Some(verified.offender())
            }
            CertificationEvent::Certified { .. } | CertificationEvent::Contradicted { .. } => None,
        });
        proven.collect()
    }

    #[test]
    fn conflicting_endorsements_are_evidence_with_or_without_a_local_document() {
        let offender = vec![ReplicaIndex::new(1)];
        for knows in [true, false] {
            assert_eq!(proven_offenders(knows, &[b"plan", b"plan"]), [], "a duplicate is not evidence");
            assert_eq!(
                proven_offenders(knows, &[b"forged"]),
                [],
                "a single differing digest is not evidence"
            );
            assert_eq!(proven_offenders(knows, &[b"plan", b"forged"]), offender);
            assert_eq!(
                proven_offenders(knows, &[b"forged", b"plan", b"plan", b"third"]),
                offender,
                "the evidence is reported only once"
            );
        }
    }

    #[test]
    fn an_endorsement_without_a_valid_signature_over_its_digest_is_rejected() {
        let mut collector = EndorsementCollector::new(committee(), ReplicaIndex::new(0));
        let _ = collector.endorse(&test_plan_id(), PLAN_DOCUMENT_TYPE, b"plan".to_vec(), &keys()[0]);
        let endorsement = endorsement_of(1, b"plan");
        let without = Endorsement { pledge: endorsement.signature, ..endorsement };
        let refused = collector.receive(ReplicaIndex::new(1), without);
        assert_eq!(refused, Err(EndorsementError::BadSignature(ReplicaIndex::new(1))));
        assert_eq!(collector.receive(ReplicaIndex::new(2), endorsement_of(2, b"plan")), Ok(Vec::new()));
    }
}
