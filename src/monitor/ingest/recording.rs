//! Reads and writes recordings of ingest requests. A recording is a directory with `index.jsonl`, or a single
//! packed file.
//!
//! A packed file is a gzip stream that starts with the JSON line `{"format": "quorate-otlp-recording/1"}`.
//! The requests follow in arrival order. Each is one JSON line (`n`, `received_at_ms`, `path`,
//! `content_type`, `content_encoding`, `bytes` and any extra fields), followed by exactly `bytes` bytes of
//! body as received. A packed file can also be read after it has been decompressed. This module does not
//! decode bodies.
//!
//! Invariant: every returned request is complete.

use flate2::{Compression, read::MultiGzDecoder, write::GzEncoder};
use serde::{Deserialize, Serialize};
use std::{
    fs::File,
    io::{BufRead, BufReader, ErrorKind, Read, Write},
    path::{Path, PathBuf},
};

use crate::{body::MAX_BODY_BYTES, otlp::METRICS_PATHS};

/// The format identifier in the first line of a packed recording.
const FORMAT_IDENTIFIER: &str = "quorate-otlp-recording/1";

/// The first byte of every gzip stream.
const GZIP_MAGIC_BYTE: u8 = 0x1f;

/// The maximum length in bytes of a line in a packed recording or an index.
const MAX_LINE_BYTES: u64 = 64 * 1024;

/// One request as the ingest endpoint received it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordedRequest {
    /// The request's sequence number in the recording.
    pub n: u64,
    /// The arrival time, in milliseconds after the first request.
    pub received_at_ms: u64,
    /// The HTTP path of the request.
    pub path: String,
    /// The `Content-Type` header.
    pub content_type: Option<String>,
    /// The `Content-Encoding` header.
    pub content_encoding: Option<String>,
    /// The request body, still compressed.
    pub body: Vec<u8>,
    /// Extra fields added by the recording tool, such as `chunked`. This module does not interpret them.
    pub notes: serde_json::Map<String, serde_json::Value>,
}

impl RecordedRequest {
    /// Returns whether the request was posted to an OTLP metrics path.
    #[must_use]
    pub fn is_metrics(&self) -> bool {
        METRICS_PATHS.contains(&self.path.as_str())
    }
}

/// An error from reading a recording.
#[derive(Debug, thiserror::Error)]
pub enum RecordingError {
    /// A file cannot be read.
    #[error("cannot read {}", path.display())]
    File {
        /// The path of the unreadable file.
        path: PathBuf,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// The file is not a valid recording.
    #[error("{}: {why}", path.display())]
    Malformed {
        /// The path of the invalid file.
        path: PathBuf,
        /// The parse error and its position.
        why: String,
    },
}

const TRUNCATED_MESSAGE: &str = "the recording is truncated";

#[derive(Serialize, Deserialize)]
struct RecordingHeader {
    format: String,
}

/// The JSON line that describes one request. In a directory's index, it also names the file that holds the
/// body.
#[derive(Serialize, Deserialize)]
struct RecordingEntry {
    n: u64,
    received_at_ms: u64,
    path: String,
    content_type: Option<String>,
    content_encoding: Option<String>,
    bytes: usize,
    #[serde(default, skip_serializing)]
    file: Option<String>,
    #[serde(flatten)]
    notes: serde_json::Map<String, serde_json::Value>,
}

impl RecordingEntry {
    fn with_body(self, body: Vec<u8>) -> RecordedRequest {
        RecordedRequest {
            n: self.n,
            received_at_ms: self.received_at_ms,
            path: self.path,
            content_type: self.content_type,
            content_encoding: self.content_encoding,
            body,
            notes: self.notes,
        }
    }
}

/// Reads a recording from a directory with `index.jsonl` or from a packed file.
pub fn read(path: &Path) -> Result<Vec<RecordedRequest>, RecordingError> {
    if path.is_dir() { read_directory(path) } else { read_packed(path) }
}

fn read_directory(directory: &Path) -> Result<Vec<RecordedRequest>, RecordingError> {
    let index = directory.join("index.jsonl");
    let bytes = std::fs::read(&index).map_err(file_error(&index))?;
    // Editors and shells may add a byte order mark or write UTF-16.
    let (text, ..) = encoding_rs::UTF_8.decode(&bytes);
    let lines = text.lines().enumerate().filter(|(_, line)| !line.trim().is_empty());
    let mut requests = Vec::new();
    for (number, line) in lines {
        let at_line = |why: String| malformed_error(&index, format!("line {}: {why}", number + 1));
        let line: RecordingEntry = serde_json::from_str(line).map_err(|error| at_line(error.to_string()))?;
        let name = line.file.clone().ok_or_else(|| at_line("`file` is missing".to_owned()))?;
        if name.contains(['/', '\\']) || name == ".." {
            return Err(at_line(format!("file {name:?} is outside the recording's directory")));
        }
        let file = directory.join(name);
        let body = std::fs::read(&file).map_err(file_error(&file))?;
        requests.push(line.with_body(body));
    }
    Ok(requests)
}

fn read_packed(path: &Path) -> Result<Vec<RecordedRequest>, RecordingError> {
    let file = File::open(path).map_err(file_error(path))?;
    parse(path, BufReader::new(file))
}

/// Parses a packed recording. `path` is only used in error messages.
pub fn parse(path: &Path, mut packed: impl BufRead) -> Result<Vec<RecordedRequest>, RecordingError> {
    let refused = |why: &str| malformed_error(path, why.to_owned());
    let first = packed.fill_buf().map_err(file_error(path))?.first().copied();
    let mut reader: Box<dyn BufRead + '_> = match first {
        None => return Err(refused("the file is empty")),
        Some(GZIP_MAGIC_BYTE) => Box::new(BufReader::new(MultiGzDecoder::new(packed))),
        // The recording has already been decompressed.
        Some(b'{') => Box::new(packed),
        // The user probably passed the wrong file, so list the accepted inputs.
        Some(_) => return Err(refused("it is neither a packed recording nor a directory with index.jsonl")),
    };
    let header = read_line(&mut reader, path)?.ok_or_else(|| refused("the file is empty"))?;
    let has_known_format =
        serde_json::from_slice(&header).is_ok_and(|RecordingHeader { format }| format == FORMAT_IDENTIFIER);
    if !has_known_format {
        return Err(refused(&format!("it is not a recording of format {FORMAT_IDENTIFIER}")));
    }
    read_requests(path, reader)
}

