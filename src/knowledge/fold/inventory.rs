//! What agents have listed for each pattern, and what is remembered of retired members (rules FOLD-M3 to FOLD-M7).
//!
//! It changes no target. Invariant: everything stored for a pattern is bounded by its `max_members`, its keys and the
//! limits here.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::{BTreeMap, BTreeSet};

use super::record::recent_history::RecentHistory;
use quorate_documents::{
    genesis::{Genesis, TemplateMisfit},
    object_list::{LIST_INTERVAL, LIST_LIFETIME, ListedObject, ObjectList, SkippedObjects},
    pattern::{MemberError, Pattern},
    plan::DesiredState,
    policy::Target,
};
use quorate_types::{KeyId, Millis, TargetId, UnixMillis};

/// How long all live agents must have missed a member before it is retired. It outlasts a redeployment.
pub const RETIRE_AFTER: Millis = Millis::from_secs(300);
/// The maximum number of a pattern's retired members that are remembered.
pub(super) const MAX_REMEMBERED: usize = 1_024;
/// How long a retired member is remembered.
const REMEMBER_FOR: Millis = Millis::from_secs(24 * 3600);

/// The entry that remembers removed rows. No pattern has this name.
const ROWS: &str = "";

const EMPTY_LIST: &str = "the engine lists no objects at all, so no member is retired";

/// The objects that agents have listed for each pattern, by the pattern's name.
#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
pub struct Inventory {
    patterns: BTreeMap<String, PatternInventory>,
    /// The agreed time of the last change of members.
    last_batch: UnixMillis,
}

/// The agents' lists for one pattern, and the members that it has lost.
#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
struct PatternInventory {
    /// The newest list of each bound key.
    lists: BTreeMap<KeyId, AgentList>,
    /// The members that the newest complete list has missed. They outlast its agent and its key.
    last_missing: BTreeSet<TargetId>,
    retired: BTreeMap<TargetId, RetiredMember>,
}

/// What one agent's newest list has shown.
#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
pub struct AgentList {
    /// The time of signing, by the agent's clock.
    signed_at: UnixMillis,
    /// The agreed time at which it was logged.
    pub logged_at: UnixMillis,
    /// Why it says nothing about the members.
    pub error: Option<String>,
    /// The objects that are not members, by reason.
    pub skipped: BTreeMap<String, SkippedObjects>,
    /// The objects that join in the next batch.
    joining: Vec<ListedObject>,
    /// The missing members, each with the agreed time since which every list has missed it.
    missing: BTreeMap<TargetId, UnixMillis>,
}

/// What is kept of a removed target, so that leaving and returning does not reset its cooldowns or limits.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
struct RetiredMember {
    /// When the target was removed.
    at: UnixMillis,
    /// The state in which it first joined. A pool's limits derive from that size.
    first_state: DesiredState,
    history: RecentHistory,
}

/// The reason that an object cannot be a member.
#[derive(Debug, thiserror::Error)]
enum AdmissionError {
    #[error("{0}")]
    Object(MemberError),
    #[error("{0}")]
    Template(TemplateMisfit),
}

impl AgentList {
    /// Returns whether the list is recent enough to show that its agent is alive.
    #[must_use]
    pub fn is_live(&self, now: UnixMillis) -> bool {
        now.since(self.logged_at) <= LIST_LIFETIME
    }

    /// Returns whether the engine listed nothing although the pattern has members. The agent's login may have lost the
    /// permission to see them.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.error.as_deref() == Some(EMPTY_LIST)
    }
}

impl Inventory {
    /// Returns the list that best describes a pattern: a live one without an error if there is one, and the newest.
    #[must_use]
    pub fn best_list(&self, pattern: &str, now: UnixMillis) -> Option<&AgentList> {
        let lists = self.patterns.get(pattern)?.lists.values();
        lists.max_by_key(|list| (list.is_live(now) && list.error.is_none(), list.logged_at))
    }

