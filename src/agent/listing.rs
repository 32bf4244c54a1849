//! Lists the engines' objects for each pattern that the agent's key is bound to, and sends the lists to the replicas.
//!
//! Every list replaces the previous one, so none is stored or sent again. Invariant: a listing that may be incomplete
//! is sent as an error, which retires no member.

mod comparison;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::future::{join_all, select_all};
use tokio::time::Instant;

use self::comparison::{Comparison, KnownTargets};
use crate::{
    context::AgentContext,
    event::AgentEvent,
    lister::{EngineLister, ListingError, Objects, listing_scope},
    view::{AgentView, ShardView},
};
use quorate_api::patterns::ServedPattern;
use quorate_documents::{
    object_list::{LIST_INTERVAL, MAX_REASON_BYTES, ObjectList},
    pattern::PATTERN_LABEL,
};
use quorate_runtime::{causes::error_chain, clock::wall_clock};
use quorate_types::KeyId;

/// How long one engine may take to list its objects. The list must reach the replicas while the last one is live.
const LISTING_TIMEOUT: Duration = Duration::from_secs(60);
/// The delay before the next round if too few replicas answered.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Returns whether the agent with this key may list a pattern. `owners` are those whose targets it serves, if known.
pub(crate) fn is_own(pattern: &ServedPattern, key: KeyId, owners: Option<&BTreeSet<String>>) -> bool {
    pattern.agents.contains(&key) && owners.is_none_or(|owners| owners.contains(&pattern.owner))
}

/// Lists the objects of a pattern's kind, in the first engine that serves it.
pub(crate) async fn list_objects(
    listers: &[EngineLister],
    pattern: &ServedPattern,
) -> Result<Objects, ListingError> {
    let lister = listers
        .iter()
        .find(|lister| lister.serves(pattern))
        .ok_or_else(|| ListingError::NoEngine(no_lister_error(pattern)))?;
    let listed = tokio::time::timeout(LISTING_TIMEOUT, Box::pin(lister.list(&pattern.names.target))).await;
    listed.map_err(|_| ListingError::Timeout { seconds: LISTING_TIMEOUT.as_secs() })?
}

/// Periodically lists the objects in each engine and sends the lists to the replicas, until the future is
/// dropped. `owners` are those in the agent's configuration.
pub(crate) async fn report_objects(
    context: &AgentContext,
    listers: &[EngineLister],
    owners: Option<BTreeSet<String>>,
) -> ! {
    let reporter = |engine| ObjectReporter {
        context,
        listers,
        engine,
        owners: owners.clone(),
        errors: BTreeMap::new(),
        patterns: Vec::new(),
    };
    // Each engine has its own reporter, so that one that hangs does not delay the others.
    let mut tasks = Vec::new();
    for index in 0..listers.len() {
        tasks.push(Box::pin(reporter(Some(index)).run()));
    }
    // A reporter without an engine warns about the patterns that no engine serves.
    tasks.push(Box::pin(reporter(None).run()));
    let (never, ..) = select_all(tasks).await;
    never
}

struct ObjectReporter<'a> {
    context: &'a AgentContext,
    listers: &'a [EngineLister],
    /// The index of the engine to list, or `None` to warn about the patterns that no engine serves.
    engine: Option<usize>,
    owners: Option<BTreeSet<String>>,
    /// The last error of each pattern, so that it is logged once.
    errors: BTreeMap<String, String>,
    /// The patterns that the replicas served last.
    patterns: Vec<ServedPattern>,
}

