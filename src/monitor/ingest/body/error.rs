//! Errors that reject an entire request body. The messages are written for the client.

/// The reason why an entire request body is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The request's path does not support its content type.
    #[error("content type {given:?} is not supported; send {allowed}")]
    UnsupportedType {
        /// The content type that the client sent, truncated if it is long.
        given: String,
        /// The supported content types.
        allowed: &'static str,
    },
    /// The content encoding is not supported.
    #[error("content encoding {given:?} is not supported; send {allowed}")]
    UnsupportedEncoding {
        /// The content encoding that the client sent, truncated if it is long.
        given: String,
        /// The supported content encodings.
        allowed: &'static str,
    },
    /// The body exceeds a size limit.
    #[error("the body has more than {most} bytes{}", if *decompressed { " after decompression" } else { "" })]
    TooLarge {
        /// The limit in bytes.
        most: usize,
        /// Whether the limit applies to the decompressed size.
        decompressed: bool,
    },
    /// The body cannot be decompressed with its declared content encoding.
    #[error("the body is not valid {encoding}: {why}")]
    Compression {
        /// The declared content encoding.
        encoding: &'static str,
        /// The decompression error.
        why: String,
    },
    /// The body is not in the format that its path and content type require.
    #[error("the body is not {expected}: {why}")]
    Malformed {
        /// A description of the expected format.
        expected: &'static str,
        /// The parse error and its position.
        why: String,
    },
}

impl DecodeError {
    pub(crate) fn unsupported_type(given: &str, allowed: &'static str) -> Self {
        Self::UnsupportedType { given: truncate_header(given), allowed }
    }

    pub(crate) fn unsupported_encoding(given: &str, allowed: &'static str) -> Self {
        Self::UnsupportedEncoding { given: truncate_header(given), allowed }
    }
}

/// Truncates a client's header value to 80 characters for an error message.
fn truncate_header(given: &str) -> String {
    given.chars().take(80).collect()
}
