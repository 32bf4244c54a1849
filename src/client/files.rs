//! Reads signed documents and pinned roots from files, in any encoding that an editor may have saved.

use std::{fs::File, io::Read as _, path::Path};

use crate::{
    ClientError,
    profile::{Profile, is_profile_file},
};
use quorate_documents::root::VerifiedRoot;
use quorate_runtime::text_file;
use quorate_types::MAX_ENVELOPE_BYTES;

/// Reads and verifies the pinned root in a file, or in a profile.
pub fn read_root(path: &Path) -> Result<VerifiedRoot, ClientError> {
    let bytes = read_envelope(path)?;
    // A root in JSON stays valid under any file name.
    let is_profile = is_profile_file(path) && !bytes.trim_ascii_start().starts_with(b"{");
    let bytes = if is_profile { Profile::read(path)?.root.into_bytes() } else { bytes };
    VerifiedRoot::verify_pinned(&bytes).map_err(|error| ClientError::InvalidRoot(path.to_owned(), error))
}

/// Reads the file of a signed document.
pub fn read_envelope(path: &Path) -> Result<Vec<u8>, ClientError> {
    read_document(path, MAX_ENVELOPE_BYTES)
}

/// Reads a document and converts it to UTF-8.
///
/// An oversized document is truncated to `longest + 1` bytes, so that the caller's size check still rejects
/// it.
pub fn read_document(path: &Path, longest: usize) -> Result<Vec<u8>, ClientError> {
    let mut bytes = Vec::new();
    // UTF-16 needs at most twice as many bytes. The other four are its byte order mark, and one more
    // character to show that the document is too long.
    File::open(path)
        .and_then(|file| file.take(2 * longest as u64 + 4).read_to_end(&mut bytes))
        .map_err(|error| ClientError::Unreadable(path.to_owned(), error))?;
    let mut text = text_file::to_utf8(bytes);
    text.truncate(longest + 1);
    Ok(text)
}
