//! The agent's view of the cluster: the roots, heads and rosters that it has accepted.
//!
//! Invariant: the [`AgentView`] is modified only by the task that polls for heads, and by the task that
//! fetches rosters (each shard's targets with their owners and agent keys).

use std::{collections::BTreeMap, sync::Arc};

use crate::state_file::StatePaths;
use quorate_documents::{
    certified::Certified,
    head::Head,
    root::Roots,
    roster::{Roster, RosterEntry},
};
use quorate_execute::agent::{HeadFreshnessTracker, HeadHighWaterMark};
use quorate_types::{Digest, Millis, Shard, TargetId};

/// The roots, heads and rosters (each shard's targets with their owners and agent keys) that the agent has
/// accepted. Watchers are notified after every polling round, even if nothing changed.
#[derive(Debug)]
pub(crate) struct AgentView {
    pub(crate) roots: Roots,
    pub(crate) shards: BTreeMap<Shard, ShardView>,
    /// The shard of every target in the latest heads. A single-target agent also keeps the last shard of a
    /// removed target.
    pub(crate) target_shards: BTreeMap<TargetId, Shard>,
    /// A counter that is incremented whenever `target_shards` or a shard's roster (its targets' owners and
    /// agent keys) changes.
    pub(crate) revision: u64,
    /// The cluster's `stale_after` setting (the time without a new head after which heads are stale), once
    /// the agent has received it.
    pub(crate) stale_after: Option<Millis>,
}

/// What the agent knows about one shard of the targets.
#[derive(Clone, Debug)]
pub(crate) struct ShardView {
    /// The latest head accepted since this process started.
    pub(crate) head: Option<Arc<Certified<Head>>>,
    /// The high-water mark: the latest head accepted, including before a restart.
    pub(crate) mark: Arc<HeadHighWaterMark>,
    pub(crate) freshness: HeadFreshnessTracker,
    pub(crate) roster: ShardRoster,
}

impl ShardView {
    /// Returns whether the shard's roster (its targets with their owners and agent keys) is confirmed to
    /// match the latest head.
    pub(crate) fn is_roster_confirmed(&self) -> bool {
        match self.head.as_ref().and_then(|head| head.document().roster) {
            Some(digest) => self.roster.digest == Some(digest),
            None => self.roster.is_current,
        }
    }
}

impl AgentView {
    pub(crate) fn shard_of(&self, target: &TargetId) -> Option<&ShardView> {
        self.shards.get(self.target_shards.get(target)?)
    }
}

/// The agent's copy of one shard's roster, which lists the shard's targets with their owners and agent keys.
#[derive(Clone, Debug, Default)]
pub(crate) struct ShardRoster {
    pub(crate) roster: Option<Arc<Roster>>,
    pub(crate) digest: Option<Digest>,
    /// Whether the replicas are too old to serve rosters (the owners and agent keys of targets).
    pub(crate) is_unsupported: bool,
    /// Whether this list of owners and agent keys was fetched after the last change to the targets in the
    /// shard's head. Used only if the head contains no digest of that list.
    pub(crate) is_current: bool,
}

impl ShardRoster {
    pub(crate) fn new(roster: Option<Roster>, is_current: bool) -> Self {
        let digest = roster.as_ref().map(Roster::digest);
        Self { is_unsupported: roster.is_none(), roster: roster.map(Arc::new), digest, is_current }
    }

    /// Loads the shard's roster (its targets' owners and agent keys) that an earlier run saved, so that an
    /// agent restarted during an outage still has its targets.
    pub(crate) fn load_saved(paths: &StatePaths, shard: Shard) -> Self {
        paths.read_roster(shard).map_or_else(Self::default, |mut saved| Self::new(saved.pop(), false))
    }

    pub(crate) fn entry(&self, target: &TargetId) -> Option<&RosterEntry> {
        self.roster.as_ref()?.targets.get(target)
    }

    pub(crate) fn stale_after(&self) -> Option<Millis> {
        self.roster.as_ref().map(|roster| roster.stale_after)
    }
}
