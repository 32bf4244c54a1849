//! Tracks committed reports by replica and window, to detect a replica that signs two different reports for
//! one window.
//!
//! It inspects only signed headers and makes no decisions. Invariant: a header is stored only if the fold
//! verified its signature, so a forged header cannot displace a replica's real one. A header for a window
//! near the current one is never evicted in favour of a more distant one.

use std::collections::BTreeMap;

use quorate_documents::observation::SignedReport;
use quorate_knowledge::log::{change::FoldChange, command::ControlCommand, refusal::ReportRefusal};
use quorate_types::{Committee, Evidence, ReplicaIndex, SignedStatement, WindowIndex};

/// The protocol number in the signing domain of statements that are not consensus messages.
pub(crate) const NO_CONSENSUS_PROTOCOL: u8 = 0;

/// How many windows before the newest closed one are always remembered, to detect conflicting reports. This
/// is twice the number of windows that can be open at once, so a report that is committed late is still
/// compared with the same replica's earlier report.
const RETAINED_PAST_WINDOWS: u64 = 16;

/// The maximum number of windows for which one replica's report headers are remembered:
/// `RETAINED_PAST_WINDOWS`, the newest closed window, and as many future windows as past ones.
const MAX_RETAINED_WINDOWS: usize = 33;

/// The signed headers of each replica's recent reports, with which later reports are compared.
#[derive(Debug, Default)]
pub(crate) struct DoubleReportDetector {
    by_replica: BTreeMap<ReplicaIndex, BTreeMap<WindowIndex, SignedReport>>,
}

impl DoubleReportDetector {
    /// Inspects a committed command and the changes that it caused. Returns evidence if it is a second,
    /// conflicting report for a window. `closed` is the newest closed window.
    pub(crate) fn inspect_command(
        &mut self,
        head: &[u8],
        changes: &[FoldChange],
        closed: Option<WindowIndex>,
        committee: &Committee,
    ) -> Option<Evidence> {
        let report = ControlCommand::decode_report_header(head)?;
        let is_unverified = |change: &FoldChange| {
            matches!(
                change,
                FoldChange::Malformed | FoldChange::ReportRefused { why: ReportRefusal::BadSignature, .. }
            )
        };
        // A forged header must not displace a replica's real one.
        if changes.iter().any(is_unverified) {
            return None;
        }
        let replica = report.header.replica;
        let window = report.header.window;
        let received = self.by_replica.entry(replica).or_default();
        if let Some(first) = received.get(&window) {
            let signed = |report: &SignedReport| SignedStatement {
                bytes: report.header.signing_bytes(&committee.domain(NO_CONSENSUS_PROTOCOL)),
                signature: report.signature,
            };
            let contradicts = first.header != report.header;
            return contradicts
                .then(|| Evidence::from_contradiction(replica, signed(first), signed(&report)));
        }
        received.insert(window, report);
        if received.len() > MAX_RETAINED_WINDOWS {
            evict_one_report(received, closed);
        }
        None
    }
}

/// Evicts a report that is too old to matter, or else the one furthest in the future, so that a replica
/// cannot push out its current reports with far-off ones. `closed` is the newest closed window.
fn evict_one_report(reports: &mut BTreeMap<WindowIndex, SignedReport>, closed: Option<WindowIndex>) {
    let first_retained = closed.map_or(0, |closed| closed.index().saturating_sub(RETAINED_PAST_WINDOWS));
    let oldest_has_expired =
        reports.first_key_value().is_some_and(|(oldest, _)| oldest.index() < first_retained);
    if oldest_has_expired {
        reports.pop_first();
    } else {
        reports.pop_last();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::{DoubleReportDetector, MAX_RETAINED_WINDOWS};
    use quorate_documents::{
        fixtures::{committee, replica_keys},
        observation::{MissedSamples, ReportHeader, WindowSummary},
    };
    use quorate_knowledge::{
        evidence::{EvidenceKind, VerifiedEvidence},
        log::{change::FoldChange, command::ControlCommand, refusal::ReportRefusal},
    };
    use quorate_types::{Digest, ReplicaIndex, UnixMillis, WindowIndex};

    fn encoded_report_header(window: u64, signed_at: u64) -> Vec<u8> {
        let header = ReportHeader {
            replica: ReplicaIndex::new(2),
            window: WindowIndex::new(window),
            selection: None,
            missed: MissedSamples::Nothing,
            signed_at: UnixMillis::new(signed_at),
            body: Digest::ZERO,
        };
        let report = header.sign(&committee().domain(0), &replica_keys()[2]);
        ControlCommand::Report { report, summary: WindowSummary::default().into() }.encode().head
    }

    #[test]
    fn a_conflicting_report_is_evidence_but_a_duplicate_or_forged_one_is_not() {
        let mut received = DoubleReportDetector::default();
        let refused = |why| [FoldChange::ReportRefused { replica: ReplicaIndex::new(2), why }];
        let mut hear = |closed: u64, head: &[u8], changes: &[FoldChange]| {
            let evidence =
                received.inspect_command(head, changes, Some(WindowIndex::new(closed)), &committee())?;
            let verified = VerifiedEvidence::verify(evidence, &committee()).expect("the evidence is valid");
            Some((verified.offender().as_u16(), verified.kind()))
        };
        assert_eq!(hear(6, &encoded_report_header(7, 1), &refused(ReportRefusal::BadSignature)), None);
        assert_eq!(hear(6, &encoded_report_header(7, 2), &[]), None);
        assert_eq!(hear(6, &encoded_report_header(7, 2), &refused(ReportRefusal::Duplicate)), None, "a copy");
        assert_eq!(hear(6, &encoded_report_header(8, 3), &[]), None, "another window");
        let late = refused(ReportRefusal::OutsideOpenWindows);
        assert_eq!(hear(6, &encoded_report_header(7, 3), &late), Some((2, EvidenceKind::DoubleReport)));
        for window in 9..80 {
            assert_eq!(hear(window, &encoded_report_header(window, 2), &[]), None);
        }
        assert_eq!(
            hear(80, &encoded_report_header(70, 4), &late),
            Some((2, EvidenceKind::DoubleReport)),
            "an open window"
        );
        assert_eq!(received.by_replica.values().map(BTreeMap::len).sum::<usize>(), MAX_RETAINED_WINDOWS);
    }

    #[test]
    fn reports_for_distant_windows_do_not_evict_current_ones() {
        let mut received = DoubleReportDetector::default();
        let mut hear = |closed: u64, window: u64, signed_at: u64| {
            let closed = Some(WindowIndex::new(closed));
            received
                .inspect_command(&encoded_report_header(window, signed_at), &[], closed, &committee())
                .is_some()
        };
        assert!(!hear(1_000, 1_001, 1));
        for far in (5_000..5_100).chain(0..100) {
            assert!(!hear(1_000, far, 1));
        }
        assert!(hear(1_000, 1_001, 2), "the first report is still stored");
        for window in 1_002..1_200 {
            let closed = window - 1;
            assert!(!hear(closed, window, 1));
            assert!(!hear(closed, 5_000 + window, 1));
            assert!(hear(closed, window, 2), "window {window}");
            if window > 1_008 {
                assert!(hear(closed, window - 8, 3), "a report committed late, for window {}", window - 8);
            }
        }
    }
}