/// Reads the requests after a recording's header. Each is a line of JSON followed by the bytes of its body.
fn read_requests(
    path: &Path,
    mut reader: Box<dyn BufRead + '_>,
) -> Result<Vec<RecordedRequest>, RecordingError> {
    let mut requests = Vec::new();
    while let Some(line) = read_line(&mut reader, path)? {
        let at_request =
            |why: String| malformed_error(path, format!("request {}: {why}", requests.len() + 1));
        let line: RecordingEntry =
            serde_json::from_slice(&line).map_err(|error| at_request(error.to_string()))?;
        if line.bytes > MAX_BODY_BYTES {
            return Err(at_request(format!(
                "the body has {} bytes; at most {MAX_BODY_BYTES} are allowed",
                line.bytes
            )));
        }
        let mut body = vec![0; line.bytes];
        reader.read_exact(&mut body).map_err(|error| {
            let is_truncated = error.kind() == ErrorKind::UnexpectedEof;
            at_request(if is_truncated { TRUNCATED_MESSAGE.to_owned() } else { error.to_string() })
        })?;
        requests.push(line.with_body(body));
    }
    Ok(requests)
}

/// Reads a line without its newline. Returns `None` at the end of the file.
fn read_line(reader: &mut impl BufRead, path: &Path) -> Result<Option<Vec<u8>>, RecordingError> {
    let mut line = Vec::new();
    let read = reader.take(MAX_LINE_BYTES).read_until(b'\n', &mut line).map_err(|error| {
        if error.kind() == ErrorKind::UnexpectedEof {
            malformed_error(path, TRUNCATED_MESSAGE.to_owned())
        } else {
            RecordingError::File { path: path.to_owned(), source: error }
        }
    })?;
    match line.pop() {
        None => Ok(None),
        Some(b'\n') => Ok(Some(line)),
        Some(_) => Err(malformed_error(
            path,
            format!("no newline found after {read} bytes; the line is truncated or too long"),
        )),
    }
}

