//! Keeps each shard's roster up to date (rule AGENT-11). A roster lists a shard's targets with their owners
//! and agent keys. This task runs concurrently with the task that polls for heads, so a missing roster never
//! delays an operator's stop.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;

use crate::{
    context::{AgentContext, AgentScope, MIN_POLL_INTERVAL},
    error::AgentError,
    event::AgentEvent,
    pull::FetchedRoster,
    view::{AgentView, ShardRoster},
};
use quorate_types::{Digest, Shard, TargetId};

/// The number of consecutive failures to fetch a shard's roster (its targets' owners and agent keys) after
/// which the agent warns. A few failures are normal, because a roster changes shortly before the shard's head
/// does.
const FAILURES_BEFORE_WARNING: u32 = 10;

/// Fetches each shard's roster (its targets' owners and agent keys) until the future is dropped or saving a
/// roster fails.
pub(crate) async fn refresh_rosters(context: &AgentContext) -> Result<(), AgentError> {
    let mut rounds = context.view.subscribe();
    let mut task = RosterTask {
        context,
        fetched: BTreeMap::new(),
        failures: 0,
        is_downgraded: false,
        active_warnings: Vec::new(),
    };
    loop {
        let due = task.shards_to_fetch(&rounds.borrow_and_update());
        let mut has_failed = false;
        for DueRoster { shard, digest, targets } in due {
            has_failed |= !task.fetch(shard, digest, targets).await?;
        }
        task.failures = if has_failed { task.failures + 1 } else { 0 };
        task.emit_warnings().await?;
        if has_failed {
            tokio::time::sleep(MIN_POLL_INTERVAL * task.failures.min(FAILURES_BEFORE_WARNING)).await;
        } else {
            // Without digests, a change of `stale_after` must be noticed before the next head is due.
            let wait = Duration::from_millis(context.stale_after(&rounds.borrow()).as_millis() / 3)
                .max(MIN_POLL_INTERVAL);
            drop(tokio::time::timeout(wait, rounds.changed()).await);
        }
    }
}

/// A shard whose roster must be fetched.
struct DueRoster {
    shard: Shard,
    /// The digest of the roster, if the shard's head has one.
    digest: Option<Digest>,
    /// The targets that the shard's head lists.
    targets: Vec<TargetId>,
}

struct RosterTask<'a> {
    context: &'a AgentContext,
    /// When each shard's roster (its targets' owners and agent keys) was last fetched.
    fetched: BTreeMap<Shard, Instant>,
    failures: u32,
    /// Whether the replicas have stopped serving rosters (the owners and agent keys of targets), as after a
    /// downgrade.
    is_downgraded: bool,
    /// The active warnings that have already been emitted.
    active_warnings: Vec<String>,
}

impl RosterTask<'_> {
    /// Returns the shards whose roster does not match their head, or is next to be fetched again.
    fn shards_to_fetch(&self, view: &AgentView) -> Vec<DueRoster> {
        let heads = || {
            view.shards
                .iter()
                .filter_map(|(shard, known)| Some((*shard, known, known.head.as_ref()?.document())))
        };
        // Before rules version 3, heads do not reflect changes of keys or owners, so their rosters are
        // refetched round-robin.
        let gap = Duration::from_millis(self.context.stale_after(view).as_millis() / 3);
        let is_turn = self.fetched.values().all(|at| at.elapsed() >= gap);
        let without_digest = heads().filter(|(_, _, head)| head.roster.is_none()).map(|(shard, ..)| shard);
        let least_recent =
            if is_turn { without_digest.min_by_key(|shard| self.fetched.get(shard)) } else { None };

        let mut due = Vec::new();
        for (shard, known, head) in heads() {
            if !known.is_roster_confirmed() || least_recent == Some(shard) {
                let targets = head.targets.iter().map(|entry| entry.target.clone()).collect();
                due.push(DueRoster { shard, digest: head.roster, targets });
            }
        }
        due
    }

    /// Fetches the roster (the targets' owners and agent keys) of a shard whose head lists these targets.
    /// Returns whether that succeeded.
    async fn fetch(
        &mut self,
        shard: Shard,
        digest: Option<Digest>,
        targets: Vec<TargetId>,
    ) -> Result<bool, AgentError> {
        let common = self.context;
        let fetched = common.replicas.fetch_roster(shard, digest).await;
        self.fetched.insert(shard, Instant::now());
        let known =
            common.view.borrow().shards.get(&shard).map(|known| known.roster.clone()).unwrap_or_default();
        self.is_downgraded = matches!(fetched, FetchedRoster::Unsupported) && known.roster.is_some();
        let roster = match fetched {
            FetchedRoster::Confirmed(roster)
                if targets.iter().all(|target| roster.targets.contains_key(target)) =>
            {
                Some(roster)
            }
            // After a downgrade, the last roster stays in effect, so replicas cannot disable the check.
            FetchedRoster::Unsupported => known.roster.as_deref().cloned(),
            FetchedRoster::Confirmed(_) | FetchedRoster::Unconfirmed => return Ok(false),
        };
        let mut roster = ShardRoster::new(roster, true);
        let is_new = roster.digest != known.digest || roster.is_unsupported != known.is_unsupported;
        if is_new && common.scope == AgentScope::Many {
            common.paths.save_roster(shard, roster.roster.as_deref())?;
        }
        common.view.send_if_modified(|view| {
            let Some(shown) = view.shards.get_mut(&shard) else { return false };
            // A newer head may have arrived during the request.
            let named =
                shown.head.iter().flat_map(|head| &head.document().targets).map(|entry| &entry.target);
            roster.is_current = named.eq(&targets);
            let has_news = is_new || !shown.is_roster_confirmed();
            if digest.is_none() {
                view.stale_after = roster.stale_after().or(view.stale_after);
            }
            shown.roster = roster;
            view.revision += u64::from(has_news);
            has_news
        });
        Ok(true)
    }

    async fn emit_warnings(&mut self) -> Result<(), AgentError> {
        let common = self.context;
        let mut warnings = Vec::new();
        {
            let view = common.view.borrow();
            if let Some(own) = common.explicit_stale_after()
                && let Some(cluster) = view.stale_after
                && own < cluster
            {
                let own = own.as_millis().div_ceil(1_000);
                let cluster = cluster.as_millis().div_ceil(1_000);
                warnings.push(format!(
                    "the agent's `stale_after` ({own} s) is shorter than the cluster's ({cluster} s); \
                         using the cluster's value"
                ));
            }
            if common.scope == AgentScope::Many
                && view.shards.values().any(|known| known.roster.is_unsupported)
            {
                warnings.push(
                    "the replicas are too old to confirm target owners and agent keys, so the agent \
                         selects its targets by name without checking their owners or keys; upgrade the \
                         replicas"
                        .to_owned(),
                );
            }
        }
        if self.is_downgraded {
            warnings.push(
                "the replicas no longer confirm target owners and agent keys, so the agent does not \
                     take on new targets; upgrade the replicas"
                    .to_owned(),
            );
        }
        if self.failures >= FAILURES_BEFORE_WARNING {
            warnings.push(
                "the replicas have not confirmed the target owners and agent keys; new plans are not \
                 applied until they do"
                    .to_owned(),
            );
        }
        for message in warnings.iter().filter(|message| !self.active_warnings.contains(message)) {
            common.emit(None, AgentEvent::Warning { message: message.clone() }).await?;
        }
        self.active_warnings = warnings;
        Ok(())
    }
}
