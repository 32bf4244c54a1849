//! Reads tabular input from a file or standard input, and decompresses it if it is gzipped. The contents are
//! not parsed here.
//!
//! Invariant: a file is either read completely or rejected as too large.

use std::{
    fs::File,
    io::{self, BufRead, BufReader, Read},
    path::Path,
};

use anyhow::Context as _;
use flate2::bufread::MultiGzDecoder;

use crate::output::STDIO_PATH;

/// The maximum size after decompression, which is about ten million samples.
const MAX_DECOMPRESSED_BYTES: u64 = 512 * 1024 * 1024;

/// The magic bytes at the start of every gzip stream.
const GZIP_MAGIC: &[u8] = &[0x1f, 0x8b];

/// Returns the file's contents, decompressed if needed.
pub(crate) fn read(path: &Path) -> anyhow::Result<Vec<u8>> {
    let name =
        if path == Path::new(STDIO_PATH) { "standard input".to_owned() } else { path.display().to_string() };
    let file: io::Result<Box<dyn Read>> = if path == Path::new(STDIO_PATH) {
        Ok(Box::new(io::stdin().lock()))
    } else {
        File::open(path).map(|file| Box::new(file) as Box<dyn Read>)
    };
    let bytes = file.and_then(read_decompressed).with_context(|| format!("cannot read {name}"))?;
    if bytes.len() as u64 > MAX_DECOMPRESSED_BYTES {
        anyhow::bail!(
            "{name} exceeds the limit of {MAX_DECOMPRESSED_BYTES} bytes; split it into smaller files"
        );
    }
    Ok(bytes)
}

/// Reads and decompresses up to one byte more than the limit, so that the caller can detect an oversized
/// file.
fn read_decompressed(file: impl Read) -> io::Result<Vec<u8>> {
    let mut file = BufReader::new(file);
    let mut bytes = Vec::new();
    if file.fill_buf()?.starts_with(GZIP_MAGIC) {
        MultiGzDecoder::new(file).take(MAX_DECOMPRESSED_BYTES + 1).read_to_end(&mut bytes)?;
    } else {
        file.take(MAX_DECOMPRESSED_BYTES + 1).read_to_end(&mut bytes)?;
    }
    Ok(bytes)
}
