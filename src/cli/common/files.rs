//! Changes a file that the user edits.

use anyhow::Context as _;
use std::{
    fs,
    os::unix::fs::{MetadataExt as _, chown},
    path::Path,
};

use crate::Failure;
use quorate_runtime::durable::replace_file;

/// Replaces a file's text atomically. It keeps its owner and its permissions, and a link to it stays a link.
pub(crate) fn rewrite_file(path: &Path, text: &str) -> Result<(), Failure> {
    let replaced = fs::canonicalize(path).and_then(|path| {
        let before = fs::metadata(&path)?;
        replace_file(&path, text.as_bytes())?;
        // Only the superuser may change a file's owner, so a failure here is normal and is ignored.
        drop(chown(&path, Some(before.uid()), Some(before.gid())));
        fs::set_permissions(&path, before.permissions())
    });
    replaced.with_context(|| format!("cannot write {}", path.display())).map_err(Failure::operation_error)
}
