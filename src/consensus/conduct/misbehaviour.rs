//! The witness: of what replicas sign about views it keeps the newest few statements, and sees when two of one
//! replica contradict each other, or a proposal's signature covers a certificate that does not verify.
//!
//! It judges no more than that: whoever is shown the evidence verifies it. Invariants: evidence holds only what its
//! offender's own signatures cover (CONS-Y3), so nobody can be incriminated by bytes that others put beside them; an honest
//! replica signs at most one statement of a kind for a view (HS-V1, HS-B3, HS-P3) and sends the stored bytes again (HS-R1), so
//! equal statements are never evidence; what is kept is bounded, and so is what one replica's offences give.

use borsh::BorshSerialize;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
};

use crate::{
    checkpoints::checkpoint::{CheckpointVote, checkpoint_statement},
    message::{Proposal, Timeout},
    voting::{
        certificate::{QuorumCertificate, TimeoutCertificate, check_signature},
        slot::Slot,
        vote::Vote,
    },
};
use quorate_types::{
    Committee, Evidence, MAX_CERTIFICATES_BYTES, Millis, ReplicaIndex, Signature, SignedStatement,
    StatementKind, View, statement_bytes,
};

/// Of how many views before the current one, and in PBFT of how many heights on either side of the newest decided one, statements are
/// kept: what contradicts them comes with the certificates of the next views, within some round trips.
const WITNESSED: u64 = 8;

/// How many offences of one kind by one replica are told: the first proves all that the others would.
pub(crate) const MAX_TOLD: usize = 4;

/// After this long, as many are told again (rule CONS-Y4).
const TOLD_AGAIN_AFTER: Millis = Millis::from_secs(60);

/// The kinds of offences.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Offence {
    /// Two statements of this kind for one slot.
    Contradiction(StatementKind),
    /// A proposal on a certificate that does not verify.
    InvalidCertificate,
}

/// One replica's statement about a slot: of each kind an honest one signs at most one.
#[derive(Clone, Debug)]
pub(crate) struct Spoken {
    kind: StatementKind,
    slot: Slot,
    signer: ReplicaIndex,
    body: Vec<u8>,
    signature: Signature,
}

/// Whether a statement's signature was checked already.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Checked {
    /// It verifies.
    Yes,
    /// It is checked when it would be evidence.
    No,
}

impl Spoken {
    pub(crate) fn new(
        kind: StatementKind,
        slot: Slot,
        signer: ReplicaIndex,
        body: &impl BorshSerialize,
        signature: Signature,
    ) -> Self {
        let body = borsh::to_vec(body).expect("writing to memory does not fail");
        Self { kind, slot, signer, body, signature }
    }

    /// A vote of this kind.
    pub(crate) fn vote(kind: StatementKind, vote: &Vote) -> Self {
        let Vote { view, height, block, voter, signature } = vote;
        Self::new(kind, Slot::of(kind, *view, *height), *voter, &(view, height, block), *signature)
    }

    pub(crate) fn proposal(proposal: &Proposal) -> Self {
        let block = &proposal.block;
        let said = (block.view(), block.id(), proposal.certificates_digest());
        let slot = Slot::view(block.view());
        Self::new(StatementKind::Proposal, slot, block.proposer(), &said, proposal.signature)
    }

    pub(crate) fn timeout(timeout: &Timeout) -> Self {
        let Timeout { view, high_qc, sender, signature, .. } = timeout;
        Self::new(StatementKind::Timeout, Slot::view(*view), *sender, &(view, high_qc.view), *signature)
    }

    /// The votes of this kind in a certificate.
    pub(crate) fn votes(kind: StatementKind, qc: &QuorumCertificate) -> impl Iterator<Item = Self> {
        let slot = Slot::of(kind, qc.view, qc.height);
        qc.signatures.iter().map(move |(signer, signature)| {
            Self::new(kind, slot, *signer, &(qc.view, qc.height, qc.block), *signature)
        })
    }

    /// The timeouts in a certificate.
    pub(crate) fn timeouts(tc: &TimeoutCertificate) -> impl Iterator<Item = Self> {
        tc.timeouts.iter().map(|timeout| {
            let said = (tc.view, timeout.high_qc_view);
            Self::new(StatementKind::Timeout, Slot::view(tc.view), timeout.signer, &said, timeout.signature)
        })
    }

    fn statement(&self, committee: &Committee) -> SignedStatement {
        let bytes = statement_bytes(self.kind, &committee.consensus_domain(), &self.body);
        SignedStatement { bytes, signature: self.signature }
    }
}

