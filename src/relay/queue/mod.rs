//! The relay's on-disk queue. It stores each request body once, and tracks each replica's delivery progress.
//!
//! The queue has no HTTP code and reads no clock. All I/O goes through the [`Disk`] trait. Senders, one per
//! replica, take bodies and then *settle* them by reporting a final outcome. Invariant: once
//! [`RelayQueue::commit`] returns `Ok`, each body is, for each replica, settled, dropped and counted, or
//! handed out again after a crash.
//!
//! The code refers to these rules:
//!
//! - **RELAY-1** *Segments.* Records are stored in append-only files, named with a 16-digit number and
//!   `.relay`. A segment starts with a header: magic bytes, the format version, the segment number, the
//!   sequence number of its first body, that of the newest body that was already durable, the queue's salt,
//!   and a checksum (16 bytes of SHA-256) over these fields.
//! - **RELAY-2** *Order of creation.* A new segment's header and a record of all cursors are written and
//!   synced, and the directory is synced, before the first body is appended. Only the newest segment is
//!   appended to. Each startup creates a new segment.
//! - **RELAY-3** *Records.* A record is a header and a payload. The header holds magic bytes, the kind, the
//!   payload length, a sequence number, the arrival time, the payload checksum (16 bytes) and its own
//!   checksum (8 bytes), so an unverified length is never used. A body's payload is its content type, its
//!   content encoding and the client's bytes. Bodies have consecutive sequence numbers. A cursor record lists
//!   each replica's name with the sequence number of its first unsettled body. Everything is encoded with
//!   borsh.
//! - **RELAY-4** *Salt.* Record checksums include a random salt that is generated once per queue and stored
//!   in every segment header. Bytes that a client sends inside a body can therefore never be mistaken for a
//!   record.
//! - **RELAY-5** *Group commit.* All pending bodies are appended together with the cursors that moved, and
//!   one sync makes them durable. Only then are they acknowledged and visible to senders.
//! - **RELAY-6** *A failed write* closes its segment at the last byte known to be durable, because a
//!   successful sync after a failed one proves nothing. The sequence numbers of its bodies are not reused. No
//!   body is accepted until a new segment can be created with spare disk space, which is retried during
//!   periodic maintenance.
//! - **RELAY-7** *Recovery* reads every record. Anything after the last complete record of the newest segment
//!   is a torn write, and is truncated. Any other invalid data is damage: it is reported, and skipped up to
//!   the next valid record header or the next segment. Gaps in the sequence numbers show how many bodies are
//!   lost, and the loss is counted for each replica that had not received them. A file without a readable
//!   header is read with the salt of the other files. Damage never prevents startup, but an unknown version
//!   does. Unreadable data also counts as damage. At startup this is decided sector by sector, unless the
//!   disk is entirely unreadable. Later it applies once several reads of the file have failed while other
//!   data is readable.
//! - **RELAY-8** *Recovered data is synced* before any body is handed out. A cursor must not pass a body that
//!   a power failure could still lose, or its sequence number would be reused for another body.
//! - **RELAY-9** *Cursors.* The newest readable cursor record determines where delivery to a replica resumes.
//!   A replica without a cursor starts at the oldest body. A cursor becomes durable at the next commit or
//!   periodic maintenance. After a crash, bodies settled since then are sent again.
//! - **RELAY-10** *Age.* A closed segment is deleted when all of its bodies exceed the maximum age. A single
//!   expired body is dropped when a sender would take it. A segment that every replica has passed is deleted
//!   once those cursors are durable. While the queue is unwritable, it is deleted without waiting, to free
//!   space.
//! - **RELAY-11** *Clients.* Each body belongs to a client, which the ingest endpoint names. The first
//!   [`MAX_QUEUE_CLIENTS`] names each get a slot for as long as they stay active, and all other names share
//!   one slot. Made-up names therefore use no extra memory and cannot displace other clients.
//! - **RELAY-12** *Round-robin.* A sender gets one body from each client in turn, oldest first within a
//!   client. It may skip clients and requeue their bodies. Requeued bodies stay on disk and are handed out
//!   first on the client's next turn.
//! - **RELAY-13** *A full queue* drops the bodies of the clients that fill it. Before the files exceed the
//!   size limit, a segment is deleted, and its undelivered bodies are counted for each replica. A client that
//!   uses less than half of an equal share loses nothing: its undelivered bodies are first rewritten at the
//!   end of the queue with new sequence numbers. The queue deletes the oldest closed segment in which such
//!   bodies take at most half of the space, so it never rewrites more than it frees. Such a segment exists,
//!   because these clients together use less than half of the queue. If only the newest segment qualifies,
//!   the oldest is deleted.
//! - **RELAY-14** *Notes* are records that hold what RELAY-11 to RELAY-13 add to the format: the client of
//!   the following bodies in the segment, a replica's per-client progress beyond its cursor, and the sequence
//!   numbers that are missing because their segment was deleted. A note is a cursor record whose payload is
//!   not a list of cursors, so older readers skip it. They can still read the whole queue, but resend some
//!   bodies and count the gaps from RELAY-13 as damage. A body without a note belongs to the shared client
//!   slot.
//!
//! Limitation of RELAY-7: damage to the very last commit is indistinguishable from a torn write. In memory, a
//! queued body takes 12 bytes. A rewritten body takes about 120 bytes for each replica that has not received
//! it.

mod backlog;
mod clients;
mod eviction;
mod format;
mod pieces;
mod reading;
mod recovery;
mod segment;
mod stats;
mod store;
#[cfg(test)]
mod tests;

pub use clients::{MAX_QUEUE_CLIENTS, QueueClient};
pub(crate) use format::MAX_HEADER_BYTES;
pub use format::{QUEUE_FORMAT_VERSION, QueuedRequest};
pub use reading::{DequeueLimits, QueueEntry};
pub use recovery::{DamagedRange, QueueOpenError, QueueRecovery};
pub use stats::{ClientProgress, DeliveryOutcome, DroppedBodies, Lag, QueueStatus, ReplicaQueueStatus};
pub use store::{MIN_QUEUE_BYTES, QueueConfig, RelayQueue};

#[cfg(doc)]
use quorate_disk::Disk;
