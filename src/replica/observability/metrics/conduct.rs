//! Gauges for conduct, fault tolerance margin and health, read from the status.
//!
//! Invariant: a gauge that alerts compare across replicas is exported even when it is 0, so the median over
//! all replicas is meaningful.

use prometheus_client::{
    encoding::{DescriptorEncoder, EncodeMetric as _},
    metrics::{MetricType, gauge::ConstGauge},
};
use std::fmt;
use strum::VariantArray as _;

use quorate_api::status::{StatusSnapshot, Vital};
use quorate_knowledge::conduct::{ConductOverview, ConductResponse};

type GaugeSample = (Vec<(&'static str, String)>, i64);

/// Encodes one gauge with a series for each of `samples`, which are pairs of labels and a value.
fn encode_gauge_family(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    samples: impl IntoIterator<Item = GaugeSample>,
) -> fmt::Result {
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    samples
        .into_iter()
        .try_for_each(|(labels, value)| ConstGauge::new(value).encode(family.encode_family(&labels)?))
}

fn encode_unlabelled_gauge(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    value: i64,
) -> fmt::Result {
    ConstGauge::new(value).encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)
}

/// Encodes the fault tolerance margin, the health measurements and, if the rules track it, the replicas'
/// conduct.
pub(super) fn encode(encoder: &mut DescriptorEncoder<'_>, status: &StatusSnapshot) -> fmt::Result {
    if let Some(margin) = &status.margin {
        encode_unlabelled_gauge(
            encoder,
            "margin_failures",
            "How many more replicas may stop before the quorum is lost",
            margin.failures,
        )?;
        encode_unlabelled_gauge(
            encoder,
            "margin_liars",
            "How many more Byzantine replicas the cluster can tolerate",
            margin.liars,
        )?;
    }

    // A "vital" is a health measurement, such as a latency. `value` selects the number to export.
    let vital_samples = |value: fn(&Vital) -> Option<i64>| {
        status.vitals.iter().filter_map(move |vital| {
            let peer = vital.peer.map_or_default(|peer| peer.to_string());
            Some((vec![("kind", <&str>::from(vital.kind).to_owned()), ("replica", peer)], value(vital)?))
        })
    };
    let help = "Median of a health measurement over the last six windows: bytes for `disk_room`, otherwise \
         microseconds";
    encode_gauge_family(encoder, "vital", help, vital_samples(|vital| Some(vital.now)))?;
    encode_gauge_family(
        encoder,
        "vital_usual",
        "Baseline of a health measurement: the median of the older half of its history, which covers \
             up to two days",
        vital_samples(|vital| vital.usual),
    )?;
    let help = "1 while a health measurement shows a slowdown, or predicts a full disk or excessive clock drift \
         within 14 days";
    encode_gauge_family(
        encoder,
        "vital_warning",
        help,
        vital_samples(|vital| Some(vital.warning.is_some().into())),
    )?;
    status.conduct.as_ref().map_or(Ok(()), |conduct| encode_agreed_conduct(encoder, conduct))
}

/// Encodes what the committee has agreed on: each replica's standing, misbehaviour and sanctions, the broken
/// links, the threat level and whether a drill runs.
fn encode_agreed_conduct(encoder: &mut DescriptorEncoder<'_>, conduct: &ConductOverview) -> fmt::Result {
    let replicas =
        || conduct.replicas.iter().map(|summary| (("replica", summary.replica.to_string()), summary));
    let standings = replicas().map(|(replica, summary)| (vec![replica], summary.standing.into()));
    encode_gauge_family(encoder, "standing", "A replica's standing, from 0 to 100", standings)?;
    let patterns = replicas().flat_map(|(replica, summary)| {
        summary
            .patterns
            .iter()
            .map(move |noted| (vec![replica.clone(), ("pattern", noted.pattern.to_string())], 1))
    });
    encode_gauge_family(
        encoder,
        "pattern",
        "1 for each misbehaviour pattern observed for a replica",
        patterns,
    )?;
    let responses = replicas().flat_map(|(replica, summary)| {
        ConductResponse::VARIANTS.iter().map(move |response| {
            (
                vec![replica.clone(), ("response", response.to_string())],
                summary.responses.contains(response).into(),
            )
        })
    });
    encode_gauge_family(
        encoder,
        "response",
        "1 while a response to misbehaviour, such as a quarantine, applies to a replica, whether \
             enforced or only displayed",
        responses,
    )?;
    encode_unlabelled_gauge(
        encoder,
        "responses_on",
        "1 while the owners have enabled automatic responses to replica misbehaviour",
        conduct.settings.respond.into(),
    )?;
    let links = conduct.reach.bad_links().into_iter();
    let links = links.map(|(one, other)| (vec![("one", one.to_string()), ("other", other.to_string())], 1));
    encode_gauge_family(
        encoder,
        "bad_link",
        "1 for each pair of replicas that cannot exchange messages",
        links,
    )?;
    encode_unlabelled_gauge(
        encoder,
        "threat_level",
        "The cluster-wide threat level: 0 low, 1 medium, 2 high, 3 critical",
        conduct.threat.level as i64,
    )?;
    let is_drill_running = conduct.drill.as_ref().is_some_and(|drill| drill.end.is_none());
    encode_unlabelled_gauge(encoder, "drill", "1 while a fault drill runs", is_drill_running.into())
}
