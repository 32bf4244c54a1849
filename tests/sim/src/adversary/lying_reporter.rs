//! An adversary that attacks the control cycle:
//!
//! - For each window that other replicas report, it sends one or two fabricated reports with arbitrary
//!   values.
//! - It endorses plans and heads that no replica derived, and copies other replicas' digests without having
//!   the signed bytes.
//! - It resubmits operator requests and receipts, either signed with its own key or with one byte changed.
//!
//! It follows the consensus protocol. Invariant: its reports are validly signed.

use super::{
    puppeteer::{AddressedPayload, ByzantineBehaviour},
    signer::AdversarySigner,
};
use crate::{rng::Stream, statements, telemetry::queue_summary};
use quorate_consensus::{Command, Message, certify::Endorsement};
use quorate_documents::{
    observation::{MissedSamples, ReportHeader, WindowSummary},
    receipt::RECEIPT_TYPE,
};
use quorate_knowledge::{
    log::command::{ControlCommand, SharedBody},
    operator_request::OPERATOR_REQUEST_TYPE,
};
use quorate_types::{Digest, Envelope, ReplicaIndex, UnixMillis, WindowIndex, encode_pae};

/// The maximum number of requests and receipts that it forges.
const MAX_FORGERIES: u32 = 40;

/// An adversary that sends fabricated reports and endorsements.
#[derive(Debug)]
pub(super) struct LyingReporter {
    signer: AdversarySigner,
    stream: Stream,
    newest: Option<WindowIndex>,
    /// The number of requests and receipts that it may still forge.
    remaining_forgeries: u32,
    extra: Vec<AddressedPayload>,
}

impl LyingReporter {
    pub(super) const fn new(signer: AdversarySigner, stream: Stream) -> Self {
        Self { signer, stream, newest: None, remaining_forgeries: MAX_FORGERIES, extra: Vec::new() }
    }

    fn false_report(&mut self, window: WindowIndex, signed_at: UnixMillis) -> Command {
        let summary = match self.stream.below(5) {
            0 => WindowSummary::default(),
            1 => queue_summary(i64::MAX),
            2 => queue_summary(i64::MIN),
            3 => queue_summary(0),
            _ => queue_summary(1_000),
        };
        let window = if self.stream.chance(100) { WindowIndex::new(window.index() + 1_000) } else { window };
        let header = ReportHeader {
            replica: self.signer.config.me,
            window,
            selection: None,
            missed: if self.stream.chance(200) { MissedSamples::Anything } else { MissedSamples::Nothing },
            signed_at,
            body: Digest::of_value(&summary),
        };
        let report = header.sign(&self.signer.config.committee.domain(0), &self.signer.config.key);
        let encoded = ControlCommand::Report { report, summary: summary.into() }.encode();
        Command::new(encoded.head, encoded.body).expect("it is small")
    }
}

impl LyingReporter {
    /// Broadcasts a forgery of the envelope, as either an operator request or a receipt. The forgery is the
    /// same body signed by this replica, or the same envelope with one bit flipped.
    fn forge(&mut self, envelope: &[u8]) {
        if self.remaining_forgeries == 0 {
            return;
        }
        self.remaining_forgeries -= 1;
        let Ok(known) = Envelope::from_json(envelope) else { return };
        let forged = if self.stream.chance(500) {
            let document_type = [OPERATOR_REQUEST_TYPE, RECEIPT_TYPE][self.stream.index(2)];
            let body = known.unverified_body().to_vec();
            let key = &self.signer.config.key;
            let signature = key.sign(&encode_pae(document_type, &body));
            Envelope::new(document_type, body, vec![(key.public().id(), signature)]).to_json()
        } else {
            let mut bytes = envelope.to_vec();
            let index = self.stream.index(bytes.len());
            bytes[index] ^= 1 << self.stream.below(8);
            bytes
        };
        let command = if self.stream.chance(500) {
            ControlCommand::OperatorRequest { envelope: forged }
        } else {
            ControlCommand::Receipt { envelope: forged }
        };
        let encoded = command.encode();
        let command = Command::new(encoded.head, encoded.body).expect("it is small");
        self.extra.extend(self.signer.address_to_all_peers(Message::Commands(vec![command])));
    }
}

impl ByzantineBehaviour for LyingReporter {
    fn on_receive(&mut self, _from: ReplicaIndex, message: &Message) -> bool {
        let Message::Commands(commands) = message else { return true };
        for command in commands {
            let report = match ControlCommand::decode(command.head(), &SharedBody::new(command.body())) {
                Ok(ControlCommand::Report { report, .. }) => report,
                Ok(ControlCommand::OperatorRequest { envelope } | ControlCommand::Receipt { envelope }) => {
                    self.forge(&envelope);
                    continue;
                }
                Ok(
                    ControlCommand::Tick(_)
                    | ControlCommand::Certified { .. }
                    | ControlCommand::Evidence(_)
                    | ControlCommand::EvidenceAt { .. }
                    | ControlCommand::StateReport { .. }
                    | ControlCommand::ObjectList { .. }
                    | ControlCommand::Confirmation(_)
                    | ControlCommand::Conduct(_)
                    | ControlCommand::Root { .. },
                )
                | Err(_) => continue,
            };
            let header = report.header;
            if self.newest.is_none_or(|newest| header.window > newest) {
                self.newest = Some(header.window);
                for _ in 0..=self.stream.below(2) {
                    let lie = self.false_report(header.window, header.signed_at);
                    self.extra.extend(self.signer.address_to_all_peers(Message::Commands(vec![lie])));
                }
            }
        }
        true
    }

    fn on_endorsement(&mut self, endorsement: &Endorsement) {
        if !self.stream.chance(200) {
            return;
        }
        let digest = if self.stream.chance(500) {
            endorsement.digest
        } else {
            Digest::of(endorsement.digest.as_bytes())
        };
        let signature = self.signer.config.key.sign(digest.as_bytes());
        let (signer, subject) = (self.signer.config.me, endorsement.subject.clone());
        let statement = statements::endorsement_statement(&self.signer.config.committee, &subject, digest);
        let pledge = self.signer.config.key.sign(&statement);
        let false_one = Endorsement { subject, digest, signer, signature, pledge };
        self.extra.extend(self.signer.address_to_all_peers(false_one));
    }

    fn take_extra_messages(&mut self) -> Vec<AddressedPayload> {
        std::mem::take(&mut self.extra)
    }
}
