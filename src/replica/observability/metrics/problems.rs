//! The list of problems as metrics, with the numbers that alerts need to merge the lists of several replicas.

use std::collections::BTreeMap;

use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric as _},
    metrics::{MetricType, gauge::ConstGauge},
};
use tokio::sync::watch;

use crate::status::problems::SharedProblems;
use quorate_api::status::StatusSnapshot;
use quorate_api::watcher::IncidentScope;
use quorate_documents::policy::split_instance_name;
use quorate_explain::problems::Severity;
use quorate_explain::problems::{Problem, ProblemKind, Subject};
use quorate_types::CommitteeSize;

/// The number of requested pages that get a series of their own. Further ones are counted for their template.
const MAX_NAMED_INSTANCES: usize = 100;

#[derive(Debug)]
pub(super) struct ProblemMetrics {
    pub(super) problems: SharedProblems,
    pub(super) status: watch::Receiver<StatusSnapshot>,
}

impl Collector for ProblemMetrics {
    /// Encodes the committee's size, and counts the watcher's incidents and the problems by kind, subject and
    /// severity.
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let (problems, replicas, quorum) = {
            let status = self.status.borrow();
            (self.problems.current(&status), status.replicas, status.quorum)
        };
        encode_committee(&mut encoder, replicas, quorum)?;
        let incidents = self.problems.incidents();
        let mut counts = BTreeMap::<[&str; 3], u64>::new();
        for incident in &incidents {
            let kind = if incident.scope == IncidentScope::Pipeline { "pipeline" } else { "engine" };
            let severity = if incident.is_page { Severity::Page } else { Severity::Warning };
            *counts.entry([kind, &incident.name, severity.into()]).or_default() += 1;
        }

        count_problems(&problems, &mut counts);

        let help = "1 for each problem that this replica lists; for a template, the number of its instances that have it";
        let mut family = encoder.encode_descriptor("problem", help, None, MetricType::Gauge)?;
        for ([kind, subject, severity], count) in counts {
            let labels = [("kind", kind), ("subject", subject), ("severity", severity)];
            ConstGauge::new(count).encode(family.encode_family(&labels)?)?;
        }
        Ok(())
    }
}

/// Encodes the committee's size, its quorum, and the number of faulty replicas that it tolerates.
fn encode_committee(encoder: &mut DescriptorEncoder<'_>, replicas: usize, quorum: usize) -> std::fmt::Result {
    let max_faults = CommitteeSize::new(replicas).map_or(0, CommitteeSize::max_faults);
    for (name, help, value) in [
        ("committee_size", "Replicas in the current root", replicas),
        ("committee_quorum", "Replicas that form a quorum under the current root", quorum),
        ("committee_max_faults", "Faulty replicas that the current root's committee tolerates", max_faults),
    ] {
        ConstGauge::new(value as u64).encode(encoder.encode_descriptor(
            name,
            help,
            None,
            MetricType::Gauge,
        )?)?;
    }

    Ok(())
}

/// Adds the problems to `counts`, by kind, subject and severity. A template's instances are counted under the
/// template's name. A symptom without a known cause keeps its instance's name, up to a limit, because an alert
/// that already fires for the template would hide it.
fn count_problems<'a>(problems: &'a [Problem], counts: &mut BTreeMap<[&'a str; 3], u64>) {
    let mut named_instances = 0;
    for problem in problems {
        let name = problem.subject.name();
        let is_independent_symptom = problem.kind == ProblemKind::Symptom && problem.caused_by.is_none();
        let subject = if is_independent_symptom && named_instances < MAX_NAMED_INSTANCES {
            named_instances += 1;
            name
        } else if matches!(problem.subject, Subject::Policy(_))
            && let Some((template, _)) = split_instance_name(name)
        {
            template
        } else {
            name
        };
        *counts.entry([problem.kind.as_str(), subject, problem.severity.into()]).or_default() += 1;
    }
}
