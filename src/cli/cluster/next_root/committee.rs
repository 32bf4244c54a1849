//! The members of an epoch, as `quorate cluster show` and `quorate cluster propose` print them.

use std::{collections::BTreeMap, fmt};

use serde::Serialize;

use crate::common::roots::describe_access;
use quorate_documents::{
    genesis::format_truncated_names,
    root::{EpochParameters, Root, RootReplica},
};
use quorate_types::{CommitteeSize, Digest, Epoch, Protocol, TargetId, Utc};

/// A replica's details, formatted for output.
#[derive(Clone, Serialize, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ReplicaListing {
    name: String,
    owner: String,
    address: String,
    keyid: String,
}

impl fmt::Display for ReplicaListing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, owner, address, keyid } = self;
        write!(f, "{name} at {address}, run by {owner}, key {}", keyid.get(..8).unwrap_or(keyid))
    }
}

/// The members and parameters of an epoch, formatted for output.
#[derive(Serialize)]
#[serde(tag = "event", rename = "committee")]
pub(super) struct CommitteeSummary {
    pub(super) epoch: Epoch,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) rules: Option<u32>,
    pub(super) replicas: Vec<ReplicaListing>,
    decide: usize,
    pub(super) may_fail: usize,
    pub(super) owners: Vec<String>,
    pub(super) owners_needed: u32,
    pub(super) operators: Vec<String>,
    /// The API addresses and the limits on operators.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) access: Vec<String>,
    /// The owners' and operators' keys, each with its holder.
    #[serde(skip)]
    pub(super) keys: BTreeMap<String, Digest>,
    pub(super) protocol: Protocol,
    #[serde(skip_serializing_if = "EpochParameters::is_empty")]
    pub(super) parameters: EpochParameters,
    pub(super) until: String,
}

impl CommitteeSummary {
    /// Lists the replicas that are removed or added, and the changed fields of those that remain.
    pub(super) fn replica_changes(&self, next: &Self) -> Vec<String> {
        let mut changes = Vec::new();
        for old in &self.replicas {
            let Some(new) = next.replicas.iter().find(|new| new.keyid == old.keyid) else {
                changes.push(format!("- {old}"));
                continue;
            };
            let parts = [
                ("address", &old.address, &new.address),
                ("owner", &old.owner, &new.owner),
                ("name", &old.name, &new.name),
            ];
            for (field, before, after) in parts {
                if before != after {
                    changes.push(format!("{field} of {}: {before} -> {after}", old.name));
                }
            }
        }
        let joining =
            next.replicas.iter().filter(|new| self.replicas.iter().all(|old| old.keyid != new.keyid));
        changes.extend(joining.map(|new| format!("+ {new}")));
        changes
    }

    /// Summarizes a root. `addresses` has the replicas' peer addresses by index, for a first root, which
    /// contains none. An empty string is an unknown address.
    pub(super) fn from_root(root: &Root, addresses: &[String]) -> Self {
        let listing = |index: usize, replica: &RootReplica| ReplicaListing {
            name: format!("r{index}"),
            owner: replica.owner.clone(),
            address: match (&replica.address, addresses.get(index)) {
                (Some(address), _) => address.clone(),
                (None, Some(known)) if !known.is_empty() => known.clone(),
                (None, _) => "an unknown address".to_owned(),
            },
            keyid: replica.keyid.to_string(),
        };
        let size = CommitteeSize::new(root.replicas.len());
        let owner_keys = root.owners.iter().map(|owner| (format!("owner {}", owner.name), owner.ed25519));
        let operator_keys =
            root.operators.iter().map(|operator| (format!("operator {}", operator.name), operator.ed25519));
        Self {
            epoch: root.epoch,
            rules: root.rules,
            replicas: root
                .replicas
                .iter()
                .enumerate()
                .map(|(index, replica)| listing(index, replica))
                .collect(),
            decide: size.map_or(0, CommitteeSize::quorum),
            may_fail: size.map_or(0, CommitteeSize::max_faults),
            owners: root.owners.iter().map(|owner| owner.name.clone()).collect(),
            owners_needed: root.owner_threshold,
            operators: root
                .operators
                .iter()
                .map(|operator| format!("{} ({})", operator.name, operator.owner))
                .collect(),
            access: describe_access(root),
            keys: owner_keys.chain(operator_keys).collect(),
            protocol: root.protocol,
            parameters: root.parameters,
            until: Utc(root.not_after).to_string(),
        }
    }
}

impl fmt::Display for CommitteeSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            epoch,
            rules: _,
            replicas,
            decide,
            may_fail,
            owners,
            owners_needed,
            operators,
            access,
            keys: _,
            protocol,
            parameters: _,
            until,
        } = self;
        writeln!(
            f,
            "epoch {epoch}: {} replicas run {}; the quorum is {decide}, tolerating {may_fail} faulty \
                 replica(s)",
            replicas.len(),
            protocol.name()
        )?;
        replicas.iter().try_for_each(|replica| writeln!(f, "  {replica}"))?;
        writeln!(
            f,
            "the next root needs signatures from {owners_needed} of these owners: {}",
            owners.join(", ")
        )?;
        writeln!(f, "operators: {}", operators.join(", "))?;
        access.iter().try_for_each(|line| writeln!(f, "{line}"))?;
        write!(f, "valid until {until}")
    }
}

/// The output of `quorate cluster show`: the current committee.
#[derive(Serialize)]
pub(super) struct MembershipReport {
    #[serde(flatten)]
    pub(super) committee: CommitteeSummary,
    /// The targets whose agents have not identified themselves to any replica. Such agents might be too old
    /// to switch to a new root.
    pub(super) unheard: Vec<TargetId>,
}

impl fmt::Display for MembershipReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.committee)?;
        match unseen_agents_warning(&self.unheard) {
            Some(line) => write!(f, "\n{line}"),
            None => Ok(()),
        }
    }
}

/// Returns a warning about targets whose agent has not identified itself to any replica, or `None` if there
/// are no such targets.
///
/// Such an agent may be from quorate's first release, whose agents do not identify themselves and cannot
/// follow a change of root.
pub(super) fn unseen_agents_warning(unheard: &[TargetId]) -> Option<String> {
    (!unheard.is_empty()).then(|| {
        format!(
            "no agent of these targets has identified itself since the last replica restart or epoch change: {}; \
             if they are still listed in a minute, their agents are down, or too old to follow a new root",
            format_truncated_names(unheard)
        )
    })
}
