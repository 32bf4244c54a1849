//! Why bytes are not a frame, and why a connection ended or did not come to be. It is shown in the status, and the link goes on.

use std::io;

/// Bytes that are not a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// It is longer than any of its kind.
    #[error("its length of {bytes} bytes is over the limit of {limit} for its kind")]
    TooLong {
        /// What it claims.
        bytes: usize,
        /// The most that is allowed.
        limit: usize,
    },
    /// There is no such kind.
    #[error("its kind {0} is unknown")]
    Kind(u8),
    /// Its body is none of its kind.
    #[error("its body is malformed")]
    Body,
    /// It is a frame that nobody sends at this point.
    #[error("its kind does not belong there")]
    Unexpected,
}

/// Why there is no connection.
#[derive(Debug, thiserror::Error)]
pub(super) enum LinkError {
    #[error("cannot connect to {address}: {error}")]
    Connect { address: String, error: io::Error },
    #[error("the TLS handshake failed: {0}")]
    Handshake(io::Error),
    #[error("connecting and handshake took too long")]
    HandshakeTimeout,
    #[error("the connection failed: {0}")]
    Io(#[from] io::Error),
    #[error("the peer closed the connection")]
    Closed,
    #[error("the peer sent a frame that is refused: {0}")]
    Frame(#[from] FrameError),
    #[error("the peer says {theirs}, this replica is {ours}")]
    Hello { ours: String, theirs: String },
    #[error("the peer was silent")]
    Silent,
    #[error("the peer opened a newer connection")]
    Replaced,
    #[error("the links are shut down")]
    ShutDown,
}
