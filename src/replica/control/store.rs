//! The control task's handle to the store task, if this replica has a database.
//!
//! No method blocks. Invariant: each folded block is sent to the store task once, in order.

use crate::storing::{StoreChannels, StoreProgress};
use quorate_cycle::FoldedBlock;
use quorate_documents::{certified::Certified, head::Head};
use quorate_explain::BlockRecord;
use quorate_types::Height;

pub(super) struct StoreHandle(pub(super) Option<StoreChannels>);

impl StoreHandle {
    /// Resets the queue of blocks to store so that it continues above `height`. This is needed after the
    /// replica installs a state that it did not compute itself.
    pub(super) fn reset_to_height(&self, height: Height) {
        if let Some(store) = &self.0 {
            store.queue.reset_to_height(height);
        }
    }

    pub(super) fn push_block(&self, folded: FoldedBlock, record: BlockRecord) {
        if let Some(store) = &self.0 {
            store.queue.push(folded, record);
        }
    }

    pub(super) fn push_head(&self, head: &Certified<Head>) {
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
