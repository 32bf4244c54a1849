//! What goes to the store's task, if this replica has a database.
//!
//! It waits for nothing. Invariant: each folded block goes there once, in order.

use crate::storing::{StoreEnds, StoreProgress};
use quorate_cycle::Folded;
use quorate_documents::{certified::Certified, head::Head};
use quorate_types::Height;

pub(super) struct Store(pub(super) Option<StoreEnds>);

impl Store {
    /// The state after this height was not folded here.
    pub(super) fn begin_above(&self, height: Height) {
        if let Some(store) = &self.0 {
            store.queue.begin_above(height);
        }
    }

    pub(super) fn folded(&self, folded: Folded) {
        if let Some(store) = &self.0 {
            store.queue.push(folded);
        }
    }

    pub(super) fn head(&self, head: &Certified<Head>) {
        if let Some(store) = &self.0 {
            // What finds no room is superseded by the next head, and the store's task may have ended.
            let _ = store.heads.try_send(Box::new(head.clone()));
        }
    }

    /// Where it stands.
    pub(super) fn progress(&self) -> Option<StoreProgress> {
        self.0.as_ref().map(|store| store.progress.borrow().clone())
    }
}
