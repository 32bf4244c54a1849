//! The feed: the documents that a replica serves from memory.
//!
//! Agents fetch roots, the newest certified head of each shard and logged plans. Operators fetch the evidence
//! bundles from which the newest plans were derived. This module only holds the data. The HTTP API reads it
//! and waits for changes.
//!
//! Invariant: the feed contains only verified documents and this replica's own evidence bundles. A shard's
//! head and a target's newest plan are never replaced by older ones. History is evicted to stay within
//! [`MEMORY_BUDGET_BYTES`].

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use quorate_documents::{
    advice::Advice,
    certified::{Certified, QuorumDocument},
    head::Head,
    plan::Plan,
    policy::Policy,
    root::{Roots, VerifiedRoot},
};
use quorate_types::{CycleNumber, Digest, Epoch, HeadNumber, KeyId, Shard, Signature, TargetId};

/// The header in which an agent names its target when it requests heads, so that replicas can detect targets
/// without an agent. It is not used for authentication.
pub const TARGET_HEADER: &str = "quorate-target";

/// The HTTP header in which an agent with many targets sends its key ID instead of a target name. Replicas
/// then record that every target that accepts this key has a live agent.
pub const AGENT_HEADER: &str = "quorate-agent";

/// The header in which an agent lists its newest head number for each shard, starting at shard 0, such as
/// `41,17,0`.
///
/// It is not a query parameter because replicas of the first release reject unknown parameters. They ignore
/// this header and return all heads immediately.
pub const HEADS_HEADER: &str = "quorate-heads-after";

/// The header in which an agent sends the newest rules version that it supports. Replicas use it to reject a
/// root that a running agent could not follow.
pub const RULES_HEADER: &str = "quorate-rules";

/// The memory budget for the documents that a replica serves: plans, evidence bundles, heads and shadow-mode
/// plans. It holds the full history of about 80 targets. Each target's newest plan does not count towards it.
///
/// Older plans are evicted first, then older bundles. Heads, the plans that they name, shadow-mode plans and
/// the newest bundle count towards the budget but are never evicted.
pub const MEMORY_BUDGET_BYTES: usize = 16 * 1024 * 1024;

/// The number of cycles whose evidence bundles are kept in memory. Older bundles are in the database.
pub const MAX_BUNDLES: usize = 64;

/// The size limit for the evidence bundles in memory. The newest bundle is kept even if it exceeds the limit.
/// A bundle for 100 targets and policies is about 100 KiB.
pub const MAX_CACHED_BUNDLE_BYTES: usize = 8 * 1024 * 1024;

/// The maximum number of plans per target in the feed, so that a busy target cannot use up
/// [`MEMORY_BUDGET_BYTES`].
pub const PLANS_KEPT_PER_TARGET: usize = 64;

/// The maximum number of plans in one response. It keeps a response under 2 MiB even with the largest plans.
pub const MAX_PLANS_PER_RESPONSE: usize = 16;

/// The documents that a replica serves to agents. Clones share the documents.
#[derive(Clone, Debug)]
pub struct Feed {
    roots: Roots,
    heads: BTreeMap<Shard, Arc<Certified<Head>>>,
    plans: BTreeMap<TargetId, TargetPlans>,
    /// The targets that have an old plan that can be evicted from memory, ordered by the control cycle in
    /// which that plan was superseded.
    evictable: BTreeSet<(CycleNumber, TargetId)>,
    /// The newest shadow-mode plan of each policy, by policy name.
    advice: BTreeMap<String, Arc<Certified<Advice>>>,
    /// The newest evidence bundles with their digests, oldest first.
    bundles: VecDeque<(Digest, Arc<[u8]>)>,
    /// The estimated size of all documents that count towards the feed's memory budget.
    bytes: usize,
    budget_bytes: usize,
}

/// The documents that a replica served before its restart, oldest first.
#[derive(Clone, Debug, Default)]
pub struct RestoredDocuments {
    /// Logged plans.
    pub plans: Vec<Certified<Plan>>,
    pub bundles: Vec<Arc<[u8]>>,
}

