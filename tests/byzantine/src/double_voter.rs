//! The double voter: an adversary that votes according to the protocol, and then votes for a different block
//! in the same view.
//!
//! It is otherwise honest, except that it reports no samples. Invariant: both votes carry its valid
//! signature, so either vote alone could come from an honest replica.

use crate::member::{Member, Moment, ordered};
use quorate_config::ReplicaConfig;
use quorate_consensus::{Block, Message, Vote};
use quorate_consensus_io::{
    task::{ConsensusRequest, Frame},
    transport::Class,
};
use quorate_cycle::Output;
use quorate_documents::observation::WindowSummary;
use quorate_monitor::Unseen;
use quorate_replica::Membership;
use quorate_runtime::clock::wall_clock;
use quorate_types::{Digest, ReplicaIndex, SecretKey, StatementKind, statement_bytes};

/// Votes twice in each view until shutdown is requested.
pub(crate) async fn run(config: &ReplicaConfig, membership: Membership) -> anyhow::Result<()> {
    let (me, key) = (membership.me, membership.key.clone());
    let mut member = Member::join(config, membership).await?;
    loop {
        match member.next().await {
            Moment::Moved => {}
            Moment::Committed(block) => vote_again(&member, &block, me, &key)?,
            // This adversary runs no ingest endpoint, so it reports that it missed all samples.
            Moment::Window(window) => {
                member.cycle.report(window, WindowSummary::default(), &Unseen::of_any(), wall_clock());
            }
            Moment::Ended => return Ok(()),
        }
        let (mut notes, mut then, mut submit) = (Vec::new(), Vec::new(), Vec::new());
        while let Some(output) = member.cycle.poll_output() {
            match output {
                Output::Seal(seal) => notes.push(borsh::to_vec(&seal)?),
                Output::Endorse(endorsement) => then.push(endorsement),
                Output::Submit(command) => submit.push(ordered(command)?),
                Output::Decided(_)
                | Output::Folded(_)
                | Output::PlanCertified(_)
                | Output::AdviceCertified { .. }
                | Output::HeadCertified(_)
                | Output::Alarm(_) => {}
            }
        }
        member.requests.send(ConsensusRequest::Endorse { notes, then, submit, durable: None }).await?;
    }
}

/// Broadcasts a second vote in this block's view, for a different block.
fn vote_again(member: &Member, block: &Block, me: ReplicaIndex, key: &SecretKey) -> anyhow::Result<()> {
    let (view, height, other) = (block.view(), block.height(), Digest::of(block.id().as_bytes()));
    let domain = member.cycle.state().committee().consensus_domain();
    let statement = statement_bytes(StatementKind::Vote, &domain, &borsh::to_vec(&(view, height, other))?);
    let vote = Vote { view, height, block: other, voter: me, signature: key.sign(&statement) };
    let frame = borsh::to_vec(&Frame::Consensus(Message::Vote(vote)))?;
    Ok(member.links.broadcast(&frame.into(), Class::Urgent)?)
}
