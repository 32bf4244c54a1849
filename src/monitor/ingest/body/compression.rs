//! Decompression with a limit on the output size, because 20 kB of gzip can expand to 20 MB.
//!
//! Invariant: memory use stays within the limit. Snappy declares its length up front, so its allocation is
//! also limited to what a body of that size can expand to.

use flate2::{Decompress, FlushDecompress, Status, bufread::MultiGzDecoder};
use std::{borrow::Cow, io::Read};

use super::DecodeError;

/// The maximum size in bytes of a body as received. One export of 10,000 series is about 2 MB.
pub const MAX_BODY_BYTES: usize = 4 * 1024 * 1024;

/// The maximum size in bytes of a body after decompression.
pub const MAX_DECOMPRESSED_BYTES: usize = 16 * 1024 * 1024;

/// The supported values of [`Encoding`], for error messages.
const SUPPORTED_ENCODINGS: &str = "gzip, deflate or identity";

/// Snappy's maximum expansion ratio: three bytes of input copy up to 64 bytes of output.
const MAX_SNAPPY_EXPANSION: usize = 22;

/// The compression of an OTLP or plain JSON body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    /// No compression.
    Identity,
    /// A gzip stream with one or more members.
    Gzip,
    /// A zlib stream.
    Deflate,
}

impl Encoding {
    /// Parses a `Content-Encoding` header. A missing header means no compression.
    ///
    /// # Errors
    /// Returns [`DecodeError::UnsupportedEncoding`] for an unknown encoding or a list of several.
    pub fn from_header(header: Option<&str>) -> Result<Self, DecodeError> {
        let given = header.unwrap_or_default().trim();
        match given.to_ascii_lowercase().as_str() {
            "" | "identity" => Ok(Self::Identity),
            "gzip" | "x-gzip" => Ok(Self::Gzip),
            "deflate" => Ok(Self::Deflate),
            _ => Err(DecodeError::unsupported_encoding(given, SUPPORTED_ENCODINGS)),
        }
    }
}

/// Decompresses a body of at most [`MAX_BODY_BYTES`] to at most `most` bytes. An empty body is valid in every
/// encoding.
pub(crate) fn decompress(body: &[u8], encoding: Encoding, most: usize) -> Result<Cow<'_, [u8]>, DecodeError> {
    check_size(body)?;
    match encoding {
        _ if body.is_empty() => Ok(Cow::Borrowed(body)),
        Encoding::Identity => Ok(Cow::Borrowed(body)),
        Encoding::Gzip => gunzip(body, most).map(Cow::Owned),
        Encoding::Deflate => inflate(body, most).map(Cow::Owned),
    }
}

const fn check_size(body: &[u8]) -> Result<(), DecodeError> {
    if body.len() > MAX_BODY_BYTES {
        return Err(DecodeError::TooLarge { most: MAX_BODY_BYTES, decompressed: false });
    }
    Ok(())
}

/// Decompresses a body in snappy's block format (without framing) to at most `most` bytes. Checks the body's
/// size and its declared length before decompressing.
pub(crate) fn decompress_snappy(body: &[u8], most: usize) -> Result<Vec<u8>, DecodeError> {
    check_size(body)?;
    let refused = |why: String| DecodeError::Compression { encoding: "snappy", why };
    let claimed = snap::raw::decompress_len(body).map_err(|error| refused(error.to_string()))?;
    if claimed > body.len() * MAX_SNAPPY_EXPANSION {
        let body_bytes = body.len();
        return Err(refused(format!(
            "its header declares {claimed} bytes, more than a body of {body_bytes} bytes can expand to"
        )));
    }
    if claimed > most {
        return Err(too_large_error(most));
    }
    snap::raw::Decoder::new().decompress_vec(body).map_err(|error| refused(error.to_string()))
}

const fn too_large_error(most: usize) -> DecodeError {
    DecodeError::TooLarge { most, decompressed: true }
}

fn gunzip(body: &[u8], most: usize) -> Result<Vec<u8>, DecodeError> {
    // Reading one byte beyond the limit shows whether the body exceeds it.
    let mut plain = Vec::with_capacity((body.len() * 4).min(most));
    MultiGzDecoder::new(body)
        .take(most as u64 + 1)
        .read_to_end(&mut plain)
        .map_err(|error| DecodeError::Compression { encoding: "gzip", why: error.to_string() })?;
    if plain.len() > most { Err(too_large_error(most)) } else { Ok(plain) }
}

/// Decompresses a zlib stream to at most `most` bytes. Uses flate2's low-level API, because its reader does
/// not detect a truncated stream.
fn inflate(body: &[u8], most: usize) -> Result<Vec<u8>, DecodeError> {
    const EXPECTED_EXPANSION: usize = 4;
    const MIN_BUFFER_BYTES: usize = 1024;
    let refused = |why: String| DecodeError::Compression { encoding: "deflate", why };
    let has_zlib_header = true;
    let mut stream = Decompress::new(has_zlib_header);
    let mut plain = Vec::with_capacity((body.len() * EXPECTED_EXPANSION).min(most).max(MIN_BUFFER_BYTES));
    loop {
        let consumed = usize::try_from(stream.total_in()).map_or(body.len(), |read| read.min(body.len()));
        let before = (stream.total_in(), stream.total_out());
        let status = stream
            .decompress_vec(&body[consumed..], &mut plain, FlushDecompress::None)
            .map_err(|error| refused(error.to_string()))?;
        if plain.len() > most {
            return Err(too_large_error(most));
        }
        match status {
            Status::StreamEnd if stream.total_in() == body.len() as u64 => return Ok(plain),
            Status::StreamEnd => {
                return Err(refused("there is trailing data after the end of the stream".to_owned()));
            }
            Status::Ok | Status::BufError => {
                let made_progress = before != (stream.total_in(), stream.total_out());
                // The stream has not ended, so either the output buffer is full or the input has run out.
                if plain.len() == plain.capacity() {
                    plain.reserve(plain.capacity());
                } else if !made_progress || stream.total_in() == body.len() as u64 {
                    return Err(refused("the stream is truncated".to_owned()));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{inflate, too_large_error};
    use std::io::Write as _;

    #[test]
    fn a_limit_below_the_smallest_buffer_is_enforced() {
        let mut encoder = flate2::write::ZlibEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(b"body").expect("memory can be written");
        let body = encoder.finish().expect("memory can be written");
        assert_eq!(inflate(&body, 4), Ok(b"body".to_vec()));
        for limit in [0, 3] {
            assert_eq!(inflate(&body, limit), Err(too_large_error(limit)));
        }
    }
}
