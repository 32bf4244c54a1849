//! What agents are served: logged plans, certified heads, advice, and what plans were derived from.
//!
//! It verifies and chooses nothing. Invariant: whoever is served sees each block's plans at once.

use std::sync::Arc;
use tokio::sync::watch;

use quorate_documents::{advice::Advice, certified::Certified, head::Head};
use quorate_execute::feed::{Feed, Recalled};
use quorate_knowledge::{fold::State, log::change::Change};

pub(super) struct Served(watch::Sender<Arc<Feed>>);

impl Served {
    pub(super) fn new(feed: Feed, published: watch::Sender<Arc<Feed>>) -> Self {
        published.send_replace(Arc::new(feed));
        Self(published)
    }

    /// The state is one that was read back.
    pub(super) fn restored(&self, state: &State) {
        self.publish(|feed| {
            feed.know(state.genesis().targets.iter().map(|target| target.id.clone()));
            feed.restart_plans(state.newest_plans().cloned());
            feed.keep_advice_of(&state.genesis().policies);
        });
    }

    /// Takes up what was served before the restart.
    pub(super) fn recall(&self, documents: Recalled) {
        self.publish(|feed| feed.recall(documents));
    }

    /// Takes the plans that a block logged.
    pub(super) fn changed(&self, changes: &[Change]) {
        if !changes.iter().any(|change| matches!(change, Change::PlanLogged(_) | Change::PoliciesChanged(_)))
        {
            return;
        }
        self.publish(|feed| {
            for change in changes {
                if let Change::PlanLogged(plan) = change {
                    feed.log_plan(Certified::clone(plan));
                } else if let Change::PoliciesChanged(change) = change {
                    feed.know(change.targets.iter().cloned());
                    feed.keep_advice_of(&change.after);
                }
            }
        });
    }

    /// Takes what plans were derived from.
    pub(super) fn bundle(&self, bundle: &Arc<[u8]>) {
        self.publish(|feed| feed.keep_bundle(Arc::clone(bundle)));
    }

    pub(super) fn head(&self, head: Certified<Head>) {
        self.publish(|feed| {
            feed.publish_head(head);
        });
    }

    pub(super) fn advice(&self, policy: &str, advice: Certified<Advice>) {
        self.publish(|feed| feed.publish_advice(policy, advice));
    }

    /// The feed has an entry for every target, so it is copied only while a request holds it.
    fn publish(&self, change: impl FnOnce(&mut Feed)) {
        self.0.send_modify(|feed| change(Arc::make_mut(feed)));
    }
}
