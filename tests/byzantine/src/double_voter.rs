//! The double voter: an adversary that votes according to the protocol, and then votes for a different block
//! in the same view.
//!
//! It is otherwise honest, except that it reports no samples. Invariant: both votes carry its valid
//! signature, so either vote alone could come from an honest replica.

use crate::member::{AdversaryEvent, AdversaryReplica, to_consensus_command};
use quorate_config::ReplicaConfig;
use quorate_consensus::{Block, Message, Vote};
use quorate_consensus_io::{
    task::{ConsensusRequest, PeerPayload},
    transport::SendPriority,
};
use quorate_cycle::CycleOutput;
use quorate_documents::observation::WindowSummary;
use quorate_monitor::UnseenSources;
use quorate_replica::Membership;
use quorate_runtime::clock::wall_clock;
use quorate_types::{Digest, ReplicaIndex, SecretKey, StatementKind, statement_bytes};

/// Votes twice in each view until shutdown is requested.
pub(crate) async fn run(config: &ReplicaConfig, membership: Membership) -> anyhow::Result<()> {
    let (me, key) = (membership.me, membership.key.clone());
    let mut member = AdversaryReplica::join(config, membership).await?;
    loop {
        match member.next().await {
            AdversaryEvent::Moved => {}
            AdversaryEvent::Committed(block) => send_conflicting_vote(&member, &block, me, &key)?,
            // This adversary runs no ingest endpoint, so it reports that it missed all samples.
            AdversaryEvent::Window(window) => {
                member.cycle.report_window(
                    window,
                    WindowSummary::default(),
                    &UnseenSources::all_sources(),
                    wall_clock(),
                );
            }
            AdversaryEvent::Ended => return Ok(()),
        }
        let (mut notes, mut then, mut submit) = (Vec::new(), Vec::new(), Vec::new());
        while let Some(output) = member.cycle.poll_output() {
            match output {
                CycleOutput::Seal(seal) => notes.push(borsh::to_vec(&seal)?),
                CycleOutput::Endorse(endorsement) => then.push(endorsement),
                CycleOutput::Submit(command) => submit.push(to_consensus_command(command)?),
                CycleOutput::Decided(_)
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

/// Broadcasts a second vote in this block's view, for a different block.
fn send_conflicting_vote(
    member: &AdversaryReplica,
    block: &Block,
    me: ReplicaIndex,
    key: &SecretKey,
) -> anyhow::Result<()> {
    let (view, height, other) = (block.view(), block.height(), Digest::of(block.id().as_bytes()));
    let domain = member.cycle.state().committee().consensus_domain();
    let statement = statement_bytes(StatementKind::Vote, &domain, &borsh::to_vec(&(view, height, other))?);
    let vote = Vote { view, height, block: other, voter: me, signature: key.sign(&statement) };
    let frame = borsh::to_vec(&PeerPayload::Consensus(Message::Vote(vote)))?;
    Ok(member.links.broadcast(&frame.into(), SendPriority::Urgent)?)
}
