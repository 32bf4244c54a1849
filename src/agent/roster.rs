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
            // The backoff grows linearly, up to a limit.
            tokio::time::sleep(MIN_POLL_INTERVAL * task.failures.min(FAILURES_BEFORE_WARNING)).await;
        } else {
            // Wait for a new head, but at most a third of `stale_after` (how long a head stays fresh). Under
            // old rules, only the roster shows a change to that setting, and it must be seen before heads go
            // stale.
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
    /// Returns the shards whose roster (their targets' owners and agent keys) must be fetched now.
    fn shards_to_fetch(&self, view: &AgentView) -> Vec<DueRoster> {
        let shard_to_poll = self.shard_to_poll(view);
        let mut due = Vec::new();
        for (&shard, shard_view) in &view.shards {
            let Some(head) = &shard_view.head else { continue };
            if !shard_view.is_roster_confirmed() || shard_to_poll == Some(shard) {
                let head = head.document();
                let targets = head.targets.iter().map(|entry| entry.target.clone()).collect();
                due.push(DueRoster { shard, digest: head.roster, targets });
            }
        }
        due
    }

    /// Returns the shard whose roster is due for a poll. Before rules version 3, a head has no roster digest, so
    /// it does not show a change of keys or owners. Such rosters are polled instead: one every third of
    /// `stale_after`, the least recently fetched first.
    fn shard_to_poll(&self, view: &AgentView) -> Option<Shard> {
        let poll_interval = Duration::from_millis(self.context.stale_after(view).as_millis() / 3);
        if self.fetched.values().any(|fetched_at| fetched_at.elapsed() < poll_interval) {
            return None;
        }
        let without_digest = view.shards.iter().filter(|(_, shard_view)| {
            shard_view.head.as_ref().is_some_and(|head| head.document().roster.is_none())
        });
        // A shard that was never fetched has `None`, which sorts first.
        without_digest.map(|(shard, _)| *shard).min_by_key(|shard| self.fetched.get(shard))
    }

    /// Fetches a shard's roster (its targets' owners and agent keys), saves it, and shares it with the
    /// workers. `digest` and `targets` come from the shard's head. Returns false if the replicas did not
    /// confirm a roster with all of `targets`. Replicas that are too old to serve rosters count as a success,
    /// and any previous roster stays in effect.
    async fn fetch(
        &mut self,
        shard: Shard,
        digest: Option<Digest>,
        targets: Vec<TargetId>,
    ) -> Result<bool, AgentError> {
        let context = self.context;
        let fetched = context.replicas.fetch_roster(shard, digest).await;
        self.fetched.insert(shard, Instant::now());
        let previous =
            context.view.borrow().shards.get(&shard).map_or_default(|shard_view| shard_view.roster.clone());
        // Replicas that served a roster before, and now lack the route, have been downgraded.
        self.is_downgraded = matches!(fetched, FetchedRoster::Unsupported) && previous.roster.is_some();
        let roster = match fetched {
            // A roster that lacks one of the head's targets does not belong to that head.
            FetchedRoster::Confirmed(roster)
                if targets.iter().all(|target| roster.targets.contains_key(target)) =>
            {
                Some(roster)
            }
            // After a downgrade, the last roster stays in effect, so replicas cannot disable the check.
            FetchedRoster::Unsupported => previous.roster.as_deref().cloned(),
            FetchedRoster::Confirmed(_) | FetchedRoster::Unconfirmed => return Ok(false),
        };

        let is_current = true;
        let roster = ShardRoster::new(roster, is_current);
        let is_new = roster.digest != previous.digest || roster.is_unsupported != previous.is_unsupported;
        // A fleet agent needs the saved roster to find its targets if it restarts during an outage.
        if is_new && context.scope == AgentScope::Many {
            context.paths.save_roster(shard, roster.roster.as_deref())?;
        }
        let requested = DueRoster { shard, digest, targets };
        context.view.send_if_modified(|view| requested.store(view, roster, is_new));
        Ok(true)
    }

    /// Emits each warning that has become true since the last call.
    async fn emit_warnings(&mut self) -> Result<(), AgentError> {
        let context = self.context;
        let mut warnings = Vec::new();
        {
            let view = context.view.borrow();
            if let Some(own) = context.explicit_stale_after()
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
            if context.scope == AgentScope::Many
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
            context.emit(None, AgentEvent::Warning { message: message.clone() }).await?;
        }
        self.active_warnings = warnings;
        Ok(())
    }
}

impl DueRoster {
    /// Stores the fetched roster in `view`, and returns whether the workers must be notified. `is_new` is whether
    /// it differs from the previous roster.
    fn store(&self, view: &mut AgentView, mut roster: ShardRoster, is_new: bool) -> bool {
        let Some(shard_view) = view.shards.get_mut(&self.shard) else { return false };
        // A newer head may have arrived during the request. The roster is current only if that head still
        // lists the targets that the roster was checked against.
        let listed_now =
            shard_view.head.iter().flat_map(|head| &head.document().targets).map(|entry| &entry.target);
        roster.is_current = listed_now.eq(&self.targets);
        let has_news = is_new || !shard_view.is_roster_confirmed();
        // A head without a roster digest has no `stale_after` either, so the roster provides it.
        if self.digest.is_none() {
            view.stale_after = roster.stale_after().or(view.stale_after);
        }
        shard_view.roster = roster;
        // A new revision makes the supervisor reconsider which targets to serve.
        if has_news {
            view.revision += 1;
        }
        has_news
    }
}
