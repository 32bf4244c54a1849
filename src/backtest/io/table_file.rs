//! Reads input from a file or standard input, and decompresses it if it is gzipped. The contents are not
//! parsed here.
//!
//! Invariant: a table is either read completely or rejected as too large.

use std::{
    fmt::Display,
    fs::File,
    io::{self, BufRead, BufReader, Read as _},
    path::Path,
};

use flate2::bufread::MultiGzDecoder;

/// The file name that means standard input.
const STDIN_PATH: &str = "-";

/// The maximum size after decompression, which is about ten million samples.
const MAX_DECOMPRESSED_BYTES: u64 = 512 * 1024 * 1024;

/// The magic bytes at the start of every gzip stream.
const GZIP_MAGIC: &[u8] = &[0x1f, 0x8b];

/// A file or directory that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error("cannot {action} {name}")]
    Io { action: &'static str, name: String, source: io::Error },
    #[error("{0} exceeds the limit of {MAX_DECOMPRESSED_BYTES} bytes; split it into smaller files")]
    TooLarge(String),
}

/// Returns a function that adds the failed action and the file's name to an I/O error.
pub(crate) fn cannot(action: &'static str, name: impl Display) -> impl Fn(io::Error) -> FileError {
    move |source| FileError::Io { action, name: name.to_string(), source }
}

/// Returns the file's contents, decompressed if needed.
pub fn read(path: &Path) -> Result<Vec<u8>, FileError> {
    let name =
        if path == Path::new(STDIN_PATH) { "standard input".to_owned() } else { path.display().to_string() };
    let mut bytes = Vec::new();
    // One byte more than the limit shows that the file is too large.
    let read = open(path).and_then(|file| file.take(MAX_DECOMPRESSED_BYTES + 1).read_to_end(&mut bytes));
    if read.map_err(cannot("read", &name))? as u64 > MAX_DECOMPRESSED_BYTES {
        return Err(FileError::TooLarge(name));
    }
    Ok(bytes)
}

pub(crate) fn open(path: &Path) -> io::Result<Box<dyn BufRead>> {
    let mut input: Box<dyn BufRead> = if path == Path::new(STDIN_PATH) {
        Box::new(io::stdin().lock())
    } else {
        Box::new(BufReader::new(File::open(path)?))
    };
    if input.fill_buf()?.starts_with(GZIP_MAGIC) {
        input = Box::new(BufReader::new(MultiGzDecoder::new(input)));
    }
    Ok(input)
}
