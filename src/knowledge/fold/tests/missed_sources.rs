//! Tests for reports that list the sources whose samples they may have missed (MERGE-9). Rules 1 do not
//! support such reports.

use super::*;
use crate::{evidence::EvidenceError, log::refusal::EvidenceRefusal};
use quorate_documents::observation::{MissedSources, UnconfirmedSources};
use quorate_types::{Evidence, SignedStatement};

fn source(name: &str) -> SourceId {
    SourceId::new(name).expect("a valid name")
}

/// Returns the test genesis, with its first policy changed to read the `queue` metric only from the source
/// `airflow`.
fn genesis_with_named_source(rules: Rules) -> Genesis {
    let mut genesis = Genesis { rules, ..genesis() };
    genesis.policies[0].indicator.selector.source = Some(source("airflow"));
    genesis
}

fn missed_samples(named: &[&str], unnamed: Option<Digest>) -> MissedSamples {
    let named = named.iter().map(|name| source(name)).collect();
    MissedSamples::Of(MissedSources { named, unnamed, unheard: UnconfirmedSources::Nobody })
}

fn unconfirmed_samples(unheard: UnconfirmedSources) -> MissedSamples {
    MissedSamples::Of(MissedSources { unheard, ..MissedSources::default() })
}

/// Submits a different queue length from each replica and returns the closed window. The replicas in `by`
/// declare `missed` in their reports.
fn close_window_with_missed_samples(
    replicas: &mut FoldHarness,
    window: u64,
    by: &[usize],
    missed: &MissedSamples,
) -> MergedWindow {
    let applied = [7, 8, 9, 1].into_iter().enumerate().map(|(replica, queue)| {
        let seen = window_summary(&[("queue", queue), ("heartbeat", 1)]);
        let missed = if by.contains(&replica) { missed.clone() } else { MissedSamples::Nothing };
        let header = ReportHeader { missed, ..report_header(replica, window, (window + 1) * 10 + 2, &seen) };
        replicas.apply(replicas.signed_report(header, &seen))
    });
    let last = applied.last().expect("there are four");
    last.newest_closed_window().expect("all have reported").clone()
}

/// Checks rule MERGE-9.
#[test]
fn a_report_is_used_for_the_sources_whose_samples_it_did_not_miss() {
    let genesis = genesis_with_named_source(Rules::Two);
    let named = Digest::of_value(&genesis.named_sources());
    // With four reports, the lowest and highest values are dropped. With three, none is dropped, because the
    // missing report counts as the fault.
    let (with_it, without_it) = ((7, 8), (7, 9));
    let rows = [
        (MissedSamples::Nothing, with_it, "a complete report counts"),
        (missed_samples(&["airflow"], None), without_it, "the report does not count for the missed source"),
        (missed_samples(&["prefect"], None), with_it, "the report counts for all other sources"),
        (missed_samples(&[], Some(named)), with_it, "the policies name the source"),
        (missed_samples(&[], Some(Digest::ZERO)), without_it, "the digest matches no known list of sources"),
        (MissedSamples::Anything, without_it, "the report counts for no source"),
    ];
    let mut replicas = FoldHarness::with_genesis(4, genesis);
    replicas.submit_all_clocks(START_SECS);
    for ((missed, expected, why), window) in rows.into_iter().zip(100..) {
        let closed = close_window_with_missed_samples(&mut replicas, window, &[3], &missed);
        let IndicatorReading::Fresh(value) = closed.readings[0] else {
            panic!("{why}: {:?}", closed.readings[0])
        };
        let (low, high) = expected;
        assert_eq!((value.low, value.high), (Quantity::from_i64(low), Quantity::from_i64(high)), "{why}");
        assert_eq!(closed.reporters[3].1, missed, "{why}");
    }
}

/// Checks rule MERGE-9.
#[test]
fn a_source_that_too_many_replicas_missed_is_unknown_and_others_are_unaffected() {
    let mut replicas = FoldHarness::with_genesis(4, genesis_with_named_source(Rules::Two));
    replicas.submit_all_clocks(START_SECS);
    let closed =
        close_window_with_missed_samples(&mut replicas, 100, &[1, 2, 3], &missed_samples(&["airflow"], None));
    assert_eq!(closed.finality, Finality::Confirmed, "FOLD-W9: the reports still count for finality");
    assert_eq!(closed.readings[0], IndicatorReading::Unknown, "the source is unknown, not silent");
    assert!(closed.series.is_empty(), "all series come from the missed source");
    let closed =
        close_window_with_missed_samples(&mut replicas, 101, &[1, 2, 3], &missed_samples(&["prefect"], None));
    assert!(matches!(closed.readings[0], IndicatorReading::Fresh(_)) && !closed.series.is_empty());
}

