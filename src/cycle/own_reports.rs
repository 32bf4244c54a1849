//! Signs this replica's report for each window, and submits it to consensus.
//!
//! Invariant: the replica signs at most one report per window in an epoch.

use std::{collections::BTreeSet, sync::Arc};

use crate::{Cycle, CycleOutput, Purpose, SigningRecord, reports::NO_CONSENSUS_PROTOCOL};
use quorate_documents::{
    genesis::Genesis,
    observation::{MissedSamples, MissedSources, ReportHeader, UnconfirmedSources, WindowSummary},
    rules::Rules,
};
use quorate_knowledge::log::command::{ControlCommand, EncodedCommand, SharedBody};
use quorate_monitor::UnseenSources;
use quorate_types::{Digest, SourceId, UnixMillis, WindowIndex};

impl Cycle {
    /// Signs and submits this replica's report for a window. `unseen` lists the sources whose samples it may
    /// have missed. Does nothing if this window or a later one was already reported, even if the summary
    /// differs.
    pub fn report_window(
        &mut self,
        window: WindowIndex,
        summary: WindowSummary,
        unseen: &UnseenSources,
        now: UnixMillis,
    ) {
        self.clock = self.clock.max(now);
        if self.signing_records.newest_reported_window().is_some_and(|newest| window <= newest) {
            return;
        }
        let body = self.encode_summary(window, summary);
        let missed = encode_missed_samples(unseen, self.state.genesis());
        let header = ReportHeader {
            replica: self.me,
            window,
            selection: unseen.selection,
            missed,
            signed_at: now,
            body: Digest::of(&body),
        };
        self.submit_report(header, body);
    }

    fn encode_summary(&mut self, window: WindowIndex, summary: WindowSummary) -> Vec<u8> {
        let Purpose::Backtest(summaries) = &mut self.purpose else {
            return borsh::to_vec(&summary).expect("writing to memory does not fail");
        };
        // A backtest skips the encoding, so the body only has to identify the summary.
        let body = window.index().to_le_bytes().to_vec();
        summaries.insert(Digest::of(&body), Arc::new(summary));
        body
    }

    /// Signs this replica's last report from the previous epoch again for this epoch, and submits it (rule
    /// FOLD-N2).
    pub fn resubmit_report_in_new_epoch(&mut self, previous_report: &SigningRecord, now: UnixMillis) {
        let SigningRecord::Report { window, head, body } = previous_report else { return };
        let has_reported = self.signing_records.newest_reported_window().is_some();
        let is_closed = self.state.newest_closed_window().is_some_and(|closed| closed >= *window);
        // The old report is obsolete once this epoch has a report, or the window has closed.
        if has_reported || is_closed {
            return;
        }
        if let Ok(ControlCommand::Report { report, .. }) =
            ControlCommand::decode(head, &SharedBody::new(body))
        {
            self.submit_report(
                ReportHeader { replica: self.me, signed_at: now, ..report.header },
                body.clone(),
            );
        }
    }

    /// Signs a report, records the signature, and then submits the report to consensus.
    fn submit_report(&mut self, header: ReportHeader, body: Vec<u8>) {
        let ReportHeader { window, signed_at, .. } = header;
        let report = header.sign(&self.committee.domain(NO_CONSENSUS_PROTOCOL), &self.key);
        let command = EncodedCommand::from_report(report, body);
        self.record_signature(SigningRecord::Report {
            window,
            head: command.head.clone(),
            body: command.body.clone(),
        });
        self.outputs.push_back(CycleOutput::Submit(command));
        self.last_signed_time = self.last_signed_time.max(signed_at);
    }
}

/// Converts the list of sources whose samples this replica may have missed to the compact form that a report
/// carries. That form lists only sources that the current policies and targets name, because every replica
/// has the same list of those.
fn encode_missed_samples(unseen: &UnseenSources, genesis: &Genesis) -> MissedSamples {
    let rules = genesis.rules;
    let named_sources = genesis.named_sources();
    let lists_losses_as_unconfirmed = rules.partial_values_are_bounds();
    if lists_losses_as_unconfirmed {
        return encode_as_unconfirmed(unseen, &named_sources, rules);
    }
    if unseen.anything {
        return MissedSamples::Anything;
    }
    let has_lost_samples = !unseen.sources.is_empty() || unseen.others;
    if !rules.reports_name_missed_sources() {
        // Under rules 1, a report can state only that nothing or anything was missed.
        return if has_lost_samples { MissedSamples::Anything } else { MissedSamples::Nothing };
    }
    let named = only_named(&unseen.sources, &named_sources);
    let misses_unnamed_sources = unseen.others || named.len() < unseen.sources.len();
    // The digest identifies the list of named sources, and stands for every source outside it.
    let unnamed = misses_unnamed_sources.then(|| Digest::of_value(&named_sources));
    // These sources may not have reached this replica, so their silence proves nothing.
    let unheard = to_unconfirmed(&unseen.unheard, unseen.unheard_others, &named_sources, rules);
    MissedSamples::from_sources(MissedSources { named, unnamed, unheard })
}

/// Reports every source that may have lost samples as merely unconfirmed. From rules 3 on, the samples that did
/// arrive count as a lower bound, however the others were lost (MERGE-14).
fn encode_as_unconfirmed(unseen: &UnseenSources, named: &BTreeSet<&SourceId>, rules: Rules) -> MissedSamples {
    let UnseenSources { anything, sources, others, unheard, unheard_others, selection: _ } = unseen;
    let unheard = if *anything {
        UnconfirmedSources::Anybody
    } else {
        let lost_or_unheard = sources.union(unheard).cloned().collect();
        to_unconfirmed(&lost_or_unheard, *others || *unheard_others, named, rules)
    };
    MissedSamples::from_sources(MissedSources { unheard, ..MissedSources::default() })
}

/// Encodes the `sources` whose samples may not have arrived. Only those among `named` are listed, because any
/// list implies the sources that no policy names. `has_others` is set if further sources are affected too.
fn to_unconfirmed(
    sources: &BTreeSet<SourceId>,
    has_others: bool,
    named: &BTreeSet<&SourceId>,
    rules: Rules,
) -> UnconfirmedSources {
    if sources.is_empty() && !has_others {
        return UnconfirmedSources::Nobody;
    }
    UnconfirmedSources::from_sources(only_named(sources, named), named, rules)
}

fn only_named(sources: &BTreeSet<SourceId>, named: &BTreeSet<&SourceId>) -> BTreeSet<SourceId> {
    sources.iter().filter(|source| named.contains(source)).cloned().collect()
}