    /// Returns whether every live agent that can list a member's engine no longer finds it there. Returns `None` if none
    /// can.
    #[must_use]
    pub fn is_missing_now(&self, member: &Target, now: UnixMillis) -> Option<bool> {
        let lists = self.patterns.get(member.pattern()?)?.lists.values();
        let working = lists.filter(|list| list.is_live(now) && list.error.is_none());
        working.map(|list| list.missing.contains_key(&member.id)).reduce(|one, other| one && other)
    }

    /// Returns whether a member is missing now. If that is unknown, the newest complete list decides, however old it is.
    #[must_use]
    pub fn is_leaving(&self, member: &Target, now: UnixMillis) -> bool {
        self.is_missing_now(member, now).unwrap_or_else(|| {
            let known = member.pattern().and_then(|pattern| self.patterns.get(pattern));
            known.is_some_and(|known| known.last_missing.contains(&member.id))
        })
    }

    /// Iterates over the members that some list has missed. One may occur several times.
    pub(super) fn missing_members(&self) -> impl Iterator<Item = &TargetId> {
        self.patterns.values().flat_map(|known| {
            known.lists.values().flat_map(|list| list.missing.keys()).chain(&known.last_missing)
        })
    }

    /// Returns whether a member with this name was retired recently.
    #[must_use]
    pub fn was_retired(&self, id: &TargetId) -> bool {
        self.patterns.values().any(|known| known.retired.contains_key(id))
    }

    /// Stores an agent's verified list of its engine's objects, unless the same key has signed a later one
    /// (FOLD-M3, FOLD-M4). It records which members the engine no longer has and since when, and which new
    /// objects may join the pattern.
    pub(super) fn record_list(
        &mut self,
        list: ObjectList,
        signer: KeyId,
        genesis: &Genesis,
        now: UnixMillis,
    ) {
        let Some(pattern) = genesis.pattern(&list.pattern) else { return };
        let inventory = self.patterns.entry(list.pattern.clone()).or_default();
        let earlier = inventory.lists.get(&signer);
        if earlier.is_some_and(|earlier| earlier.signed_at >= list.at) {
            return;
        }
        let member_count = genesis.members(pattern.name()).count();
        // An engine without any objects may only be hiding them, so such a list must retire no member.
        let empty_error = (list.listed == 0 && member_count > 0).then(|| EMPTY_LIST.to_owned());
        let mut stored = AgentList {
            signed_at: list.at,
            logged_at: now,
            error: list.error.or(empty_error),
            ..AgentList::default()
        };
        if stored.error.is_none() {
            // A member's time as missing continues only from a recent list without an error.
            let earlier = earlier.filter(|earlier| earlier.is_live(now) && earlier.error.is_none());
            stored.missing = missing_members_since(list.missing, earlier, pattern, genesis, now);
            inventory.last_missing = stored.missing.keys().cloned().collect();
            stored.skipped = list.skipped;
            let capacity = (pattern.max_members as usize).saturating_sub(member_count);
            inventory.classify_new_objects(list.new, capacity, pattern, genesis, &mut stored);
        }
        inventory.lists.insert(signer, stored);
    }

    /// Returns whether the members may change now (FOLD-M6). A report may name the selection from when its window
    /// opened, and only eight are kept, so batches use at most half of them in that time.
    pub(super) fn is_batch_due(&self, genesis: &Genesis, now: UnixMillis) -> bool {
        let open_for = genesis.parameters.deadline.plus(genesis.parameters.window);
        !self.patterns.is_empty()
            && now.since(self.last_batch) >= LIST_INTERVAL.max(Millis::new(open_for.as_millis() / 4))
    }

    pub(super) const fn record_batch(&mut self, now: UnixMillis) {
        self.last_batch = now;
    }

    /// Notes in the lists of their patterns that these members could not be added.
    pub(super) fn record_refused_batch(&mut self, members: &[Target], why: &str) {
        for member in members {
            let known = member.pattern().and_then(|pattern| self.patterns.get_mut(pattern));
            for list in known.into_iter().flat_map(|known| known.lists.values_mut()) {
                list.skipped.entry(why.to_owned()).or_default().add(member.id.clone());
            }
        }
    }

