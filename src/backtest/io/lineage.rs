//! Reads recorded OpenLineage events from files and directories, with the ingest endpoint's decoder.
//!
//! Invariant: a line that is not a valid event is counted, and reading continues.

use serde_json::value::RawValue;
use std::{
    collections::BTreeSet,
    fmt::Display,
    fs,
    io::{self, BufRead, Read as _},
    path::{Path, PathBuf},
};

use crate::table_file::{self, FileError, cannot};
use quorate_lineage::{Flaw, Flaws, LineageEvent};
use quorate_runtime::text_file;

/// The maximum size of one line, or of a file that is a single pretty-printed document.
const MAX_DOCUMENT_BYTES: u64 = 256 * 1024 * 1024;

#[derive(serde::Deserialize)]
struct MarquezPage<'a> {
    #[serde(borrow)]
    events: &'a RawValue,
}

/// The contents of the files that were read so far.
#[derive(Debug, Default)]
pub struct LineageRecording {
    pub events: Vec<LineageEvent>,
    /// The lines and files that are not events.
    pub skipped: Flaws,
    /// The directories already visited. Symbolic links can lead to a directory twice or form a cycle.
    directories: BTreeSet<PathBuf>,
}

impl LineageRecording {
    /// Reads a file or a directory. By default OpenLineage's file transport writes a file for each event.
    pub fn read_recursively(&mut self, path: &Path) -> Result<(), FileError> {
        let unreadable = cannot("read", path.display());
        if !path.is_dir() {
            return self.read_event_file(path).map_err(unreadable);
        }
        // A symbolic link has led to a directory that was already read.
        if !self.directories.insert(path.canonicalize().map_err(&unreadable)?) {
            return Ok(());
        }
        let entries = fs::read_dir(path).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
        let entries: BTreeSet<PathBuf> = entries.map_err(&unreadable)?;
        for entry in entries {
            if entry.is_dir() || entry.is_file() {
                self.read_recursively(&entry)?;
            } else {
                self.skipped
                    .record(Flaw::BadEvent, format_args!("{}: it is not a regular file", entry.display()));
            }
        }
        Ok(())
    }

    /// Reads a file that has one JSON document per line, or pretty-printed documents that span several lines.
    /// The first line with content decides which.
    fn read_event_file(&mut self, path: &Path) -> io::Result<()> {
        let mut input = open_as_utf8(path)?;
        let mut text = Vec::new();
        let mut line = 1;
        read_line(&mut input, line, &mut text)?;
        while !text.is_empty() && text.trim_ascii().is_empty() {
            line += 1; // Skip a blank line.
            read_line(&mut input, line, &mut text)?;
        }

        let leaves_document_open = matches!(text.trim_ascii().last(), Some(b'{' | b'[' | b','));
        if leaves_document_open {
            input.take(MAX_DOCUMENT_BYTES - text.len() as u64).read_to_end(&mut text)?;
            check_document_size(&text, line)?;
            self.add_events_from_pretty_printed(&text, path, line);
            return Ok(());
        }
        while !text.is_empty() {
            self.add_events_from_lines(&text, path, line);
            line += 1;
            read_line(&mut input, line, &mut text)?;
        }
        Ok(())
    }

    /// Adds the events of the pretty-printed documents in `text`, which starts at `first_line` of the file.
    fn add_events_from_pretty_printed(&mut self, text: &[u8], path: &Path, first_line: u64) {
        let Some(documents) = split_documents(text) else {
            // The file may have one document per line, and a truncated first line that only looked open.
            return self.add_events_from_lines(text, path, first_line);
        };
        for document in documents {
            self.add_events_from_document(document.get().as_bytes(), &path.display());
        }
    }

    /// Adds the events of each line of `text`, which starts at `first_line` of the file at `path`.
    fn add_events_from_lines(&mut self, text: &[u8], path: &Path, first_line: u64) {
        for (line, document) in (first_line..).zip(text.split(|byte| *byte == b'\n')) {
            self.add_events_from_document(document, &format_args!("{}:{line}", path.display()));
        }
    }