/// Writes requests to `writer` as a packed recording.
pub fn pack(requests: &[RecordedRequest], writer: impl Write) -> std::io::Result<()> {
    let mut writer = GzEncoder::new(writer, Compression::best());
    serde_json::to_writer(&mut writer, &RecordingHeader { format: FORMAT_IDENTIFIER.to_owned() })?;
    writer.write_all(b"\n")?;
    for request in requests {
        let line = RecordingEntry {
            n: request.n,
            received_at_ms: request.received_at_ms,
            path: request.path.clone(),
            content_type: request.content_type.clone(),
            content_encoding: request.content_encoding.clone(),
            bytes: request.body.len(),
            file: None,
            notes: request.notes.clone(),
        };
        serde_json::to_writer(&mut writer, &line)?;
        writer.write_all(b"\n")?;
        writer.write_all(&request.body)?;
    }
    writer.finish().map(drop)
}

fn file_error(path: &Path) -> impl FnOnce(std::io::Error) -> RecordingError + use<> {
    let path = path.to_owned();
    move |source| RecordingError::File { path, source }
}

fn malformed_error(path: &Path, why: String) -> RecordingError {
    RecordingError::Malformed { path: path.to_owned(), why }
}

#[cfg(test)]
mod tests {
    use super::{RecordedRequest, pack, read};
    use flate2::read::GzDecoder;
    use std::io::Read as _;

    fn sample_requests() -> Vec<RecordedRequest> {
        let request = |n: u64, body: &[u8], content_encoding: Option<&str>| RecordedRequest {
            n,
            received_at_ms: n * 10,
            path: "/v1/metrics".to_owned(),
            content_type: Some("application/json".to_owned()),
            content_encoding: content_encoding.map(str::to_owned),
            body: body.to_vec(),
            notes: serde_json::Map::from_iter([("chunked".to_owned(), (n == 2).into())]),
        };
        vec![request(1, b"{}\n", None), request(2, b"", Some("gzip")), request(3, &[0, 10, 13, 255], None)]
    }

    #[test]
    fn a_packed_recording_round_trips() {
        let directory = tempfile::tempdir().expect("a temporary directory can be created");
        let file = directory.path().join("packed.gz");
        let mut bytes = Vec::new();
        pack(&sample_requests(), &mut bytes).expect("memory can be written");
        std::fs::write(&file, &bytes).expect("the file can be written");
        assert_eq!(read(&file).expect("it is a recording"), sample_requests());
        let mut plain = Vec::new();
        GzDecoder::new(bytes.as_slice()).read_to_end(&mut plain).expect("it is gzip");
        std::fs::write(&file, plain).expect("the file can be written");
        assert_eq!(read(&file).expect("it is the same, unpacked"), sample_requests());

        std::fs::write(&file, &bytes[..bytes.len() / 2]).expect("the file can be written");
        let cut = read(&file).expect_err("half of it is missing").to_string();
        assert!(cut.contains("packed.gz: ") && cut.ends_with(super::TRUNCATED_MESSAGE), "{cut}");
        std::fs::write(&file, b"").expect("the file can be written");
        let empty = read(&file).expect_err("there is nothing in it").to_string();
        assert!(empty.ends_with("packed.gz: the file is empty"), "{empty}");
    }

    #[test]
    fn an_invalid_recording_is_rejected_with_its_file_name() {
        let directory = tempfile::tempdir().expect("a temporary directory can be created");
        let file = directory.path().join("notes.txt");
        std::fs::write(&file, "not a recording\n").expect("the file can be written");
        let error = read(&file).expect_err("it is not a recording").to_string();
        assert!(error.contains("notes.txt") && error.contains("neither a packed recording"), "{error}");

        let error = read(&directory.path().join("missing")).expect_err("there is no such file").to_string();
        assert!(error.contains("missing"), "{error}");

        std::fs::write(directory.path().join("body"), b"{}").expect("the file can be written");
        let index = r#"{"n":1,"received_at_ms":0,"path":"/","content_type":null,"content_encoding":null,"bytes":2,"file":"body"}"#;
        let utf16 = "\u{feff}".encode_utf16().chain(index.encode_utf16()).flat_map(u16::to_le_bytes);
        for index in [format!("\u{feff}{index}\r\n").into_bytes(), utf16.collect()] {
            std::fs::write(directory.path().join("index.jsonl"), index).expect("the file can be written");
            assert_eq!(read(directory.path()).expect("it is a recording")[0].body, b"{}");
        }

        let index = r#"{"n":1,"received_at_ms":0,"path":"/","content_type":null,"content_encoding":null,"bytes":1,"file":"../x"}"#;
        std::fs::write(directory.path().join("index.jsonl"), index).expect("the file can be written");
        let error = read(directory.path()).expect_err("the file is outside").to_string();
        assert!(error.contains("line 1") && error.contains("outside"), "{error}");
    }
}