    /// Returns the members of a pattern that have been missing for long enough from every recent list of the
    /// engine's objects (FOLD-M5). Each agent key has its own list.
    pub(super) fn due_to_retire(&self, pattern: &str, now: UnixMillis) -> Vec<TargetId> {
        let lists = self.patterns.get(pattern).into_iter().flat_map(|known| known.lists.values());
        // A list is live while it is recent, so an agent that no longer sends lists is ignored.
        let live = Vec::from_iter(lists.filter(|list| list.is_live(now)));
        let is_gone = |id: &&TargetId| {
            live.iter().all(|list| {
                list.missing.get(*id).is_some_and(|since| list.logged_at.since(*since) >= RETIRE_AFTER)
            })
        };
        // A member that is missing from every list is also missing from the first.
        let Some(first) = live.first() else { return Vec::new() };
        first.missing.keys().filter(is_gone).cloned().collect()
    }

    /// Takes the objects that wait to join a pattern, and returns their definitions as members.
    pub(super) fn take_joining(
        &mut self,
        pattern: &Pattern,
        genesis: &Genesis,
    ) -> BTreeMap<TargetId, Target> {
        let Some(inventory) = self.patterns.get_mut(pattern.name()) else { return BTreeMap::new() };
        let objects =
            Vec::from_iter(inventory.lists.values_mut().flat_map(|list| std::mem::take(&mut list.joining)));
        // A target may have taken an object's name since the object was listed.
        let new = objects.iter().filter(|object| new_target_id(object, pattern, genesis).is_some());
        let members = new.filter_map(|object| inventory.member_definition(object, pattern, genesis).ok());
        members.map(|member| (member.id.clone(), member)).collect()
    }

    /// Returns how many more retired members of a pattern can be remembered without ending a restraint (FOLD-M7).
    pub(super) fn capacity_to_remember(&self, pattern: &str, now: UnixMillis) -> usize {
        let retired = self.patterns.get(pattern).into_iter().flat_map(|known| known.retired.values());
        MAX_REMEMBERED.saturating_sub(retired.filter(|member| member.is_binding(now)).count())
    }

    /// Stores the recent history of a target that is being removed, in case it returns (FOLD-M7). Above the
    /// limit, the oldest stored history is evicted, preferably one that no longer restricts plans.
    pub(super) fn remember(&mut self, member: &Target, history: RecentHistory, now: UnixMillis) {
        // A row (a target that the policy file declares) keeps less history than a pattern's member.
        let kept = if member.pattern().is_some() { Some(history) } else { history.for_row() };
        let Some(history) = kept else { return };
        let inventory = self.patterns.entry(member.pattern().unwrap_or(ROWS).to_owned()).or_default();
        let retired = RetiredMember { at: now, first_state: member.kind.initial_state(), history };
        inventory.retired.insert(member.id.clone(), retired);
        if inventory.retired.len() > MAX_REMEMBERED {
            // `false` sorts first, so a history that restricts nothing is chosen if there is one.
            let evicted =
                inventory.retired.iter().min_by_key(|(_, member)| (member.is_binding(now), member.at));
            if let Some(id) = evicted.map(|(id, _)| id.clone()) {
                inventory.retired.remove(&id);
            }
        }
    }

    /// Takes what is remembered of a target that was retired and has returned.
    pub(super) fn recall(&mut self, target: &TargetId) -> Option<RecentHistory> {
        self.patterns.values_mut().find_map(|known| known.retired.remove(target)).map(|member| member.history)
    }

