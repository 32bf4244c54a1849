//! What commands are told of a cluster: where its replicas are, which root it is pinned by, how its targets are named.
//! It asks nobody.

use std::{
    fs,
    io::{self, Read},
    path::Path,
};

use crate::Failure;
use quorate_documents::root::VerifiedRoot;
use quorate_runtime::text_file;
use quorate_types::{MAX_ENVELOPE_BYTES, TargetId};

/// The replicas that `quorate dev` starts unless told otherwise.
pub(crate) const DEV_REPLICAS: [&str; 4] =
    ["http://127.0.0.1:7101", "http://127.0.0.1:7103", "http://127.0.0.1:7105", "http://127.0.0.1:7107"];

/// One replica out of those that `QUORATE_REPLICAS` lists, as an argument: the first.
pub(crate) fn one_replica(listed: &str) -> Result<String, std::convert::Infallible> {
    Ok(listed.split(',').next().unwrap_or_default().trim().to_owned())
}

/// A target's name, as an argument.
pub(crate) fn target(name: &str) -> Result<TargetId, String> {
    TargetId::new(name).map_err(|error| error.to_string())
}

/// The pinned root in a file.
///
/// # Errors
/// [`Failure`] with code 1 when the file cannot be read, and 4 when it holds no root that verifies.
pub(crate) fn read_root(path: &Path) -> Result<VerifiedRoot, Failure> {
    let refused = |error| Failure::refused(anyhow::anyhow!("{}: {error}", path.display()));
    VerifiedRoot::pinned(&read_envelope(path)?).map_err(refused)
}

/// A signed document's file.
///
/// # Errors
/// [`Failure`] with code 1 when it cannot be read.
pub(crate) fn read_envelope(path: &Path) -> Result<Vec<u8>, Failure> {
    read_document(path, MAX_ENVELOPE_BYTES)
}

/// Reads a document as UTF-8, however it was saved. One of more than `longest` bytes stays too long, so that it is refused and not cut.
pub(crate) fn read_document(path: &Path, longest: usize) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    // UTF-16 has at most twice the bytes, and a mark.
    let file =
        fs::File::open(path).and_then(|file| file.take(2 * longest as u64 + 4).read_to_end(&mut bytes));
    file.map_err(|error: io::Error| {
        Failure::failed(anyhow::Error::new(error).context(format!("cannot read {}", path.display())))
    })?;
    let mut text = text_file::to_utf8(bytes);
    text.truncate(longest + 1);
    Ok(text)
}