impl Feed {
    /// Creates an empty store of the documents that a replica serves to agents, for these targets and one
    /// root.
    #[must_use]
    pub fn new(root: VerifiedRoot, targets: impl IntoIterator<Item = TargetId>) -> Self {
        Self::with_roots(Roots::new(root), targets)
    }

    /// Creates an empty store of the documents that a replica serves to agents, for these targets and a chain
    /// of roots.
    #[must_use]
    pub fn with_roots(roots: Roots, targets: impl IntoIterator<Item = TargetId>) -> Self {
        Self {
            roots,
            heads: BTreeMap::new(),
            plans: targets.into_iter().map(|target| (target, TargetPlans::default())).collect(),
            evictable: BTreeSet::new(),
            advice: BTreeMap::new(),
            bundles: VecDeque::new(),
            bytes: 0,
            budget_bytes: MEMORY_BUDGET_BYTES,
        }
    }

    /// Adds these targets to the ones that the feed serves.
    pub fn add_targets(&mut self, targets: impl IntoIterator<Item = TargetId>) {
        for target in targets {
            self.plans.entry(target).or_default();
        }
    }

    /// Replaces the set of targets whose plans are served, and drops the plans of all other targets.
    pub fn set_targets(&mut self, targets: BTreeSet<TargetId>) {
        let removed: Vec<_> =
            self.plans.keys().filter(|target| !targets.contains(*target)).cloned().collect();
        for target in removed {
            self.edit_plans(&target, |plans| plans.kept.clear());
            self.plans.remove(&target);
        }
        self.add_targets(targets);
    }

    /// Adds a cycle's evidence bundle, under the digest by which its plans refer to it.
    pub fn insert_bundle(&mut self, bundle: Arc<[u8]>) {
        let digest = Digest::of(&bundle);
        // The bundles' size is taken out of the total here, and added back once the list has changed.
        self.bytes -= self.bundle_bytes();
        self.bundles.retain(|(kept, _)| *kept != digest);
        self.bundles.push_back((digest, bundle));
        // The newest bundle is kept even if it exceeds the size limit by itself.
        while self.bundles.len() > 1
            && (self.bundles.len() > MAX_BUNDLES || self.bundle_bytes() > MAX_CACHED_BUNDLE_BYTES)
        {
            self.bundles.pop_front();
        }
        self.bytes += self.bundle_bytes();
        self.evict();
    }

    fn bundle_bytes(&self) -> usize {
        self.bundles.iter().map(|(_, bundle)| bundle.len()).sum()
    }

    /// Returns the evidence bundle with this digest, if it is still in memory.
    #[must_use]
    pub fn bundle(&self, digest: Digest) -> Option<&Arc<[u8]>> {
        self.bundles.iter().rev().find(|(kept, _)| *kept == digest).map(|(_, bundle)| bundle)
    }

    /// Adds a logged plan, and returns whether the feed changed. The plan is ignored if its target is
    /// unknown, or if it is not newer than the target's newest plan.
    pub fn log_plan(&mut self, plan: Certified<Plan>) -> bool {
        let Plan { target, seq, .. } = plan.document();
        let is_newer =
            |plans: &TargetPlans| plans.kept.back().is_none_or(|newest| newest.document().seq < *seq);
        let is_new = self.plans.get(target).is_some_and(is_newer);
        if is_new {
            self.insert_plan(Arc::new(plan));
        }
        is_new
    }

    /// Adds a plan in sequence order, unless the feed already has it or does not serve its target.
    pub fn insert_plan(&mut self, plan: Arc<Certified<Plan>>) {
        let target = plan.document().target.clone();
        self.edit_plans(&target, |plans| plans.insert(plan));
        self.evict();
    }

