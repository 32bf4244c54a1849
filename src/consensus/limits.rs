//! Limits on the resources that a peer or client can make a replica use, each with its rationale.

use quorate_types::Millis;

/// The maximum size of a command in bytes. It fits a report of 10,000 series at about 300 bytes each.
pub const MAX_COMMAND_BYTES: usize = 3 * 1024 * 1024;

/// The maximum bytes of commands in one block. It fits two maximum-size commands, and is well below a link's
/// maximum frame size.
pub const MAX_BLOCK_BYTES: usize = 6 * 1024 * 1024;

/// The lowest value to which a leader's block size limit can shrink while views fail. Each commit raises the
/// limit by the same number of bytes (rule CONS-D3).
pub const MIN_BLOCK_SIZE_LIMIT: usize = 64 * 1024;

/// The maximum number of commands in one block. Beyond it, latency grows faster than throughput.
pub const MAX_BLOCK_COMMANDS: usize = 4_096;

/// The maximum number of pending commands that a replica has created itself. The same limit applies to all
/// the commands that one peer forwards. It is about four full blocks.
pub const MAX_PENDING_COMMANDS: usize = 16_384;

/// The maximum total size of the pending commands that a replica has created itself. The same limit applies
/// to all the commands that one peer forwards.
pub const MAX_PENDING_BYTES: usize = 32 * 1024 * 1024;

/// The maximum number of pending non-urgent client commands per submitter. It equals one full block, so the
/// submitter's later commands wait behind at most one block.
pub const MAX_ORDINARY_COMMANDS: usize = MAX_BLOCK_COMMANDS;

/// The maximum total size of the pending non-urgent client commands per submitter. It equals one full block,
/// so the submitter's later commands wait behind at most one block.
pub const MAX_ORDINARY_BYTES: usize = MAX_BLOCK_BYTES;

/// The maximum number of pending urgent commands per submitter. It is small because urgent commands come from
/// people, who send them one at a time.
pub const MAX_URGENT_COMMANDS: usize = 256;

/// The maximum bytes of pending urgent commands per submitter.
pub const MAX_URGENT_BYTES: usize = 1024 * 1024;

/// The minimum number of committed commands that are remembered for deduplication.
///
/// It covers half a second at peak load, while duplicates arrive within milliseconds. A later duplicate is
/// ordered twice, and the replicated state machine rejects the second copy.
pub const DEDUP_WINDOW_COMMANDS: usize = 100_000;

/// The number of blocks for which a committed command is remembered for deduplication. That is about 15
/// minutes in an idle cluster, so that an idle replica's memory use does not keep growing for hours.
pub const DEDUP_WINDOW_BLOCKS: u64 = 1_024;

/// The maximum number of committed blocks queued for the application before the replica stops reading peer
/// messages (rule CONS-L1).
///
/// It is less than two checkpoint intervals, so fast and slow replicas report states at nearby heights.
pub const MAX_WAITING_BLOCKS: usize = 128;

/// The maximum bytes of committed blocks queued for the application: four maximum-size blocks.
pub const MAX_WAITING_BYTES: usize = 4 * MAX_BLOCK_BYTES;

/// The number of recently committed blocks kept in memory to serve fetches. Older blocks are read from the
/// journal.
pub const COMMITTED_BLOCKS_IN_MEMORY: usize = 64;

/// The maximum bytes of committed blocks kept in memory, not counting the newest block.
///
/// It equals one fetch response, so a briefly lagging replica is served from memory, and large reports do not
/// fill memory.
pub const COMMITTED_BYTES_IN_MEMORY: usize = MAX_FETCHED_BYTES;

/// The maximum number of uncommitted blocks in memory. Beyond it, blocks that are not on the highest
/// certificate's chain are dropped.
pub const MAX_TREE_BLOCKS: usize = 1_024;

/// The total size of certified but uncommitted blocks at which a HotStuff leader starts to propose empty
/// blocks. It is one maximum-size block more than the pipeline holds in normal operation.
pub const MAX_UNCOMMITTED_BYTES: usize = 4 * MAX_BLOCK_BYTES;

/// The maximum number of blocks in one fetch response.
pub const MAX_FETCHED_BLOCKS: usize = 128;

/// The maximum bytes of blocks in one fetch response. The first block is always included.
pub const MAX_FETCHED_BYTES: usize = MAX_BLOCK_BYTES;

/// The maximum number of blocks returned to a log reader at once. Consensus is blocked while they are read.
pub const MAX_READ_BLOCKS: usize = 32;

/// The maximum bytes of blocks returned to a log reader at once, not counting the last block.
pub const MAX_READ_BYTES: usize = 1024 * 1024;

/// How long a fetch waits for a response before it tries the next peer.
pub const FETCH_DEADLINE: Millis = Millis::new(500);

/// How many times the fetch deadline can double, once per pass over the peers without a useful response.
///
/// A maximum-size response takes 4 s at 12 Mbit/s, and any retries in that time compete for the same
/// bandwidth.
pub const MAX_FETCH_DOUBLINGS: u32 = 3;

/// The minimum interval between responses to one peer's block requests.
pub const FETCH_ANSWER_INTERVAL: Millis = Millis::new(5);

