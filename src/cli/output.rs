//! All writes to standard output and standard error. Commands supply the content, and the format selects the
//! encoding: human-readable lines, or one JSON object per line.
//!
//! Invariant: writing never panics. A closed pipe returns [`OutputError::Closed`], which makes the command
//! exit quietly. A message to a closed standard error is dropped. Human-readable output never contains control
//! characters other than line feeds and tabs, because much of it comes from telemetry, engines and replicas. No line
//! shows the login in an HTTP URL.

use std::{
    fmt::Display,
    io::{
        Write, {self},
    },
    path::Path,
};

use clap::error::{ContextKind, ContextValue};
use serde::Serialize;

use quorate_client::{Progress, ProgressLevel};
use quorate_explain::text::escape_lines;
use quorate_runtime::{
    clock::wall_clock,
    http::client::{without_logins, without_possible_login},
};
use quorate_types::Utc;

/// The file name that means standard input or standard output.
pub(crate) const STDIO_PATH: &str = "-";

/// The output format of a command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum OutputFormat {
    /// Human-readable text.
    #[default]
    Human,
    /// One JSON object per line, for scripts.
    Jsonl,
}

#[derive(Debug, thiserror::Error)]
pub enum OutputError {
    /// The reader closed the pipe. The command should exit quietly.
    #[error("standard output is closed")]
    Closed,
    /// The write failed, for example because the disk is full.
    #[error("cannot write to standard output")]
    Failed(#[source] io::Error),
    #[error("cannot write the record as JSON")]
    Unencodable(#[source] serde_json::Error),
}

/// A handle that writes to standard output in one format. It stores only its settings, so every task can hold a
/// copy. Each call writes whole lines.
#[derive(Clone, Copy, Debug, Default)]
pub struct CliOutput {
    format: OutputFormat,
    /// Whether human-readable lines go to standard error.
    is_beside_document: bool,
}

impl CliOutput {
    /// Creates a handle that writes in `format`.
    #[must_use]
    pub const fn new(format: OutputFormat) -> Self {
        Self { format, is_beside_document: false }
    }

    /// Returns the handle for a command whose result is a [`document`](Self::document). It writes progress and
    /// warnings to standard error, so that the result can be redirected to a file.
    pub(crate) const fn beside_document(self) -> Self {
        Self { is_beside_document: true, ..self }
    }

    /// Returns the format, for commands whose human-readable and JSON output differ in structure.
    #[must_use]
    pub const fn format(self) -> OutputFormat {
        self.format
    }

    /// Writes an event, using `Display` in the human-readable format and JSON otherwise.
    pub fn event<T: Display + Serialize>(self, event: &T) -> Result<(), OutputError> {
        match self.format {
            OutputFormat::Human => self.human_line(event),
            OutputFormat::Jsonl => write_json_line(&mut io::stdout().lock(), event),
        }
    }

    /// Writes an event of a long-running process. The human-readable line starts with the current time.
    pub fn timestamped_event<T: Display + Serialize>(self, event: &T) -> Result<(), OutputError> {
        match self.format {
            OutputFormat::Human => self.human_line(format_args!("{} {event}", time_of_day())),
            OutputFormat::Jsonl => self.record(event),
        }
    }

    /// Writes a line, such as a heading, a hint or progress, in the human-readable format only.
    pub fn human_line(self, text: impl Display) -> Result<(), OutputError> {
        match self.format {
            OutputFormat::Human if self.is_beside_document => {
                print_error(text);
                Ok(())
            }
            OutputFormat::Human => write_line(&mut io::stdout().lock(), &text),
            OutputFormat::Jsonl => Ok(()),
        }
    }

    /// Writes a warning to standard output in the human-readable format, or to standard error in the JSON
    /// format.
    pub fn warn(self, text: impl Display) -> Result<(), OutputError> {
        match self.format {
            OutputFormat::Human => self.human_line(format_args!("warning: {text}")),
            OutputFormat::Jsonl => write_line(&mut io::stderr().lock(), &format_args!("warning: {text}")),
        }
    }

    /// Returns the receiver that prints a client's progress.
    pub(crate) fn progress(self) -> Progress {
        // Write errors are ignored here, because printing the final result reports them.
        Progress::new(move |level, message| match level {
            ProgressLevel::Step => drop(self.human_line(message)),
            ProgressLevel::Warning => drop(self.warn(message)),
        })
    }

    /// Writes a record in the JSON format only.
    pub fn record<T: Serialize>(self, value: &T) -> Result<(), OutputError> {
        match self.format {
            OutputFormat::Human => Ok(()),
            OutputFormat::Jsonl => write_json_line(&mut io::stdout().lock(), value),
        }
    }

    /// Writes a document, such as an example file or an envelope, unchanged in both formats.
    pub fn document(self, text: impl AsRef<[u8]>) -> Result<(), OutputError> {
        let mut stdout = io::stdout().lock();
        stdout.write_all(text.as_ref()).and_then(|()| stdout.flush()).map_err(classify_write_error)
    }
}

/// A result from another crate, for which this crate defines the human-readable form.
#[derive(Serialize)]
#[serde(transparent)]
pub(crate) struct Printed<'a, T>(pub(crate) &'a T);

/// Returns the current UTC time as `HH:MM:SS`.
pub(crate) fn time_of_day() -> String {
    let now = Utc(wall_clock()).to_string();
    now.get(11..19).unwrap_or_default().to_owned()
}

/// Returns whether `path` refers to standard output: `-`, `/dev/stdout`, or the file that standard output is
/// redirected to.
///
/// If so, opening `path` separately would overwrite other output. The caller must then write its result with
/// [`CliOutput::document`] and print nothing after it.
pub(crate) fn is_stdout(path: &Path) -> bool {
    let file_id = |found: rustix::fs::Stat| (found.st_dev, found.st_ino);
    let stdout = || rustix::fs::fstat(io::stdout()).map(file_id);
    path == Path::new(STDIO_PATH) || rustix::fs::stat(path).is_ok_and(|found| stdout() == Ok(file_id(found)))
}

/// Returns the terminal's width in columns, or `None` if standard output is not a terminal with a known
/// width.
pub(crate) fn terminal_width() -> Option<usize> {
    let size = rustix::termios::tcgetwinsize(io::stdout()).ok()?;
    // Terminals with an unknown size report 0.
    let columns = usize::from(size.ws_col);
    (columns >= 20).then_some(columns)
}

/// Writes a human-readable message to standard error, regardless of the format.
pub fn print_error(text: impl Display) {
    // There is nowhere to report a failure to write to standard error.
    let _ = write_line(&mut io::stderr().lock(), &text);
}

/// Prints the argument parser's message: help and version text to standard output, usage errors to standard
/// error.
pub(crate) fn print_parser_message(error: &clap::Error) {
    // The message quotes a rejected value, which may be a URL with a password, of any scheme or none.
    if let Some(ContextValue::String(value)) = error.get(ContextKind::InvalidValue)
        && value.contains(':')
        && value.contains('@')
    {
        let text = error.to_string().replace(value, &without_possible_login(value));
        return print_error(format_args!("{}", text.trim_end()));
    }
    // Ignore write errors. A closed pipe after `--help | head` is not a failure.
    let _ = error.print();
}

fn write_line(writer: &mut impl Write, text: &impl Display) -> Result<(), OutputError> {
    writeln!(writer, "{}", escape_lines(&without_logins(&text.to_string())))
        .and_then(|()| writer.flush())
        .map_err(classify_write_error)
}

fn write_json_line(writer: &mut impl Write, value: &impl Serialize) -> Result<(), OutputError> {
    let line = serde_json::to_string(value).map_err(OutputError::Unencodable)? + "\n";
    writer
        .write_all(without_logins(&line).as_bytes())
        .and_then(|()| writer.flush())
        .map_err(classify_write_error)
}

fn classify_write_error(error: io::Error) -> OutputError {
    if error.kind() == io::ErrorKind::BrokenPipe { OutputError::Closed } else { OutputError::Failed(error) }
}

#[cfg(test)]
mod tests {
    use super::{OutputError, write_json_line, write_line};
    use std::io::{
        Write, {self},
    };

    struct FailingWriter(io::ErrorKind);

    impl Write for FailingWriter {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            Err(self.0.into())
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_record_is_one_line_of_json() {
        let mut written = Vec::new();
        write_json_line(&mut written, &serde_json::json!({"text": "two\nlines"}))
            .expect("writing to memory cannot fail");
        assert_eq!(written, b"{\"text\":\"two\\nlines\"}\n");
    }

    #[test]
    fn a_closed_pipe_is_distinguished_from_a_full_disk() {
        let write = |kind| write_line(&mut FailingWriter(kind), &"text");
        assert!(matches!(write(io::ErrorKind::BrokenPipe), Err(OutputError::Closed)));
        assert!(matches!(write(io::ErrorKind::StorageFull), Err(OutputError::Failed(_))));
    }
}