    /// Applies `edit` to a target's plans, and updates the feed's memory usage and eviction order to match.
    fn edit_plans(&mut self, target: &TargetId, edit: impl FnOnce(&mut TargetPlans)) {
        let Some(plans) = self.plans.get_mut(target) else { return };
        // `evictable` orders the targets by the cycle of their next plan to evict, which the edit may change.
        if let Some(cycle) = plans.eviction_cycle() {
            self.evictable.remove(&(cycle, target.clone()));
        }
        self.bytes -= plans.superseded_plan_bytes();
        edit(plans);
        self.bytes += plans.superseded_plan_bytes();
        if let Some(cycle) = plans.eviction_cycle() {
            self.evictable.insert((cycle, target.clone()));
        }
    }

    /// Drops superseded plans and old evidence bundles until the stored documents fit into the memory budget,
    /// or only current documents are left.
    fn evict(&mut self) {
        while self.bytes > self.budget_bytes {
            if let Some((_, target)) = self.evictable.pop_first() {
                self.edit_plans(&target, TargetPlans::evict);
            } else if self.bundles.len() > 1 {
                // The newest bundle always stays.
                self.bytes -= self.bundles.pop_front().map_or(0, |(_, oldest)| oldest.len());
            } else {
                break;
            }
        }
    }

    /// Replaces all plans with each target's newest plan from a checkpoint, because the plans served so far
    /// may differ from the logged ones.
    pub fn replace_plans(&mut self, newest: impl IntoIterator<Item = Arc<Certified<Plan>>>) {
        let targets: Vec<_> = self.plans.keys().cloned().collect();
        for target in targets {
            self.edit_plans(&target, |plans| plans.kept.clear());
        }
        for plan in newest {
            self.insert_plan(plan);
        }
    }

    /// Adds the plans and evidence bundles that the replica served before it restarted, oldest first. The
    /// newest plans, which were already restored from the replicated state, are kept.
    pub fn restore(&mut self, documents: RestoredDocuments) {
        for bundle in documents.bundles {
            self.insert_bundle(bundle);
        }
        for plan in documents.plans {
            self.insert_plan(Arc::new(plan));
        }
    }

    /// Adds the plans and evidence bundles that the replica served in the previous epoch. Plans that are newer
    /// than this feed's are left out, because a recovery root has discarded them.
    pub fn inherit(&mut self, previous: &Self) {
        for (_, bundle) in &previous.bundles {
            self.insert_bundle(Arc::clone(bundle));
        }
        for (target, plans) in &previous.plans {
            let Some(newest) = self.plans(target).and_then(VecDeque::back) else { continue };
            let newest_seq = newest.document().seq;
            for plan in plans.kept.iter().filter(|plan| plan.document().seq < newest_seq) {
                self.insert_plan(Arc::clone(plan));
            }
        }
    }

    /// Adds a head, and returns whether the feed changed. The head is ignored if it is not newer than its
    /// shard's newest head.
    pub fn publish_head(&mut self, head: Certified<Head>) -> bool {
        let rank = |head: &Head| (head.epoch, head.number);
        let shard = head.document().shard;
        if self.heads.get(&shard).is_some_and(|newest| rank(newest.document()) >= rank(head.document())) {
            return false;
        }
        // Agents fetch the plans that this head names, so protect those from eviction.
        for entry in &head.document().targets {
            if self.plans.get(&entry.target).is_some_and(|plans| plans.named != entry.seq) {
                self.edit_plans(&entry.target, |plans| plans.named = entry.seq);
            }
        }
        self.bytes += estimate_bytes(&head);
        if let Some(replaced) = self.heads.insert(shard, Arc::new(head)) {
            self.bytes -= estimate_bytes(&replaced);
        }
        self.evict();
        true
    }

    /// Stores a policy's shadow-mode plan, unless the feed already has one for that policy from the same or a
    /// later cycle.
    pub fn publish_advice(&mut self, policy: &str, advice: Certified<Advice>) {
        let cycle = |advice: &Certified<Advice>| advice.document().plan().seq;
        if self.advice.get(policy).is_none_or(|newest| cycle(newest) < cycle(&advice)) {
            self.bytes += estimate_bytes(&advice);
            let replaced = self.advice.insert(policy.to_owned(), Arc::new(advice));
            self.bytes -= replaced.map_or(0, |old| estimate_bytes(&old));
            self.evict();
        }
    }

