//! The frame format: body length (4 bytes, little-endian), kind (1 byte), body (TRANSPORT-4).
//!
//! This module does not manage connections. Invariant: a body never exceeds the limit for its kind, and
//! memory use grows with the bytes received, not with the declared length.

use borsh::{BorshDeserialize, BorshSerialize};
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use std::fmt;
use tokio::io::{AsyncRead, AsyncReadExt as _};

use super::{
    BUFFER_BYTES,
    error::{FrameError, LinkError},
};
use quorate_types::{Committee, Digest, Epoch, UnixMillis};

/// The maximum size of a data frame: enough for the largest block and its certificates.
pub const MAX_FRAME_BYTES: usize = 16 * 1024 * 1024;

/// The maximum size of an encoded proof that an epoch has ended: enough for a root signed by all owners, and
/// two certificates with 100 signatures each.
pub const MAX_EPOCH_END_PROOF_BYTES: usize = 256 * 1024;

/// The size of a frame header.
pub(super) const HEADER_BYTES: usize = 5;

/// The maximum buffer space reserved for the rest of a frame, as a multiple of the bytes received so far. The
/// factor is large enough that receiving one TLS record reserves space for a full batch of commands.
const MAX_BUFFER_GROWTH_FACTOR: usize = 16;

pub const LINK_PROTOCOL_VERSION: u32 = 2;

const DATA_FRAME_KIND: u8 = 0;
const HELLO_FRAME_KIND: u8 = 1;
const PING_FRAME_KIND: u8 = 2;
const PONG_FRAME_KIND: u8 = 3;
const EPOCH_ENDED_FRAME_KIND: u8 = 4;

const HELLO_BYTES: usize = 4 + 32 + 8 + PROCESS_ID_BYTES + 1 + PROCESS_ID_BYTES;

/// The size of a process ID, large enough to rule out accidental collisions.
const PROCESS_ID_BYTES: usize = 16;
const PROBE_PREFIX: &[u8] = b"\0probe\0\0";
const PING_BYTES: usize = 8;
const PONG_BYTES: usize = 8 + 8;

/// A frame on a connection between two replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkFrame {
    /// An opaque payload from the consensus task.
    Data(Bytes),
    /// The first frame that each side sends.
    Hello(Greeting),
    /// A liveness check, which the peer answers with a pong.
    Ping {
        /// The sequence number, which the pong echoes.
        number: u64,
    },
    /// The response to a ping.
    Pong {
        /// The sequence number of the ping being answered.
        number: u64,
        /// The responder's wall-clock time.
        time: UnixMillis,
    },
    /// The encoded proof that the recipient's epoch has ended, sent by a peer in a later epoch.
    Ended(Bytes),
}

impl LinkFrame {
    /// Removes the first frame from `arrived` and decodes it. Returns `None` if the frame is still
    /// incomplete.
    ///
    /// # Errors
    /// Returns [`FrameError`] if the buffer does not start with a valid frame. The rest of the stream is then
    /// unreadable too.
    pub fn decode_from_buffer(arrived: &mut BytesMut) -> Result<Option<Self>, FrameError> {
        parse_frame(arrived).map(|taken| match taken {
            FrameParseResult::Frame(frame) => Some(frame),
            FrameParseResult::Missing(_) => None,
        })
    }

    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        encode_frame(self)
    }
}

/// The protocol version, cluster and epoch, which must match on both sides of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Hello {
    version: u32,
    cluster: Digest,
    epoch: Epoch,
}

impl Hello {
    /// Returns the handshake fields (protocol version, cluster and epoch) that members of this committee
    /// send.
    #[must_use]
    pub const fn for_committee(committee: &Committee) -> Self {
        Self::in_epoch(committee.cluster(), committee.epoch())
    }

    /// Returns the handshake fields for the given cluster and epoch.
    pub(super) const fn in_epoch(cluster: Digest, epoch: Epoch) -> Self {
        Self { version: LINK_PROTOCOL_VERSION, cluster, epoch }
    }

    pub(super) const fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Returns whether this hello has an earlier epoch than `other` and is otherwise identical.
    pub(super) fn is_earlier_epoch_of(&self, other: &Self) -> bool {
        self.epoch < other.epoch && *self == Self { epoch: self.epoch, ..*other }
    }
}