/// Checks rule MERGE-11.
#[test]
fn a_replica_that_received_nothing_from_a_source_does_not_report_it_as_silent() {
    let airflow = || UnconfirmedSources::Of([source("airflow")].into());
    let rows = [
        (unconfirmed_samples(airflow()), 4, "no replica received the source"),
        (unconfirmed_samples(UnconfirmedSources::Anybody), 4, "no replica received any source"),
        (unconfirmed_samples(airflow()), 2, "two of four are too few"),
        (unconfirmed_samples(airflow()), 1, "the other three report silence"),
        (
            unconfirmed_samples(UnconfirmedSources::Of([source("prefect")].into())),
            4,
            "all replicas received this source",
        ),
    ];
    let mut replicas = FoldHarness::with_genesis(4, genesis_with_named_source(Rules::Two));
    replicas.submit_all_clocks(START_SECS);
    for ((missed, by, why), window) in rows.into_iter().zip((100..).step_by(2)) {
        let by: Vec<usize> = (0..by).collect();
        let seen = close_window_with_missed_samples(&mut replicas, window, &by, &missed);
        let IndicatorReading::Fresh(value) = seen.readings[0] else {
            panic!("{why}: {:?}", seen.readings[0])
        };
        assert_eq!(
            (value.low, value.high),
            (Quantity::from_i64(7), Quantity::from_i64(8)),
            "samples that arrived still count"
        );
        let silent = window_summary(&[]);
        let applied = (0..4).map(|replica| {
            let missed = if by.contains(&replica) { missed.clone() } else { MissedSamples::Nothing };
            let header =
                ReportHeader { missed, ..report_header(replica, window + 1, (window + 2) * 10 + 2, &silent) };
            replicas.apply(replicas.signed_report(header, &silent))
        });
        let closed = applied.last().expect("there are four");
        let reading = closed.newest_closed_window().expect("all have reported").readings[0];
        let is_unknown = reading == IndicatorReading::Unknown;
        assert_eq!(
            is_unknown,
            why != "the other three report silence" && why != "all replicas received this source",
            "{why}: {reading:?}"
        );
    }
}

#[test]
fn rules_1_reject_a_report_with_missed_sources_as_a_command_and_as_evidence() {
    for (rules, is_known) in [(Rules::One, false), (Rules::Two, true)] {
        let mut replicas = FoldHarness::with_genesis(4, genesis_with_named_source(rules));
        replicas.submit_all_clocks(START_SECS);
        let seen = window_summary(&[]);
        let header =
            ReportHeader { missed: missed_samples(&["airflow"], None), ..report_header(3, 100, 1012, &seen) };
        let domain = replicas.state.committee().domain(0);
        let statements = [1012, 1013].map(|seconds| {
            let header = ReportHeader { signed_at: unix_secs(seconds), ..header.clone() };
            let bytes = header.signing_bytes(&domain);
            SignedStatement { signature: replicas.keys[3].sign(&bytes), bytes }
        });
        let before = replicas.state.state_digest();
        let applied = replicas.apply(replicas.signed_report(header, &seen));
        assert_eq!(applied.changes != [FoldChange::Malformed], is_known, "{rules}");
        assert_eq!(replicas.state.state_digest() != before, is_known, "{rules}");
        let [one, other] = statements;
        let judged =
            replicas.state.verify_evidence(Evidence::from_contradiction(replica_index(3), one, other));
        let unknown = EvidenceRefusal::NotVerified(EvidenceError::NoStatement.to_string());
        assert_eq!(judged.err(), (!is_known).then_some(unknown), "{rules}");
    }
}

#[test]
fn an_empty_or_oversized_list_of_missed_sources_is_malformed() {
    let long: Vec<String> = (0..3).map(|n| format!("{n}{}", "s".repeat(100))).collect();
    let long: Vec<&str> = long.iter().map(String::as_str).collect();
    let mut replicas = FoldHarness::with_genesis(4, genesis_with_named_source(Rules::Two));
    replicas.submit_all_clocks(START_SECS);
    for missed in [missed_samples(&[], None), missed_samples(&long, None)] {
        let seen = window_summary(&[]);
        let header = ReportHeader { missed, ..report_header(3, 100, 1012, &seen) };
        assert_eq!(replicas.apply(replicas.signed_report(header, &seen)).changes, [FoldChange::Malformed]);
    }
    let long: BTreeSet<SourceId> = long.iter().map(|name| source(name)).collect();
    let sources = MissedSources { named: long.clone(), ..MissedSources::default() };
    assert_eq!(
        MissedSamples::from_sources(sources),
        MissedSamples::Anything,
        "an oversized list collapses to `Anything`"
    );
    let sources = MissedSources { unheard: UnconfirmedSources::Of(long), ..MissedSources::default() };
    assert_eq!(
        MissedSamples::from_sources(sources),
        unconfirmed_samples(UnconfirmedSources::Anybody),
        "samples that arrived still count"
    );
}
