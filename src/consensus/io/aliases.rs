//! Method names from earlier releases, which forward to the current names. Rows are never removed.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_consensus::Command;
use quorate_types::{Committee, ReplicaIndex};
use tokio::sync::watch;

use crate::{
    task::OpenedConsensus,
    transport::{FrameError, Hello, LinkFrame, LinkInbox, PeerLinks, ProcessId},
};

quorate_types::aliases! {
    impl Hello: const fn of(committee: &Committee) -> Self = for_committee;
    impl LinkFrame: fn take(arrived: &mut BytesMut) -> Result<Option<Self>, FrameError> = decode_from_buffer;
    impl LinkInbox: fn read_batches(&mut self, batch_in: fn(&Bytes) -> Option<Vec<Command>>) = set_batch_decoder;
    impl LinkInbox: fn let_pass(&mut self, passes: fn(&[u8]) -> bool) = set_priority_filter;
    impl LinkInbox: fn rest(&mut self, from: ReplicaIndex, span: Duration) = pause_peer;
    impl OpenedConsensus: fn keeping_formats_1(self) -> Self = restrict_to_format_1;
    impl PeerLinks: fn later(&self) -> watch::Sender<Option<Bytes>> = epoch_ending_channel;
    impl ProcessId: const fn numbered(number: u8) -> Self = from_repeated_byte;
}
