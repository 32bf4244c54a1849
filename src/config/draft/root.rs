//! Derives the first or the next root from a draft. Equal drafts give the same root, byte for byte.

use jiff::{civil::Date, tz::TimeZone};

use super::{
    Draft, DraftError, DraftKey, DraftParty, KeyRole, closings::find_recovery_point,
    error::missing_part_error, proof::verify_entry,
};
use crate::bootstrap::find_duplicate_address;
use quorate_consensus::limits::MIN_CHECKPOINT_INTERVAL;
use quorate_documents::{
    root::{EpochParameters, Root, RootOperator, RootOwner, RootReplica, UnsignedRootError, VerifiedRoot},
    rules::Rules,
};
use quorate_types::{CommitteeSize, Digest, Epoch, Protocol, UnixMillis};

/// The owners, replicas and operators of a draft, in the format of a root.
struct DraftMembers {
    owners: Vec<RootOwner>,
    replicas: Vec<RootReplica>,
    operators: Vec<RootOperator>,
}

impl Draft {
    /// Returns the first root, for the owners to sign.
    pub fn build_first_root(&self) -> Result<Root, DraftError> {
        let genesis = self.parse_genesis()?;
        if self.protocol.is_some() || self.standby {
            return Err(missing_part_error(
                "the first epoch always uses hotstuff-2; only a later root can set `protocol` or `standby`",
            ));
        }
        if !self.epoch_parameters()?.is_empty() {
            return Err(missing_part_error(
                "a first root takes window, series_limit and checkpoint_interval from the policy file; \
                     set them there, not at the top of the draft",
            ));
        }
        let DraftMembers { owners, mut replicas, operators } = self.verify_members(None)?;
        // A first root has peer addresses only together with API addresses. Otherwise, the replicas'
        // configuration files provide them.
        for replica in &mut replicas {
            if replica.api.is_none() {
                replica.address = None;
            }
        }
        let root = Root {
            v: 1,
            // A first root has no cluster ID or predecessor to name.
            cluster: Digest::ZERO,
            epoch: Epoch::new(1),
            owner_threshold: self.signature_threshold(&owners)?,
            replicas,
            owners,
            operators,
            genesis: genesis.digest(),
            not_after: self.parse_expiry()?,
            prev: Digest::ZERO,
            rules: None,
            protocol: Protocol::default(),
            parameters: EpochParameters::default(),
            recovery: None,
            standby: false,
        };
        root.check(&genesis)?;
        Ok(root)
    }

    /// Returns the successor of the current root. Remaining replicas normally keep their indexes. A new
    /// replica takes the index of a removed replica if one is free, and is appended otherwise. If a vacated
    /// index stays free, the replicas after it move down to close the gap.
    pub fn build_next_root(&self, before: &VerifiedRoot) -> Result<Root, DraftError> {
        let in_force = before.root();
        let committee = before.committee();
        let DraftMembers { owners, replicas, operators } = self.verify_members(Some(in_force))?;
        let rules = self.rules.unwrap_or_else(|| Self::default_rules_version(in_force.known_rules()));
        // Reject a rules version that this release does not support.
        Rules::from_number(rules).ok_or(DraftError::Rules(rules))?;
        let replicas = assign_indexes(&in_force.replicas, replicas);
        let root = Root {
            v: 2, // The format of every root after the first.
            cluster: committee.cluster(),
            epoch: committee.epoch().next(),
            owner_threshold: self.signature_threshold(&owners)?,
            recovery: find_recovery_point(&self.closed, before, &replicas)?,
            replicas,
            owners,
            operators,
            genesis: in_force.genesis,
            not_after: self.parse_expiry()?,
            prev: committee.root(),
            rules: Some(rules),
            protocol: self.protocol.unwrap_or(in_force.protocol),
            standby: self.standby,
            parameters: self.epoch_parameters()?,
        };
        root.check_as_successor(before.as_predecessor()).map_err(UnsignedRootError::from)?;
        Ok(root)
    }

    fn epoch_parameters(&self) -> Result<EpochParameters, DraftError> {
        let Self { window, series_limit, checkpoint_interval, .. } = self;
        if let Some(interval) = checkpoint_interval.filter(|interval| *interval < MIN_CHECKPOINT_INTERVAL) {
            return Err(DraftError::Interval(interval));
        }
        let window = window.as_ref().map(|window| window.0);
        Ok(EpochParameters { window, series_limit: *series_limit, checkpoint_interval: *checkpoint_interval })
    }