impl ObjectReporter<'_> {
    async fn run(mut self) -> ! {
        loop {
            let started = Instant::now();
            let delay = match self.send_lists().await {
                NextListing::AfterInterval => Duration::from_millis(LIST_INTERVAL.as_millis()),
                NextListing::Early => RETRY_DELAY,
            };
            tokio::time::sleep_until(started + delay).await;
        }
    }

    /// Lists the engine's objects for each pattern that this agent serves, and sends the lists to the
    /// replicas. Returns when to do so again.
    async fn send_lists(&mut self) -> NextListing {
        let context = self.context;
        let Some(targets) = self.wait_for_targets().await else { return NextListing::Early };
        let fetched = context.replicas.fetch_patterns().await;
        let is_connected = fetched.is_some();
        // During an outage of the replicas, keep listing the last known patterns, because the workers need
        // the lists too.
        let all_patterns = match fetched {
            Some(patterns) => patterns,
            None if self.patterns.is_empty() => return NextListing::Early,
            None => self.patterns.clone(),
        };
        self.patterns.clone_from(&all_patterns);

        let by_scope = self.group_own_patterns(&all_patterns).await;
        let sending = by_scope.into_iter().map(|(lister, patterns)| {
            list_and_send(context, &self.listers[lister], patterns, &all_patterns, &targets)
        });
        let mut are_all_sent = true;
        for ListOutcome { list, is_sent } in join_all(sending).await.into_iter().flatten() {
            self.log_new_error(&list.pattern, list.error).await;
            are_all_sent &= is_sent;
        }
        // An outage of the replicas must not make the agent list its engine more often.
        if is_connected && !are_all_sent { NextListing::Early } else { NextListing::AfterInterval }
    }

    /// Waits for the rosters of all shards, and returns the cluster's targets.
    async fn wait_for_targets(&self) -> Option<KnownTargets> {
        Some(known_targets(&*self.context.view.subscribe().wait_for(has_all_rosters).await.ok()?))
    }

    /// Groups this reporter's patterns by kind of object and namespace, so that each group needs one listing.
    /// Returns each group with the index of its lister. Warns about patterns that no engine serves.
    async fn group_own_patterns<'p>(
        &mut self,
        all_patterns: &'p [ServedPattern],
    ) -> Vec<(usize, Vec<&'p ServedPattern>)> {
        let context = self.context;
        let owners = self.owners.clone().or_else(|| context.paths.read_owners().ok().flatten());
        let is_own = |pattern: &&ServedPattern| is_own(pattern, context.key.public().id(), owners.as_ref());
        let mut by_scope: BTreeMap<_, Vec<&ServedPattern>> = BTreeMap::new();
        for pattern in all_patterns.iter().filter(is_own) {
            let engine = self.listers.iter().position(|lister| lister.serves(pattern));
            // Another reporter handles this pattern.
            if engine != self.engine {
                continue;
            }
            match engine {
                Some(lister) => {
                    let scope = listing_scope(&pattern.names.target, pattern.objects.into());
                    by_scope.entry((lister, scope)).or_default().push(pattern);
                }
                // No engine serves the pattern. Only warn: another agent may share the key, and an error from
                // this one would replace its list.
                None => {
                    // Record the attempt, so that workers do not wait for a list that will never come.
                    context.own_lists.record(&pattern.names.target, None, context.stopwatch.elapsed());
                    self.log_new_error(&pattern.names.target, Some(no_lister_error(pattern))).await;
                }
            }
        }

        by_scope.into_iter().map(|((lister, _), patterns)| (lister, patterns)).collect()
    }

    /// Warns about a pattern's listing error unless it is the same as last time. `None` means that the
    /// listing succeeded.
    async fn log_new_error(&mut self, pattern: &str, error: Option<String>) {
        let earlier = self.errors.remove(pattern);
        let Some(error) = error else { return };
        if earlier.as_ref() != Some(&error) {
            let message = format!("cannot list the objects of {pattern}: {error}");
            // This fails only if nobody reads the events, and then the agent's other tasks end it.
            drop(self.context.emit(None, AgentEvent::Warning { message }).await);
        }
        self.errors.insert(pattern.to_owned(), error);
    }
}

/// The time at which an [`ObjectReporter`] lists its engine again.
enum NextListing {
    AfterInterval,
    /// The patterns are unknown, or a list was not accepted.
    Early,
}

/// One pattern's list of objects, after the attempt to send it.
struct ListOutcome {
    list: ObjectList,
    /// Whether enough replicas accepted it.
    is_sent: bool,
}

/// Lists the engine's objects, compares them with each pattern's members, and sends each pattern's list to
/// the replicas. `patterns` is one group from `group_own_patterns`, so it is not empty.
async fn list_and_send(
    context: &AgentContext,
    lister: &EngineLister,
    patterns: Vec<&ServedPattern>,
    all_patterns: &[ServedPattern],
    known: &KnownTargets,
) -> Vec<ListOutcome> {
    // All of `patterns` cover the same kind of object in the same namespace, so one listing serves them all.
    let listing = list_objects(std::slice::from_ref(lister), patterns[0]).await;
    let cluster = context.view.borrow().roots.newest_root().committee().cluster();
    let mut lists = Vec::new();
    for pattern in patterns {
        let mut list = ObjectList::new(cluster, wall_clock(), &pattern.names.target);
        match &listing {
            Ok(objects) => {
                Comparison { pattern, all_patterns, known }
                    .fill(&mut list, objects, |id, labels| lister.selects(id, labels));
            }
            Err(error) => list.error = Some(one_line(&error_chain(error))),
        }
        // Save which members are missing, so that a restarted agent still leaves them alone.
        let missing_if_changed =
            context.own_lists.record(&list.pattern, Some(&list), context.stopwatch.elapsed());
        if let Some(missing) = missing_if_changed
            && let Err(error) = context.paths.save_missing_members(&missing)
        {
            // The list must be sent even if this warning cannot be emitted.
            drop(context.emit(None, AgentEvent::Warning { message: error_chain(&error) }).await);
        }
        lists.push(list);
    }
    let send = async |list: ObjectList| {
        let is_sent = context.replicas.send_object_list(&list.sign(&context.key)).await;
        ListOutcome { list, is_sent }
    };
    join_all(lists.into_iter().map(send)).await
}

fn no_lister_error(pattern: &ServedPattern) -> String {
    let engine = pattern.objects.engine();
    format!(
        "the agent's configuration has no [[engine]] with `{engine}` and an [[engine.target]] for these names"
    )
}

fn has_all_rosters(view: &AgentView) -> bool {
    let mut with_head = view.shards.values().filter(|shard| shard.head.is_some()).peekable();
    with_head.peek().is_some() && with_head.all(ShardView::is_roster_confirmed)
}

fn known_targets(view: &AgentView) -> KnownTargets {
    let pattern = |id| view.shard_of(id)?.roster.entry(id)?.labels.get(PATTERN_LABEL).cloned();
    view.target_shards.keys().map(|id| (id.clone(), pattern(id))).collect()
}

fn one_line(text: &str) -> String {
    let line = text.replace(char::is_control, " ");
    line[..line.floor_char_boundary(MAX_REASON_BYTES)].to_owned()
}
