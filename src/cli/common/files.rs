//! Changes a file that the user edits.

use anyhow::Context as _;
use std::{fs, path::Path};

use crate::Failure;
use quorate_runtime::durable::replace_file;

/// Replaces a file's text atomically. It keeps its permissions, and a link to it stays a link.
pub(crate) fn rewrite_file(path: &Path, text: &str) -> Result<(), Failure> {
    let replaced = fs::canonicalize(path).and_then(|path| {
        let permissions = fs::metadata(&path)?.permissions();
        replace_file(&path, text.as_bytes()).and_then(|()| fs::set_permissions(&path, permissions))
    });
    replaced.with_context(|| format!("cannot write {}", path.display())).map_err(Failure::operation_error)
}