    /// Returns the default number of owners that must sign a root: a quorum of `owners`.
    #[must_use]
    pub fn default_threshold(owners: usize) -> u32 {
        u32::try_from(CommitteeSize::new(owners).map_or(owners, CommitteeSize::quorum)).unwrap_or(u32::MAX)
    }

    fn signature_threshold(&self, owners: &[RootOwner]) -> Result<u32, DraftError> {
        CommitteeSize::new(owners.len())?;
        Ok(self.owners_needed.unwrap_or_else(|| Self::default_threshold(owners.len())))
    }

    /// Returns the owner, replica and operator keys that the draft lists. Each key needs a valid proof of
    /// possession, unless the current root already lists it in the same role.
    fn verify_members(&self, in_force: Option<&Root>) -> Result<DraftMembers, DraftError> {
        let mut owners = Vec::new();
        let mut replicas = Vec::new();
        let mut operators = Vec::new();
        let verify = |party: &str, role, entry: &DraftKey| verify_entry(party, role, entry, in_force);
        for DraftParty { name: party, owner, replicas: party_replicas, operators: party_operators } in
            &self.parties
        {
            let owner = owner
                .as_ref()
                .ok_or_else(|| missing_part_error(format!("party {party} has no owner key")))?;
            verify(party, KeyRole::Owner, owner)?;
            owners.push(RootOwner { name: party.clone(), ed25519: owner.key });
            for replica in party_replicas {
                let key = verify(party, KeyRole::Replica, replica)?;
                if replica.name.is_empty() {
                    return Err(missing_part_error(format!(
                        "a replica of party {party} has no address, because the first root does not \
                         store addresses: set each replica's `name` in the draft to its HOST:PORT"
                    )));
                }
                replicas.push(RootReplica {
                    keyid: key.id(),
                    ed25519: replica.key,
                    owner: party.clone(),
                    address: Some(replica.name.clone()),
                    api: replica.api.clone(),
                });
            }
            for operator in party_operators {
                verify(party, KeyRole::Operator, operator)?;
                operators.push(RootOperator {
                    name: operator.name.clone(),
                    ed25519: operator.key,
                    owner: party.clone(),
                    scope: operator.scope.clone(),
                });
            }
        }

        check_replica_list(&replicas)?;
        if let Some(address) = find_duplicate_address(self.addresses()) {
            return Err(DraftError::SharedAddress(address.to_owned()));
        }
        Ok(DraftMembers { owners, replicas, operators })
    }

    fn parse_expiry(&self) -> Result<UnixMillis, DraftError> {
        let day = self.expires.parse::<Date>().ok().and_then(|day| day.to_zoned_datetime(TimeZone::UTC).ok());
        let ms = day.and_then(|day| u64::try_from(day.timestamp().as_millisecond()).ok());
        let ms = ms.ok_or_else(|| {
            missing_part_error(format!("expires = {:?} is not a date such as \"2036-12-31\"", self.expires))
        })?;
        Ok(UnixMillis::new(ms))
    }
}

/// Checks that the number of replicas is supported, and that either all or none of them have an API address.
fn check_replica_list(replicas: &[RootReplica]) -> Result<(), DraftError> {
    if replicas.is_empty() {
        return Err(missing_part_error("no party has added a replica"));
    }
    // Reject an unsupported number of replicas.
    CommitteeSize::new(replicas.len())?;
    let has_api_addresses = replicas.iter().any(|replica| replica.api.is_some());
    if has_api_addresses && let Some(replica) = replicas.iter().find(|replica| replica.api.is_none()) {
        return Err(missing_part_error(format!(
            "a replica of party {} has no API address, but others have one; add it again with --api HOST:PORT",
            replica.owner
        )));
    }
    Ok(())
}

/// Orders the next root's replicas (`unassigned`). Those in `before` keep their indexes, and new ones fill
/// the vacated indexes first. If too few are new, later replicas get lower indexes to close the gaps.
fn assign_indexes(before: &[RootReplica], mut unassigned: Vec<RootReplica>) -> Vec<RootReplica> {
    // There is one slot for each old index. It is empty if that replica has left.
    let mut slots: Vec<Option<RootReplica>> = Vec::new();
    for old in before {
        let position = unassigned.iter().position(|replica| replica.ed25519 == old.ed25519);
        slots.push(position.map(|position| unassigned.remove(position)));
    }
    let mut newcomers = unassigned.into_iter();
    for vacated in slots.iter_mut().filter(|slot| slot.is_none()) {
        *vacated = newcomers.next();
    }
    // Slots that are still empty are dropped, so later replicas move up. Leftover newcomers go last.
    slots.into_iter().flatten().chain(newcomers).collect()
}