/// A random ID that a process generates when its links start. It distinguishes two processes but does not
/// authenticate them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ProcessId([u8; PROCESS_ID_BYTES]);

impl ProcessId {
    pub(super) fn random() -> Result<Self, getrandom::Error> {
        let mut bytes = [0; PROCESS_ID_BYTES];
        getrandom::fill(&mut bytes).map(|()| Self(bytes))
    }

    /// Generates a process ID for a probe: a connection that only queries a peer. A fixed prefix makes the ID
    /// recognizable as a probe's, because peers on earlier releases record it like any other ID and may later
    /// report it as a process that used this key.
    pub(super) fn random_probe() -> Result<Self, getrandom::Error> {
        let mut process = Self::random()?;
        process.0[..PROBE_PREFIX.len()].copy_from_slice(PROBE_PREFIX);
        Ok(process)
    }

    /// Returns whether this ID belongs to a probe connection (rule TRANSPORT-9).
    pub(super) fn is_probe(&self) -> bool {
        self.0.starts_with(PROBE_PREFIX)
    }

    #[must_use]
    pub const fn from_repeated_byte(number: u8) -> Self {
        Self([number; PROCESS_ID_BYTES])
    }
}

/// The body of the hello frame, which each side sends first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Greeting {
    /// The protocol version, cluster and epoch, which must match on both sides.
    pub hello: Hello,
    pub process: ProcessId,
    /// The ID of the previous process that connected with the dialling replica's key. Only the accepting side
    /// sets it, in its response.
    pub met: Option<ProcessId>,
}

impl fmt::Display for Hello {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "link version {}, cluster {}, epoch {}", self.version, self.cluster, self.epoch)
    }
}

pub(super) fn data_header(body: &Bytes) -> [u8; HEADER_BYTES] {
    encode_header(DATA_FRAME_KIND, body.len())
}

/// Encodes a whole frame, including its header. Intended for control frames, because it copies the body.
pub(super) fn encode_frame(frame: &LinkFrame) -> Vec<u8> {
    let (kind, body) = match frame {
        LinkFrame::Data(body) => (DATA_FRAME_KIND, body.to_vec()),
        LinkFrame::Hello(hello) => {
            (HELLO_FRAME_KIND, borsh::to_vec(hello).expect("writing to memory does not fail"))
        }
        LinkFrame::Ping { number } => (PING_FRAME_KIND, number.to_le_bytes().to_vec()),
        LinkFrame::Pong { number, time } => {
            (PONG_FRAME_KIND, [number.to_le_bytes(), time.as_millis().to_le_bytes()].concat())
        }
        LinkFrame::Ended(ending) => (EPOCH_ENDED_FRAME_KIND, ending.to_vec()),
    };
    [encode_header(kind, body.len()).as_slice(), &body].concat()
}

fn encode_header(kind: u8, body_bytes: usize) -> [u8; HEADER_BYTES] {
    let length = u32::try_from(body_bytes).expect("frames are bounded far below 4 GiB");
    let [a, b, c, d] = length.to_le_bytes();
    [a, b, c, d, kind]
}

/// A buffered decoder for the frames that arrive on one connection.
#[derive(Debug, Default)]
pub(super) struct FrameReader {
    buffer: BytesMut,
}

impl FrameReader {
    /// Reads the first frame, which must be a hello. For any other kind only the header is read, so no memory
    /// is allocated for a peer that has not sent its hello.
    pub(super) async fn read_greeting<R: AsyncRead + Unpin>(
        &mut self,
        stream: &mut R,
    ) -> Result<Greeting, LinkError> {
        while self.buffer.len() < HEADER_BYTES {
            let missing = HEADER_BYTES - self.buffer.len();
            let mut rest_of_header = (&mut self.buffer).limit(missing);
            if stream.read_buf(&mut rest_of_header).await? == 0 {
                return Err(LinkError::Closed);
            }
        }
        // The last byte of the header is the frame's kind.
        if self.buffer[HEADER_BYTES - 1] != HELLO_FRAME_KIND {
            return Err(FrameError::Unexpected.into());
        }
        match self.next(stream).await? {
            LinkFrame::Hello(greeting) => Ok(greeting),
            LinkFrame::Data(_) | LinkFrame::Ping { .. } | LinkFrame::Pong { .. } | LinkFrame::Ended(_) => {
                Err(FrameError::Unexpected.into())
            }
        }
    }