    /// Drops the object lists of agent keys that are no longer bound, the entries of former members in the
    /// other lists, and expired histories of retired members. A removed pattern keeps the histories of its
    /// members, because reverting the removal can bring them back.
    pub(super) fn remove_outdated(
        &mut self,
        genesis: &Genesis,
        is_bound: impl Fn(&str, KeyId) -> bool,
        now: UnixMillis,
    ) {
        self.patterns.retain(|name, inventory| {
            inventory.retired.retain(|_, member| now.since(member.at) < REMEMBER_FOR);
            let is_member = |id: &TargetId| genesis.target(id).and_then(Target::pattern) == Some(name);
            inventory.last_missing.retain(is_member);
            inventory.lists.retain(|key, list| {
                list.missing.retain(|id, _| is_member(id));
                genesis.pattern(name).is_some() && is_bound(name, *key)
            });
            let has_histories = !inventory.retired.is_empty();
            genesis.pattern(name).is_some() || has_histories
        });
    }

    pub(super) fn is_consistent_with(&self, genesis: &Genesis) -> bool {
        self.patterns.iter().all(|(name, known)| {
            (genesis.pattern(name).is_some() || known.lists.is_empty())
                && known.retired.len() <= MAX_REMEMBERED
        })
    }
}

/// Returns the pattern's members among `missing`, each with the time since which it is missing: the time in the
/// `earlier` list, or else `now`.
fn missing_members_since(
    missing: BTreeSet<TargetId>,
    earlier: Option<&AgentList>,
    pattern: &Pattern,
    genesis: &Genesis,
    now: UnixMillis,
) -> BTreeMap<TargetId, UnixMillis> {
    let is_member = |id: &TargetId| genesis.target(id).and_then(Target::pattern) == Some(pattern.name());
    let mut members = BTreeMap::new();
    for id in missing.into_iter().filter(is_member) {
        let since = earlier.and_then(|earlier| earlier.missing.get(&id)).copied();
        members.insert(id, since.unwrap_or(now));
    }
    members
}

impl PatternInventory {
    /// Adds each new object to `list.joining`, or to `list.skipped` with the reason. At most `capacity`
    /// objects may join.
    fn classify_new_objects(
        &self,
        objects: Vec<ListedObject>,
        capacity: usize,
        pattern: &Pattern,
        genesis: &Genesis,
        list: &mut AgentList,
    ) {
        let mut handled_ids = BTreeSet::new();
        for object in objects {
            let Some(id) = new_target_id(&object, pattern, genesis) else { continue };
            if !handled_ids.insert(id.clone()) {
                continue;
            }
            match self.member_definition(&object, pattern, genesis) {
                Ok(_) if list.joining.len() < capacity => list.joining.push(object),
                Ok(_) => list.skipped.entry(SkippedObjects::OVER_LIMIT.to_owned()).or_default().add(id),
                Err(why) => list.skipped.entry(why.to_string()).or_default().add(id),
            }
        }
    }

    /// Returns the target that an engine's object would become as a member of the pattern.
    ///
    /// A pool's limits derive from its size when it joins. If a pool could grow to its maximum, retire and
    /// join again at that size, its limits would rise each time. So a returning pool gets the limits of its
    /// first size, unless that size is no longer valid for the pattern.
    fn member_definition(
        &self,
        object: &ListedObject,
        pattern: &Pattern,
        genesis: &Genesis,
    ) -> Result<Target, AdmissionError> {
        let define_member = |state| {
            let member = pattern.member(&object.name, state).map_err(AdmissionError::Object)?;
            genesis.check_fits_templates(&member).map_err(AdmissionError::Template)?;
            Ok(member)
        };
        if let Some(retired) = self.retired.get(&pattern.target_id(&object.name))
            && pattern.pool.is_some()
            && let Ok(member) = define_member(retired.first_state)
        {
            return Ok(member);
        }
        define_member(object.state)
    }
}

impl RetiredMember {
    fn is_binding(&self, now: UnixMillis) -> bool {
        now.since(self.at) < REMEMBER_FOR && self.history.restrains(now)
    }
}

/// Returns an object's target ID, if the pattern covers it and there is no such target yet.
fn new_target_id(object: &ListedObject, pattern: &Pattern, genesis: &Genesis) -> Option<TargetId> {
    let id = pattern.target_id(&object.name);
    let is_covered = genesis.covering_pattern(&id).is_some_and(|covering| covering.name() == pattern.name());
    (is_covered && genesis.target(&id).is_none()).then_some(id)
}
