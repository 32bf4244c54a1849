//! Frame decoding errors and connection errors. They are shown in the link status and do not stop the link
//! from reconnecting.

use std::io;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    #[error("the frame length of {bytes} bytes exceeds the limit of {limit} for this frame kind")]
    TooLong { bytes: usize, limit: usize },
    #[error("unknown frame kind {0}")]
    Kind(u8),
    /// The body cannot be decoded as the declared kind.
    #[error("the frame body is malformed")]
    Body,
    #[error("this frame kind is not allowed at this point in the protocol")]
    Unexpected,
}

/// The reason a connection closed or could not be established.
#[derive(Debug, thiserror::Error)]
pub(super) enum LinkError {
    #[error("cannot connect to {address}: {error}")]
    Connect { address: String, error: io::Error },
    #[error("the TLS handshake failed: {0}")]
    Handshake(io::Error),
    #[error("timed out while connecting or during the handshake")]
    HandshakeTimeout,
    #[error("the connection failed: {0}")]
    Io(#[from] io::Error),
    #[error("the peer closed the connection")]
    Closed,
    #[error("the peer sent an invalid frame: {0}")]
    Frame(#[from] FrameError),
    #[error("handshake mismatch: the peer uses {theirs}, but this replica uses {ours}")]
    Hello { ours: String, theirs: String },
    #[error("timed out waiting for the peer")]
    Silent,
    #[error("the peer opened a newer connection")]
    Replaced,
    #[error("this replica's peer connections are shut down")]
    ShutDown,
}