/// What this replica has heard others sign.
#[derive(Clone)]
pub(crate) struct Witness {
    committee: Arc<Committee>,
    /// The first statement of each replica and kind that was heard for a slot.
    heard: BTreeMap<Slot, BTreeMap<(ReplicaIndex, StatementKind), Spoken>>,
    /// For which slots an offence was told.
    told: BTreeMap<(ReplicaIndex, Offence), BTreeSet<Slot>>,
    /// When these are forgotten.
    renews: Option<Millis>,
}

/// Without what it has heard: that decides nothing a replica signs or commits.
impl fmt::Debug for Witness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Witness").finish_non_exhaustive()
    }
}

impl Witness {
    pub(crate) const fn new(committee: Arc<Committee>) -> Self {
        Self { committee, heard: BTreeMap::new(), told: BTreeMap::new(), renews: None }
    }

    /// Makes room for further offences once a minute.
    pub(crate) fn renew(&mut self, now: Millis) {
        if self.renews.take_if(|renews| *renews <= now).is_some() {
            self.told.clear();
        } else if !self.told.is_empty() {
            self.renews.get_or_insert(now.plus(TOLD_AGAIN_AFTER));
        }
    }

    /// How many statements are kept: for each of few slots at most three a replica.
    pub(crate) fn len(&self) -> usize {
        self.heard.values().map(BTreeMap::len).sum()
    }

    /// Forgets the slots far from this one.
    pub(crate) fn enter(&mut self, current: Slot) {
        self.heard.retain(|slot, _| is_near(*slot, current));
    }

    /// Hears a statement, and says what it proves together with an earlier one of the same replica. One that was not
    /// checked is kept by nobody.
    pub(crate) fn hear(&mut self, current: Slot, spoken: Spoken, checked: Checked) -> Option<Evidence> {
        if !is_near(spoken.slot, current) {
            return None;
        }
        let (signer, slot) = (spoken.signer, spoken.slot);
        let key = (signer, spoken.kind);
        let Some(known) = self.heard.get(&slot).and_then(|heard| heard.get(&key)) else {
            if checked == Checked::Yes {
                self.heard.entry(slot).or_default().insert(key, spoken);
            }
            return None;
        };
        let offence = Offence::Contradiction(spoken.kind);
        if known.body == spoken.body || self.is_told(signer, offence, slot) {
            return None;
        }
        let [first, second] = [known, &spoken].map(|spoken| spoken.statement(&self.committee));
        if checked == Checked::No
            && check_signature(&self.committee, signer, &second.bytes, &second.signature).is_err()
        {
            return None;
        }
        self.told.entry((signer, offence)).or_default().insert(slot);
        Some(Evidence::contradiction(signer, first, second))
    }

    /// A proposal whose own signature verifies, and whose certificates do not, or give its signer no right to it.
    pub(crate) fn invalid_certificate(&mut self, proposal: &Proposal) -> Option<Evidence> {
        let spoken = Spoken::proposal(proposal);
        let (offender, slot) = (spoken.signer, spoken.slot);
        if self.is_told(offender, Offence::InvalidCertificate, slot) {
            return None;
        }
        let certificates = proposal.certificates_bytes();
        if certificates.len() > MAX_CERTIFICATES_BYTES {
            // No evidence holds as much, and what is not told must not stand in the way of what can be.
            return None;
        }
        self.told.entry((offender, Offence::InvalidCertificate)).or_default().insert(slot);
        let proposal = spoken.statement(&self.committee);
        Some(Evidence::InvalidCertificate { offender, proposal, certificates })
    }

    /// Two checkpoints of one replica for one height, each of which verifies.
    pub(crate) fn second_checkpoint(
        &mut self,
        first: &CheckpointVote,
        second: &CheckpointVote,
    ) -> Option<Evidence> {
        let offence = Offence::Contradiction(StatementKind::Checkpoint);
        let slot = Slot { view: View::ZERO, height: first.checkpoint.height };
        if self.is_told(first.voter, offence, slot) {
            return None;
        }
        self.told.entry((first.voter, offence)).or_default().insert(slot);
        let [first_said, second_said] = [first, second].map(|vote| SignedStatement {
            bytes: checkpoint_statement(&self.committee, &vote.checkpoint),
            signature: vote.signature,
        });
        Some(Evidence::contradiction(first.voter, first_said, second_said))
    }

    fn is_told(&self, offender: ReplicaIndex, offence: Offence, about: Slot) -> bool {
        let told = self.told.get(&(offender, offence));
        told.is_some_and(|told| told.len() >= MAX_TOLD || told.contains(&about))
    }
}

/// Whether statements about the slot are kept in the current one.
fn is_near(slot: Slot, current: Slot) -> bool {
    let (view, height) = (slot.view.number(), slot.height.number());
    slot.view <= current.view.next()
        && current.view.number() <= view.saturating_add(WITNESSED)
        && (height == 0 || height.abs_diff(current.height.number()) <= WITNESSED)
}