    /// Drops the shadow-mode plans of all policies that are not in `in_force`.
    pub fn retain_advice_for(&mut self, in_force: &[Policy]) {
        let in_force: BTreeSet<Digest> = in_force.iter().map(Digest::of_value).collect();
        let outdated =
            self.advice.extract_if(.., |_, advice| !in_force.contains(&advice.document().plan().policy));
        self.bytes -= outdated.map(|(_, advice)| estimate_bytes(&advice)).sum::<usize>();
    }

    /// Returns the newest shadow-mode plan of each policy, sorted by policy name.
    pub fn advice(&self) -> impl Iterator<Item = (&str, &Certified<Advice>)> {
        self.advice.iter().map(|(policy, advice)| (policy.as_str(), &**advice))
    }

    /// Returns the roots of all epochs.
    #[must_use]
    pub const fn roots(&self) -> &Roots {
        &self.roots
    }

    /// Returns the root in force.
    #[must_use]
    pub const fn newest_root(&self) -> &Arc<VerifiedRoot> {
        self.roots.newest_root()
    }

    /// Returns the root that started this epoch.
    #[must_use]
    pub fn root(&self, epoch: Epoch) -> Option<&Arc<VerifiedRoot>> {
        self.roots.root_for_epoch(epoch)
    }

    /// Returns the newest head of a shard.
    #[must_use]
    pub fn head(&self, shard: Shard) -> Option<&Arc<Certified<Head>>> {
        self.heads.get(&shard)
    }

    /// Returns the newest heads whose number is above `after`, for one shard or for all, in shard order.
    #[must_use]
    pub fn heads_after(&self, shard: Option<Shard>, after: HeadNumber) -> Vec<Arc<Certified<Head>>> {
        self.heads
            .iter()
            .filter(|(of, head)| shard.is_none_or(|shard| shard == **of) && head.document().number > after)
            .map(|(_, head)| Arc::clone(head))
            .collect()
    }

    /// Returns up to [`MAX_PLANS_PER_RESPONSE`] logged plans of a target whose sequence number is above
    /// `after`, oldest first. Returns `None` if the target is unknown.
    #[must_use]
    pub fn plans_after(&self, target: &TargetId, after: CycleNumber) -> Option<Vec<Arc<Certified<Plan>>>> {
        let newer = self.plans(target)?.iter().filter(|plan| plan.document().seq > after);
        Some(newer.take(MAX_PLANS_PER_RESPONSE).cloned().collect())
    }

    /// Returns a target's plans that are in memory, oldest first, or `None` if there is no such target.
    #[must_use]
    pub fn plans(&self, target: &TargetId) -> Option<&VecDeque<Arc<Certified<Plan>>>> {
        self.plans.get(target).map(|plans| &plans.kept)
    }
}

#[derive(Clone, Debug, Default)]
struct TargetPlans {
    /// The plans, oldest first.
    kept: VecDeque<Arc<Certified<Plan>>>,
    /// The sequence number of this target's plan in the newest head that the replica serves. A head is
    /// certified after its plans are logged, so a newer plan may already exist.
    named: CycleNumber,
}

impl TargetPlans {
    fn insert(&mut self, plan: Arc<Certified<Plan>>) {
        if let Err(index) = self.kept.binary_search_by_key(&plan.document().seq, |kept| kept.document().seq) {
            self.kept.insert(index, plan);
        }
        if self.kept.len() > PLANS_KEPT_PER_TARGET {
            self.evict();
        }
    }

    fn evict(&mut self) {
        if let Some(index) = self.next_to_evict() {
            self.kept.remove(index);
        }
    }

    fn next_to_evict(&self) -> Option<usize> {
        self.superseded_plans().position(|plan| plan.document().seq != self.named)
    }

    /// Returns the control cycle in which this target's oldest evictable plan was superseded. Eviction is
    /// ordered by that cycle and not by the plan's age, because an agent may still need a month-old plan that
    /// was replaced a second ago.
    fn eviction_cycle(&self) -> Option<CycleNumber> {
        self.kept.get(self.next_to_evict()? + 1).map(|successor| successor.document().seq)
    }

