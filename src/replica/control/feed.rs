//! Updates the feed served to agents: logged plans, certified heads, shadow-mode plans and evidence bundles.
//!
//! This module does not verify or filter anything. Invariant: all plans of a block become visible to clients
//! atomically.

use std::{collections::BTreeSet, sync::Arc};
use tokio::sync::watch;

use quorate_documents::{advice::Advice, certified::Certified, head::Head, plan::Plan};
use quorate_execute::feed::{Feed, RestoredDocuments};
use quorate_knowledge::{fold::ReplicatedState, log::change::FoldChange};
use quorate_types::TargetId;

pub(super) struct FeedPublisher(watch::Sender<Arc<Feed>>);

impl FeedPublisher {
    pub(super) fn new(feed: Feed, published: watch::Sender<Arc<Feed>>) -> Self {
        published.send_replace(Arc::new(feed));
        Self(published)
    }

    /// Resets the feed's targets, logged plans and shadow-mode plans to match a restored state.
    pub(super) fn restore_from(&self, state: &ReplicatedState) {
        self.publish(|feed| {
            feed.set_targets(present_targets(state));
            feed.replace_plans(state.newest_plans().cloned());
            feed.retain_advice_for(&state.genesis().policies);
        });
    }

    /// Restores the documents that were served before the restart.
    pub(super) fn restore_documents(&self, documents: RestoredDocuments) {
        self.publish(|feed| feed.restore(documents));
    }

    /// Keeps serving the documents of the previous epoch.
    pub(super) fn inherit_documents(&self, previous: &Feed) {
        self.publish(|feed| feed.inherit(previous));
    }

    /// Updates the served plans and targets from a block's logged plans and policy changes. `state` is the
    /// state after that block.
    pub(super) fn apply_changes(&self, changes: &[FoldChange], state: &ReplicatedState) {
        let is_reconfigured = changes.iter().any(|change| matches!(change, FoldChange::PoliciesChanged(_)));
        let has_new_plan = changes.iter().any(|change| matches!(change, FoldChange::PlanLogged(_)));
        if !is_reconfigured && !has_new_plan {
            // The feed is not affected, and publishing it would wake all waiting agents.
            return;
        }
        self.publish(|feed| {
            if is_reconfigured {
                feed.set_targets(present_targets(state));
                // The head of a target that was added again can name a plan from before its removal.
                state.newest_plans().for_each(|plan| feed.insert_plan(Arc::clone(plan)));
                feed.retain_advice_for(&state.genesis().policies);
            }
            for change in changes {
                if let FoldChange::PlanLogged(plan) = change {
                    feed.insert_plan(shared_copy(plan, state));
                }
            }
        });
    }

    /// Adds the evidence bundle that plans were derived from.
    pub(super) fn add_bundle(&self, bundle: &Arc<[u8]>) {
        self.publish(|feed| feed.insert_bundle(Arc::clone(bundle)));
    }

    pub(super) fn publish_head(&self, head: Certified<Head>) {
        self.publish(|feed| {
            feed.publish_head(head);
        });
    }

    pub(super) fn publish_shadow_plan(&self, policy: &str, advice: Certified<Advice>) {
        self.publish(|feed| feed.publish_advice(policy, advice));
    }

    /// Modifies the feed (the plans and heads served to agents) in place. The feed has an entry for every
    /// target and is large, so it is cloned only if a request is still reading it.
    fn publish(&self, change: impl FnOnce(&mut Feed)) {
        self.0.send_modify(|feed| change(Arc::make_mut(feed)));
    }
}

fn present_targets(state: &ReplicatedState) -> BTreeSet<TargetId> {
    state.genesis().present_targets().map(|(_, target)| target.id.clone()).collect()
}

/// Returns the state's own copy of a logged plan, to save memory. The state has none if a newer plan follows in
/// the same block, and the plan is then cloned.
fn shared_copy(plan: &Certified<Plan>, state: &ReplicatedState) -> Arc<Certified<Plan>> {
    match state.newest_plan(&plan.document().target) {
        Some(newest) if newest.digest() == plan.digest() => Arc::clone(newest),
        Some(_) | None => Arc::new(plan.clone()),
    }
}
