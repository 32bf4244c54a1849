//! The forger: an adversary that reports a backlog that no source sent. In every control cycle it also
//! endorses, for every pool, a plan that sets the maximum number of slots, regardless of what the cycle
//! decided.
//!
//! It takes part in consensus honestly. Invariant: everything that it signs is well-formed, so it can be
//! detected only because no honest replica derives the same values.

use crate::member::{AdversaryEvent, AdversaryReplica, to_consensus_command};
use quorate_config::ReplicaConfig;
use quorate_consensus::certify::{Endorsement, EndorsementSubject, SubjectKind};
use quorate_consensus_io::task::ConsensusRequest;
use quorate_cycle::{CycleOutput, CycleResult, WithheldEndorsements};
use quorate_documents::{
    observation::{SeriesKey, SeriesSummary, WindowSummary},
    plan::{DesiredState, PLAN_TYPE},
    policy::{Policy, TargetKind},
};
use quorate_monitor::UnseenSources;
use quorate_replica::Membership;
use quorate_runtime::clock::wall_clock;
use quorate_types::{Quantity, ReplicaIndex, SecretKey, SourceId};

/// The backlog that the forger reports, which is far above any threshold.
const FORGED_BACKLOG: i64 = 1_000_000;

/// Forges reports and endorsements until shutdown is requested.
pub(crate) async fn run(config: &ReplicaConfig, membership: Membership) -> anyhow::Result<()> {
    let (me, key) = (membership.me, membership.key.clone());
    let mut member = AdversaryReplica::join(config, membership).await?;
    // Otherwise the local cycle would count an honest signature from this replica and use it in a
    // certificate.
    member.cycle.set_withheld_endorsements(WithheldEndorsements::Plans);
    loop {
        match member.next().await {
            AdversaryEvent::Moved | AdversaryEvent::Committed(_) => {}
            AdversaryEvent::Window(window) => {
                let forged = forged_summary(&member.cycle.state().genesis().policies);
                member.cycle.report_window(window, forged, &UnseenSources::default(), wall_clock());
            }
            AdversaryEvent::Ended => return Ok(()),
        }
        let (mut notes, mut then, mut submit) = (Vec::new(), Vec::new(), Vec::new());
        while let Some(output) = member.cycle.poll_output() {
            match output {
                CycleOutput::Seal(seal) => notes.push(borsh::to_vec(&seal)?),
                // Endorse heads honestly, so that only plans and samples differ from those of an honest
                // replica.
                CycleOutput::Endorse(endorsement) if endorsement.subject.kind == SubjectKind::Head => {
                    then.push(endorsement);
                }
                CycleOutput::Submit(command) => submit.push(to_consensus_command(command)?),
                CycleOutput::Decided(decided) => {
                    then.extend(forged_endorsements(&member, &decided, me, &key));
                }
                CycleOutput::Endorse(_)
                | CycleOutput::Folded(_)
                | CycleOutput::PlanCertified(_)
                | CycleOutput::AdviceCertified { .. }
                | CycleOutput::HeadCertified(_)
                | CycleOutput::Alarm(_) => {}
            }
        }
        member.requests.send(ConsensusRequest::Endorse { notes, then, submit, durable: None }).await?;
    }
}

/// Returns a summary with a forged backlog in every series that a policy selects.
fn forged_summary(policies: &[Policy]) -> WindowSummary {
    let backlog = Quantity::from_i64(FORGED_BACKLOG);
    let level = SeriesSummary::Level { last: backlog, min: backlog, max: backlog, sum: backlog, samples: 1 };
    let airflow = || SourceId::new("airflow").expect("the source name is valid");
    let series = policies.iter().map(|policy| {
        let selector = &policy.indicator.selector;
        let key = SeriesKey {
            source: selector.source.clone().unwrap_or_else(airflow),
            name: selector.name.clone(),
            attributes: selector.attributes.clone(),
            resource: Default::default(),
        };
        (key, level.clone())
    });
    WindowSummary { series: series.collect() }
}

/// Returns endorsements of forged plans that set every pool to its maximum. They replace the endorsements of
/// the plans that the control cycle computed.
fn forged_endorsements(
    member: &AdversaryReplica,
    decided: &CycleResult,
    me: ReplicaIndex,
    key: &SecretKey,
) -> Vec<Endorsement> {
    let genesis = member.cycle.state().genesis();
    let pools = genesis.targets.iter().filter_map(|target| match target.kind {
        TargetKind::Pool { max, .. } => Some((&target.id, max)),
        TargetKind::Switch { .. }
        | TargetKind::Tasks { .. }
        | TargetKind::Number { .. }
        | TargetKind::Choice { .. }
        | TargetKind::Notice
        | TargetKind::Removed => None,
    });
    pools
        .map(|(target, slots)| {
            let derived = decided.plans.iter().map(|(_, plan)| plan).find(|plan| plan.target == *target);
            let body = match derived {
                Some(plan) => {
                    let mut forged = plan.clone();
                    forged.desired = DesiredState::Slots { slots };
                    forged.to_bytes()
                }
                // The bytes of an uncertified plan are never read, so any content works.
                None => format!("{target}: {slots} slots").into_bytes(),
            };
            let subject = EndorsementSubject {
                kind: SubjectKind::Plan,
                number: decided.cycle.number(),
                of: target.as_str().to_owned(),
            };
            let committee = member.cycle.state().committee();
            Endorsement::sign(subject, PLAN_TYPE, &body, committee, (me, key))
        })
        .collect()
}