    fn superseded_plans(&self) -> impl Iterator<Item = &Arc<Certified<Plan>>> {
        self.kept.iter().take(self.kept.len().saturating_sub(1))
    }

    fn superseded_plan_bytes(&self) -> usize {
        self.superseded_plans().map(|plan| estimate_bytes(plan)).sum()
    }
}

/// Estimates how many bytes of memory a document uses. The body counts twice, because it is held both as
/// signed bytes and in parsed form.
fn estimate_bytes<T: QuorumDocument>(document: &Certified<T>) -> usize {
    let signatures = document.signers().len() * (2 * size_of::<KeyId>() + size_of::<Signature>());
    size_of::<Certified<T>>() + 2 * document.envelope().unverified_body().len() + signatures
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::{
        Feed, MAX_BUNDLES, MAX_CACHED_BUNDLE_BYTES, MAX_PLANS_PER_RESPONSE, PLANS_KEPT_PER_TARGET,
        RestoredDocuments, estimate_bytes,
    };
    use quorate_documents::{
        fixtures::{certified_head, certified_plan, head, head_listing_plan, plan, target, verified_root},
        head::Mode,
        plan::Plan,
    };
    use quorate_types::{CycleNumber, Digest, Epoch, HeadNumber, Shard, TargetId};

    fn feed() -> Feed {
        Feed::new(verified_root(), [target()])
    }

    fn plan_numbers_after(feed: &Feed, after: u64) -> Vec<u64> {
        let plans = feed.plans_after(&target(), CycleNumber::new(after)).expect("the target is known");
        plans.iter().map(|plan| plan.document().seq.number()).collect()
    }

    #[test]
    fn only_plans_above_the_requested_sequence_number_are_served_in_order() {
        let mut feed = feed();
        for seq in [3, 7, 9] {
            assert!(feed.log_plan(certified_plan(&Plan { seq: CycleNumber::new(seq), ..plan() })));
        }
        assert_eq!(plan_numbers_after(&feed, 0), [3, 7, 9]);
        assert_eq!(plan_numbers_after(&feed, 3), [7, 9]);
        assert_eq!(plan_numbers_after(&feed, 9), [0; 0]);
    }

    #[test]
    fn the_newest_bundles_are_kept_within_the_count_and_size_limits() {
        let bundle = |number: usize, bytes: usize| {
            let mut bundle = number.to_le_bytes().to_vec();
            bundle.resize(bytes, 0);
            bundle
        };
        let cases = [(3, 100, 3), (MAX_BUNDLES + 9, 100, MAX_BUNDLES), (9, MAX_CACHED_BUNDLE_BYTES / 2, 2)];
        for (count, bytes, expected) in cases.into_iter().chain([(3, MAX_CACHED_BUNDLE_BYTES + 1, 1)]) {
            let mut feed = feed();
            for number in (0..count).chain([count - 1]) {
                feed.insert_bundle(bundle(number, bytes).into());
            }
            let kept = (0..count).filter(|number| {
                let bundle = bundle(*number, bytes);
                feed.bundle(Digest::of(&bundle)).is_some_and(|kept| **kept == *bundle)
            });
            let newest: Vec<usize> = (count - expected..count).collect();
            assert_eq!(kept.collect::<Vec<_>>(), newest, "{count} of {bytes} bytes");
        }
    }

    fn plan_for_target(target: &TargetId, seq: u64) -> Plan {
        Plan { target: target.clone(), seq: CycleNumber::new(seq), ..plan() }
    }

    fn stored_plan_numbers(feed: &Feed, target: &TargetId) -> Vec<u64> {
        feed.plans(target).into_iter().flatten().map(|plan| plan.document().seq.number()).collect()
    }

    /// Returns a `Feed` for three targets, with a memory budget that has space for two superseded plans.
    fn small_feed() -> (Feed, [TargetId; 3]) {
        let targets = ["a", "b", "c"].map(|name| TargetId::new(name).expect("a valid name"));
        let budget_bytes = 2 * estimate_bytes(&certified_plan(&plan_for_target(&targets[0], 10)));
        (Feed { budget_bytes, ..Feed::new(verified_root(), targets.clone()) }, targets)
    }

    #[test]
    fn all_targets_share_one_memory_budget_and_the_plan_superseded_first_is_evicted_first() {
        let (mut feed, [a, b, c]) = small_feed();
        for (target, seq) in [(&a, 10), (&b, 11), (&b, 12), (&c, 13), (&c, 14), (&a, 15)] {
            assert!(feed.log_plan(certified_plan(&plan_for_target(target, seq))));
            assert!(feed.bytes <= feed.budget_bytes);
        }
        assert_eq!(
            [&a, &b, &c].map(|it| stored_plan_numbers(&feed, it)),
            [vec![10, 15], vec![12], vec![13, 14]]
        );
    }

    #[test]
    fn bundles_count_towards_the_budget_and_the_newest_documents_always_stay() {
        let (mut feed, [a, ..]) = small_feed();
        for seq in [10, 11] {
            feed.log_plan(certified_plan(&plan_for_target(&a, seq)));
        }
        let bundles = [1, 2].map(|byte| vec![byte; feed.budget_bytes + 1]);
        bundles.iter().for_each(|bundle| feed.insert_bundle(bundle.as_slice().into()));
        assert_eq!(stored_plan_numbers(&feed, &a), [11]);
        assert_eq!(bundles.map(|bundle| feed.bundle(Digest::of(&bundle)).is_some()), [false, true]);
    }

    #[test]
    fn the_plan_that_the_served_head_names_is_not_evicted() {
        let mut feed = Feed { budget_bytes: 0, ..feed() };
        let plans = [10, 11, 12].map(|seq| plan_for_target(&target(), seq));
        feed.log_plan(certified_plan(&plans[0]));
        feed.publish_head(certified_head(&head_listing_plan(1, Mode::Act, &plans[0])));
        plans[1..].iter().for_each(|plan| assert!(feed.log_plan(certified_plan(plan))));
        assert_eq!(plan_numbers_after(&feed, 9), [10, 12]);
        let newer = certified_head(&head_listing_plan(2, Mode::Act, &plans[2]));
        feed.publish_head(newer.clone());
        assert_eq!((plan_numbers_after(&feed, 9), feed.bytes), (vec![12], estimate_bytes(&newer)));
    }

    #[test]
    fn removing_a_target_drops_all_of_its_plans() {
        let (mut feed, [a, b, _]) = small_feed();
        for (target, seq) in [(&a, 10), (&a, 11), (&b, 12)] {
            feed.log_plan(certified_plan(&plan_for_target(target, seq)));
        }
        feed.set_targets([b.clone()].into());
        assert_eq!((feed.plans.len(), feed.evictable.len(), feed.bytes), (1, 0, 0));
        assert_eq!(stored_plan_numbers(&feed, &b), [12]);
        assert!(!feed.log_plan(certified_plan(&plan_for_target(&a, 13))));
    }

    #[test]
    fn the_newest_plan_is_never_replaced_by_an_older_one() {
        let mut feed = feed();
        assert!(feed.log_plan(certified_plan(&plan())));
        assert!(!feed.log_plan(certified_plan(&plan())));
        assert!(!feed.log_plan(certified_plan(&Plan { seq: CycleNumber::new(1), ..plan() })));
        assert_eq!(plan_numbers_after(&feed, 0), [37]);
    }

    #[test]
    fn old_plans_are_evicted_and_responses_are_bounded() {
        let mut feed = feed();
        let last = PLANS_KEPT_PER_TARGET as u64 + 5;
        for seq in 1..=last {
            assert!(feed.log_plan(certified_plan(&Plan { seq: CycleNumber::new(seq), ..plan() })));
        }
        let served = plan_numbers_after(&feed, 0);
        assert_eq!(served.len(), MAX_PLANS_PER_RESPONSE);
        assert_eq!(served[0], 6);
        assert_eq!(plan_numbers_after(&feed, last - 1), [last]);
    }

    #[test]
    fn restoring_a_checkpoint_drops_all_other_plans() {
        let mut feed = feed();
        let logged = |seq| certified_plan(&Plan { seq: CycleNumber::new(seq), ..plan() });
        for seq in [3, 9] {
            assert!(feed.log_plan(logged(seq)));
        }
        feed.replace_plans([Arc::new(logged(7))]);
        assert_eq!(plan_numbers_after(&feed, 0), [7]);
        assert!(feed.log_plan(logged(8)), "logging continues from the restored plan");
        assert_eq!(plan_numbers_after(&feed, 0), [7, 8]);
    }

    #[test]
    fn documents_from_before_a_restart_are_merged_with_the_restored_plans() {
        let logged = |seq| certified_plan(&Plan { seq: CycleNumber::new(seq), ..plan() });
        let mut feed = feed();
        feed.replace_plans([Arc::new(logged(7))]);
        let bundle: Arc<[u8]> = [1, 2].as_slice().into();
        feed.restore(RestoredDocuments {
            plans: [3, 7, 9].map(logged).into(),
            bundles: vec![Arc::clone(&bundle)],
        });
        assert_eq!(plan_numbers_after(&feed, 0), [3, 7, 9]);
        assert_eq!(feed.bundle(Digest::of(&bundle)), Some(&bundle));
        assert!(
            !feed.log_plan(logged(9)) && feed.log_plan(logged(10)),
            "logging continues from the newest plan"
        );
        let many: Vec<_> = (20..20 + PLANS_KEPT_PER_TARGET as u64).map(logged).collect();
        feed.restore(RestoredDocuments { plans: many, bundles: Vec::new() });
        assert_eq!(plan_numbers_after(&feed, 0)[0], 20);
    }

    #[test]
    fn the_next_epoch_serves_the_plans_and_bundles_of_the_previous_one() {
        let logged = |seq| certified_plan(&Plan { seq: CycleNumber::new(seq), ..plan() });
        let (mut previous, mut next) = (feed(), feed());
        let bundle: Arc<[u8]> = [1, 2].as_slice().into();
        previous.restore(RestoredDocuments {
            plans: [3, 7, 9].map(logged).into(),
            bundles: vec![Arc::clone(&bundle)],
        });
        next.replace_plans([Arc::new(logged(7))]);
        next.inherit(&previous);
        assert_eq!(plan_numbers_after(&next, 0), [3, 7], "plan 9 is not in the new epoch's state");
        assert_eq!(next.bundle(Digest::of(&bundle)), Some(&bundle));
    }

    #[test]
    fn an_unknown_target_is_distinguished_from_a_target_without_plans() {
        let mut feed = feed();
        let other = TargetId::new("other").expect("a valid name");
        assert!(feed.plans_after(&other, CycleNumber::ZERO).is_none());
        assert!(!feed.log_plan(certified_plan(&Plan { target: other, ..plan() })));
        assert_eq!(plan_numbers_after(&feed, 0), [0; 0]);
        assert!(feed.root(Epoch::new(1)).is_some());
        assert!(feed.root(Epoch::new(2)).is_none());
    }

    #[test]
    fn a_head_is_never_replaced_by_an_older_one() {
        let mut feed = feed();
        assert!(feed.publish_head(certified_head(&head(5, Mode::Act))));
        assert!(!feed.publish_head(certified_head(&head(5, Mode::Hold))));
        assert!(!feed.publish_head(certified_head(&head(4, Mode::Act))));
        assert!(feed.publish_head(certified_head(&head(6, Mode::Hold))));
        let newest = feed.head(Shard::new(0)).expect("it has one");
        assert_eq!(newest.document().number, HeadNumber::new(6));
        assert_eq!(feed.heads_after(None, HeadNumber::new(5)).len(), 1);
        assert_eq!(feed.heads_after(None, HeadNumber::new(6)).len(), 0);
        assert_eq!(feed.heads_after(Some(Shard::new(1)), HeadNumber::ZERO).len(), 0);
    }
}