/// The rate limit on block fetch responses to one peer, in bytes per millisecond. It is about 60 MiB/s, which
/// is more than a typical link carries. Serving at this rate uses a small part of one CPU core.
pub const FETCH_ANSWER_BYTES_PER_MS: usize = 64 * 1024;

/// The minimum interval between responses to one peer's stale messages.
pub const STALE_ANSWER_INTERVAL: Millis = Millis::new(100);

/// The maximum bytes in a batch of new commands, unless it holds a single command. A full batch delays a vote
/// by 2 ms at 1 Gbit/s.
pub const BATCH_BYTES: usize = 256 * 1024;

/// The maximum number of commands in one gossip message. It is small enough not to delay votes on the same
/// link.
pub const MAX_GOSSIP_COMMANDS: usize = 1_024;

/// The maximum bytes of commands in one gossip message. The first command is always included.
pub const MAX_GOSSIP_BYTES: usize = 1024 * 1024;

/// The maximum size of a snapshot chunk in bytes. It is small enough for each chunk to be verified, sent and
/// retried separately.
pub const SNAPSHOT_CHUNK_BYTES: usize = 256 * 1024;

/// The maximum size of a snapshot in bytes. A snapshot of this size still fits in memory, but already takes
/// longer than one checkpoint interval to transfer or load.
pub const MAX_SNAPSHOT_BYTES: u64 = 1024 * 1024 * 1024;

/// The maximum number of chunks in a snapshot: the maximum snapshot size divided by the chunk size.
pub const MAX_SNAPSHOT_CHUNKS: u32 = 4_096;

/// The maximum number of checkpoint heights that wait for the application to report its state. The same limit
/// applies to checkpoint certificates that wait to be compared with that state. An application that lags
/// further catches up without checkpoints.
pub const MAX_OPEN_CHECKPOINTS: usize = 64;

/// The maximum number of snapshots held in memory while they wait for a certificate: the newest checkpoint's
/// and the previous one's.
pub const MAX_UNCERTIFIED_SNAPSHOTS: usize = 2;

/// The maximum number of checkpoints that the journal retains while the application still needs the blocks
/// below them.
///
/// A replica stops endorsing plans when its database lags too far. At the default checkpoint interval, that
/// happens and is reported before this limit is reached. Older checkpoints are deleted, which leaves a gap
/// for readers of the journal.
pub const MAX_KEPT_CHECKPOINTS: usize = 42;

/// The maximum journal size in bytes while it retains checkpoints for a lagging application. On some
/// machines, [`MAX_KEPT_CHECKPOINTS`] checkpoint intervals of maximum-size blocks would not fit on the disk.
pub const MAX_KEPT_BYTES: u64 = 4 * 1024 * 1024 * 1024;

/// The maximum number of checkpoints that the journal retains while peers download the oldest one's state.
///
/// The oldest checkpoint is kept for up to four extra checkpoint intervals, provided that a peer requests its
/// state in each interval. At the default interval, that is longer than the largest state takes to transfer.
/// A peer that is still downloading then restarts from a newer checkpoint, so no peer can make the journal
/// grow without bound.
pub const MAX_CHECKPOINTS_DURING_TRANSFER: usize = 6;

/// The maximum number of chunks in one state transfer response.
pub const MAX_CHUNKS_PER_RESPONSE: usize = 64;

/// The maximum bytes of chunks in one response. The first chunk is always included. A full response delays
/// votes on the same link by a few milliseconds.
pub const MAX_SENT_CHUNKS_BYTES: usize = 1024 * 1024;

/// The burst allowance for one peer's snapshot chunk requests, as the time by which the peer may run ahead of
/// its rate limit. It covers about four responses.
pub const CHUNK_BURST_ALLOWANCE: Millis = Millis::new(64);

/// How long a chunk request waits for a response before it tries the next peer.
pub const TRANSFER_DEADLINE: Millis = Millis::new(500);

/// How long a replica waits for a checkpoint certificate before it resends its checkpoint vote. It is several
/// times as long as the peers' applications take to report their states.
pub const CHECKPOINT_RESEND_INTERVAL: Millis = Millis::from_secs(2);

/// The maximum number of times that a checkpoint vote is resent. Losing this many in a row means that the
/// link is down, and a peer receives the vote anyway when it reconnects.
pub const MAX_CHECKPOINT_RESENDS: u32 = 8;

/// The number of recent checkpoint votes kept per replica: one for a certified checkpoint, and one for the
/// next.
pub const KEPT_CHECKPOINT_VOTES: usize = 2;

/// The minimum checkpoint interval for a new cluster.
///
/// Only the two newest checkpoint votes of each replica are kept. A height is therefore certified only if the
/// slowest replica of a quorum reports its state before the fastest has reported two later ones. Under
/// sustained load, the slowest application lags by the maximum: a full queue of blocks plus one fetch
/// response. Two intervals must cover that lag. With a much shorter interval, no state is certified until the
/// load ends, and the journals grow.
pub const MIN_CHECKPOINT_INTERVAL: u64 = ((MAX_WAITING_BLOCKS + MAX_FETCHED_BLOCKS) / 2) as u64;

/// The number of heights above the committed one that a PBFT primary has in flight: one for each of the three
/// phases, and one in transit.
pub const PBFT_WINDOW: u64 = 4;