    /// Adds the events of one JSON document, and counts the invalid ones as skipped at `location`.
    fn add_events_from_document(&mut self, document: &[u8], location: &dyn Display) {
        if document.trim_ascii().is_empty() {
            return;
        }
        let mut skip =
            |why: &dyn Display| self.skipped.record(Flaw::BadEvent, format_args!("{location}: {why}"));
        // Marquez wraps the event list in an object.
        let is_object = document.trim_ascii_start().starts_with(b"{");
        let page = if is_object { serde_json::from_slice::<MarquezPage<'_>>(document).ok() } else { None };
        let document = page.map_or(document, |page| page.events.get().as_bytes());
        let events = match quorate_lineage::decode(document) {
            Ok(events) => events,
            Err(why) => return skip(&why),
        };
        for event in events {
            match event {
                Ok(event) => self.events.extend(event),
                Err(why) => skip(&why),
            }
        }
    }
}

/// Replaces `text` with the next line, including its line break. `text` is empty at the end of the input.
/// `line` is the line's number, for the error message.
fn read_line(input: &mut impl BufRead, line: u64, text: &mut Vec<u8>) -> io::Result<()> {
    text.clear();
    input.take(MAX_DOCUMENT_BYTES).read_until(b'\n', text)?;
    check_document_size(text, line)
}

/// Fails if `text`, which starts at `line`, has reached the size limit and so may be cut off.
fn check_document_size(text: &[u8], line: u64) -> io::Result<()> {
    if text.len() as u64 >= MAX_DOCUMENT_BYTES {
        return Err(io::Error::other(format!(
            "line {line} starts a document of more than 256 MiB; write one event per line"
        )));
    }
    Ok(())
}

/// Splits `text` into JSON documents. Returns `None` if any part of it is not valid JSON.
fn split_documents(text: &[u8]) -> Option<Vec<&RawValue>> {
    serde_json::Deserializer::from_slice(text).into_iter().collect::<Result<_, _>>().ok()
}

/// Opens a file as UTF-8 text without a byte-order mark. A UTF-16 file is converted in memory.
fn open_as_utf8(path: &Path) -> io::Result<Box<dyn BufRead>> {
    const UTF8_MARK: &[u8] = b"\xef\xbb\xbf";
    const UTF16_MARKS: [&[u8]; 2] = [b"\xff\xfe", b"\xfe\xff"];
    let mut input = table_file::open(path)?;
    let start = input.fill_buf()?;
    if UTF16_MARKS.iter().any(|mark| start.starts_with(mark)) {
        let mut bounded = input.take(MAX_DOCUMENT_BYTES);
        let text = text_file::read_from(&mut bounded);
        if bounded.limit() == 0 {
            return Err(io::Error::other("the file is UTF-16 and larger than 256 MiB; save it as UTF-8"));
        }
        return Ok(Box::new(io::Cursor::new(text?)));
    }
    if start.starts_with(UTF8_MARK) {
        input.consume(UTF8_MARK.len());
    }
    Ok(input)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{Flaw, LineageRecording, fs};

    #[test]
    fn event_files_are_read_recursively_and_skipped_entries_are_counted() {
        let home = tempfile::tempdir().expect("a directory for the test");
        let top = home.path();
        let below = top.join("2026/03");
        let event = json!({"eventTime": "2026-03-01T12:00:00Z", "run": {"runId": "a"}, "job": {"namespace": "n", "name": "j"}});
        let list = format!("\u{feff}{:#}", json!([event, event]));
        fs::create_dir_all(&below).expect("the directory is writable");
        for (path, bytes) in [
            (below.join("list.json"), list.clone().into_bytes()),
            (below.join("utf16.json"), list.encode_utf16().flat_map(u16::to_le_bytes).collect()),
            (top.join("marquez.json"), json!({"events": [event], "totalCount": 1}).to_string().into_bytes()),
        ] {
            fs::write(path, bytes).expect("the directory is writable");
        }
        std::os::unix::fs::symlink(top, below.join("circle")).expect("the directory is writable");
        std::os::unix::fs::symlink("nowhere", top.join("broken")).expect("the directory is writable");
        let mut recording = LineageRecording::default();
        recording.read_recursively(top).expect("it can be read");
        assert_eq!((recording.events.len(), recording.skipped.count(Flaw::BadEvent)), (5, 1));
    }
}
