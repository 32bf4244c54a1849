//! The control task's handle to the store task, if this replica has a database.
//!
//! No method blocks. Invariant: each folded block is sent to the store task once, in order.

use crate::storing::{StoreEnds, StoreProgress};
use quorate_cycle::Folded;
use quorate_documents::{certified::Certified, head::Head};
use quorate_types::Height;

pub(super) struct Store(pub(super) Option<StoreEnds>);

impl Store {
    /// Restarts the queue above `height`, because the state at that height was not folded by this process.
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
            // Errors are ignored: a head that does not fit in the channel is superseded by the next one, and
            // the store task may have exited.
            let _ = store.heads.try_send(Box::new(head.clone()));
        }
    }

    /// Returns the store task's progress, or `None` if there is no database.
    pub(super) fn progress(&self) -> Option<StoreProgress> {
        self.0.as_ref().map(|store| store.progress.borrow().clone())
    }
}
