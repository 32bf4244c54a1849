//! The `--report` flag, which writes a command's results as one HTML page.

use anyhow::{anyhow, ensure};
use maud::Html;
use std::path::{Path, PathBuf};

use crate::{Failure, output::print_error};

/// Parses the path of a report. A mistake shows before a long run, and an input file is not overwritten by accident.
pub(crate) fn parse_report_path(text: &str) -> anyhow::Result<PathBuf> {
    let path = PathBuf::from(text);
    let extension = path.extension().unwrap_or_default().to_ascii_lowercase();
    ensure!(extension == "html" || extension == "htm", "the file's name must end in .html");
    if let Some(parent) = path.parent().filter(|parent| !parent.as_os_str().is_empty()) {
        ensure!(parent.is_dir(), "the directory {} does not exist", parent.display());
    }
    Ok(path)
}

/// Writes a report. The notice goes to standard error, because standard output may carry a table.
pub(crate) fn write_report(path: &Path, title: &str, content: &Html) -> Result<(), Failure> {
    std::fs::write(path, quorate_html::report(title, content))
        .map_err(|error| Failure::operation_error(anyhow!("cannot write {}: {error}", path.display())))?;
    print_error(format_args!("wrote the report to {}", path.display()));
    Ok(())
}

/// Returns a file's name without its directories, which a report that is passed on should not reveal.
pub(crate) fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or(path.as_os_str()).to_string_lossy().into_owned()
}
