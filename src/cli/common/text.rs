//! Reasons that operators type, and tables.

use std::fmt;

/// Parses the reason for a stop or a proposal.
pub(crate) fn parse_reason(text: &str) -> anyhow::Result<String> {
    quorate_knowledge::proposal::check_reason(text).map_err(anyhow::Error::msg)?;
    Ok(text.to_owned())
}

/// Writes a table with a header row. Each column is as wide as its widest cell.
pub(crate) fn write_table(
    f: &mut fmt::Formatter<'_>,
    heading: &[&str],
    rows: impl Iterator<Item = Vec<String>>,
) -> fmt::Result {
    let heading_row = heading.iter().map(|cell| (*cell).to_owned()).collect();
    let rows: Vec<Vec<String>> = std::iter::once(heading_row).chain(rows).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..heading.len()).map(width).collect();
    for row in &rows {
        let cells: Vec<_> = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
        writeln!(f, "{}", cells.join("  ").trim_end())?;
    }
    Ok(())
}