    /// Reads the next frame. This is cancel safe: bytes already received stay in the buffer.
    pub(super) async fn next<R: AsyncRead + Unpin>(
        &mut self,
        stream: &mut R,
    ) -> Result<LinkFrame, LinkError> {
        loop {
            if let Some(frame) = self.read(stream).await? {
                return Ok(frame);
            }
        }
    }

    /// Returns the next frame if it is fully buffered. Otherwise reads more bytes once and returns `None`.
    /// This is cancel safe.
    pub(super) async fn read<R: AsyncRead + Unpin>(
        &mut self,
        stream: &mut R,
    ) -> Result<Option<LinkFrame>, LinkError> {
        let missing = match parse_frame(&mut self.buffer)? {
            FrameParseResult::Frame(frame) => return Ok(Some(frame)),
            FrameParseResult::Missing(bytes) => bytes,
        };
        // Growing the buffer copies it, so grow rarely, and in proportion to the bytes received rather than
        // the declared length.
        let free_bytes = self.buffer.capacity() - self.buffer.len();
        let next_read_bytes = missing.min(BUFFER_BYTES);
        if free_bytes < next_read_bytes {
            let max_growth = (MAX_BUFFER_GROWTH_FACTOR * self.buffer.len()).max(BUFFER_BYTES);
            self.buffer.reserve(missing.clamp(BUFFER_BYTES, max_growth));
        }
        if stream.read_buf(&mut self.buffer).await? == 0 {
            return Err(LinkError::Closed);
        }
        Ok(None)
    }
}

enum FrameParseResult {
    Frame(LinkFrame),
    /// The frame is incomplete and needs at least this many more bytes.
    Missing(usize),
}

