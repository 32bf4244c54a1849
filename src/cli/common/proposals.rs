//! Displays a proposal.

use serde::Serialize;
use std::fmt;

use quorate_api::proposals::ProposalStatus;
use quorate_explain::proposals::{describe_proposal, is_outcome_unknown};
use quorate_knowledge::proposal::ProposalState;
use quorate_types::Utc;

/// A proposal in full.
#[derive(Serialize)]
#[serde(tag = "event", rename = "proposal")]
pub(crate) struct ProposalEvent<'a> {
    #[serde(flatten)]
    pub(crate) status: &'a ProposalStatus,
}

impl fmt::Display for ProposalEvent<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ProposalStatus { proposal, delay } = self.status;
        write!(f, "{}\n  change     {}", describe_proposal(proposal), proposal.change)?;
        // The reason is quoted, because its author could make it look like this program's own words.
        write!(
            f,
            "\n  reason     {:?}\n  proposed   {}",
            proposal.change.reason,
            Utc(proposal.submitted_ms)
        )?;
        if let Some(policy) = &proposal.change.finding {
            write!(f, "\n  finding    {policy}")?;
            if let Some(effect) = &proposal.effect {
                write!(f, " (effect: {effect})")?;
            }
        }
        if !proposal.approved_by.is_empty() {
            write!(
                f,
                "\n  approved   {}",
                Vec::from_iter(proposal.approved_by.iter().map(|party| party.name.as_str())).join(", ")
            )?;
        }
        if let Some((seq, digest)) = &proposal.plan {
            write!(f, "\n  plan       {seq} ({:.12})", digest.to_string())?;
        }
        if let Some(delay) = delay {
            write!(f, "\n  delayed    {delay}")?;
        }
        let id = proposal.id.to_string();
        if proposal.state == ProposalState::Waiting {
            write!(f, "\n  next: an approver runs `quorate proposal approve {id:.12}`")?;
        } else if matches!(proposal.state, ProposalState::Holding { .. }) {
            write!(f, "\n  `quorate proposal release {id:.12}` ends the hold early")?;
        } else if is_outcome_unknown(&proposal.state) {
            f.write_str(
                "\n  next: check the target in its engine; a late receipt can still confirm the change",
            )?;
        }
        Ok(())
    }
}
