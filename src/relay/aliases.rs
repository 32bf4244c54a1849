//! Method names from earlier releases, which forward to the current names. Rows are never removed.

use quorate_disk::{Disk, DiskError};
use quorate_types::UnixMillis;

use crate::queue::{DeliveryOutcome, DequeueLimits, QueueClient, QueueEntry, RelayQueue};

quorate_types::aliases! {
    impl QueueClient: fn named(name: &str) -> Self = from_name;
    #[cfg(feature = "kafka")]
    impl crate::Relay: fn read(&mut self, topic: crate::kafka::Topic) -> Result<(), crate::RelayError> = start_reading_topic;
    impl[D: Disk] RelayQueue<D>: fn take(&mut self, sender: usize, wanted: DequeueLimits, now: UnixMillis) -> Result<Vec<QueueEntry>, DiskError> = dequeue;
    impl[D: Disk] RelayQueue<D>: fn settle(&mut self, sender: usize, sequence: u64, outcome: DeliveryOutcome) = record_outcome;
    impl[D: Disk] RelayQueue<D>: fn give_back(&mut self, sender: usize, sequences: &[u64]) = requeue;
    impl[D: Disk] RelayQueue<D>: fn tick(&mut self, now: UnixMillis) = run_maintenance;
    impl[D: Disk] RelayQueue<D>: const fn durable(&self) -> u64 = newest_durable_sequence;
}