/// Removes the first frame from `buffer` and decodes it, or returns how many bytes are still missing.
fn parse_frame(buffer: &mut BytesMut) -> Result<FrameParseResult, FrameError> {
    // The header is the body's length in four little-endian bytes, followed by the frame's kind.
    let Some((&[ref length @ .., kind], rest)) = buffer.split_first_chunk::<HEADER_BYTES>() else {
        return Ok(FrameParseResult::Missing(HEADER_BYTES - buffer.len()));
    };
    let bytes = u32::from_le_bytes(*length) as usize;
    let limit = match kind {
        DATA_FRAME_KIND => MAX_FRAME_BYTES,
        HELLO_FRAME_KIND => HELLO_BYTES,
        PING_FRAME_KIND => PING_BYTES,
        PONG_FRAME_KIND => PONG_BYTES,
        EPOCH_ENDED_FRAME_KIND => MAX_EPOCH_END_PROOF_BYTES,
        unknown => return Err(FrameError::Kind(unknown)),
    };
    if bytes > limit {
        return Err(FrameError::TooLong { bytes, limit });
    }
    if rest.len() < bytes {
        return Ok(FrameParseResult::Missing(bytes - rest.len()));
    }
    buffer.advance(HEADER_BYTES);
    let body = buffer.split_to(bytes).freeze();
    if bytes > BUFFER_BYTES {
        // Copy the remainder. Otherwise it would keep the large frame's allocation alive for the lifetime of
        // the connection.
        *buffer = BytesMut::from(&buffer[..]);
    }
    let frame = match kind {
        DATA_FRAME_KIND => Some(LinkFrame::Data(body)),
        HELLO_FRAME_KIND => borsh::from_slice(&body).ok().map(LinkFrame::Hello),
        PING_FRAME_KIND => borsh::from_slice(&body).ok().map(|number| LinkFrame::Ping { number }),
        PONG_FRAME_KIND => {
            borsh::from_slice(&body).ok().map(|(number, time)| LinkFrame::Pong { number, time })
        }
        EPOCH_ENDED_FRAME_KIND => Some(LinkFrame::Ended(body)),
        unknown => return Err(FrameError::Kind(unknown)),
    };
    frame.map(FrameParseResult::Frame).ok_or(FrameError::Body)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_frames() -> Vec<LinkFrame> {
        let hello = Hello { version: 1, cluster: Digest::of(b"c"), epoch: Epoch::new(7) };
        let (process, met) = (ProcessId::from_repeated_byte(1), Some(ProcessId::from_repeated_byte(2)));
        vec![
            LinkFrame::Hello(Greeting { hello, process, met }),
            LinkFrame::Hello(Greeting { hello, process, met: None }),
            LinkFrame::Data(Bytes::from_static(b"vote")),
            LinkFrame::Ping { number: 3 },
            LinkFrame::Data(Bytes::new()),
            LinkFrame::Pong { number: 3, time: UnixMillis::new(9) },
            LinkFrame::Data(Bytes::from(vec![5; 300_000])),
        ]
    }

    #[tokio::test]
    async fn frames_round_trip_regardless_of_how_the_stream_is_split() {
        let sent: Vec<u8> = sample_frames().iter().flat_map(encode_frame).collect();
        for piece in [1, 7, 1000, sent.len()] {
            let (mut writer, mut reader) = tokio::io::duplex(piece);
            let sent = sent.clone();
            let writing =
                tokio::spawn(async move { tokio::io::AsyncWriteExt::write_all(&mut writer, &sent).await });
            let mut arriving = FrameReader::default();
            for frame in sample_frames() {
                assert_eq!(arriving.next(&mut reader).await.expect("it is a frame"), frame);
            }
            assert!(matches!(arriving.next(&mut reader).await, Err(LinkError::Closed)));
            writing.await.expect("the writer does not panic").expect("the reader reads everything");
        }
    }

    #[tokio::test]
    async fn invalid_frames_are_rejected() {
        let over = u32::try_from(MAX_FRAME_BYTES + 1).expect("it fits").to_le_bytes();
        let too_long = FrameError::TooLong { bytes: MAX_FRAME_BYTES + 1, limit: MAX_FRAME_BYTES };
        for (bytes, error) in [
            ([&over[..], &[DATA_FRAME_KIND]].concat(), too_long),
            (vec![78, 0, 0, 0, HELLO_FRAME_KIND], FrameError::TooLong { bytes: 78, limit: 77 }),
            (vec![0, 0, 0, 0, 9], FrameError::Kind(9)),
            (vec![3, 0, 0, 0, PING_FRAME_KIND, 1, 2, 3], FrameError::Body),
            (
                vec![0xff, 0xff, 0xff, 0xff, PONG_FRAME_KIND],
                FrameError::TooLong { bytes: 0xffff_ffff, limit: 16 },
            ),
        ] {
            let refused = FrameReader::default().next(&mut bytes.as_slice()).await;
            assert!(matches!(refused, Err(LinkError::Frame(got)) if got == error), "{refused:?}");
        }
    }

    #[tokio::test]
    async fn only_the_header_is_read_if_the_first_frame_is_not_a_hello() {
        let data = encode_frame(&LinkFrame::Data(Bytes::from(vec![5; 300_000])));
        let mut arriving = FrameReader::default();
        let refused = arriving.read_greeting(&mut data.as_slice()).await;
        assert!(matches!(refused, Err(LinkError::Frame(FrameError::Unexpected))), "{refused:?}");
        assert_eq!(arriving.buffer.len(), HEADER_BYTES);
        let hello = sample_frames().remove(0);
        let greeted = FrameReader::default().read_greeting(&mut encode_frame(&hello).as_slice()).await;
        assert_eq!(greeted.map(LinkFrame::Hello).expect("a hello"), hello);
    }

    #[tokio::test]
    async fn a_claimed_length_reserves_no_memory() {
        let claimed = u32::try_from(MAX_FRAME_BYTES).expect("it fits").to_le_bytes();
        let bytes = [&claimed[..], &[DATA_FRAME_KIND], &[1; 10]].concat();
        let mut arriving = FrameReader::default();
        assert!(matches!(arriving.next(&mut bytes.as_slice()).await, Err(LinkError::Closed)));
        let reserved = arriving.buffer.capacity();
        assert!(reserved <= 4 * BUFFER_BYTES, "{reserved} bytes");
    }
}
