//! Compresses and decompresses an archive with the system's programs, as `tar` does.

use std::{
    fs::File,
    io::{self, BufReader, BufWriter, Read, Write},
    path::Path,
    process::{Child, Command, Stdio},
};

struct Format {
    program: &'static str,
    extensions: &'static [&'static str],
    magic: &'static [u8],
}

const FORMATS: [Format; 4] = [
    Format { program: "gzip", extensions: &["gz", "tgz"], magic: b"\x1f\x8b" },
    Format { program: "zstd", extensions: &["zst", "tzst", "zstd"], magic: b"\x28\xb5\x2f\xfd" },
    Format { program: "xz", extensions: &["xz", "txz"], magic: b"\xfd7zXZ\0" },
    Format { program: "bzip2", extensions: &["bz2", "tbz2"], magic: b"BZh" },
];

const LONGEST_MAGIC_BYTES: u64 = 6;

impl Format {
    /// Starts the format's program with a pipe as its input. `flag` is `-c` to compress or `-dc` to
    /// decompress.
    fn start(&self, flag: &str, output: Stdio) -> io::Result<Child> {
        let program = self.program;
        let child = Command::new(program).arg(flag).stdin(Stdio::piped()).stdout(output).spawn();
        child.map_err(|error| {
            io::Error::new(
                error.kind(),
                format!("it needs the program {program}, which does not start: {error}"),
            )
        })
    }
}

/// Passes what `write` produces to `file`, compressed if the extension of `name` says so.
pub(crate) fn write_compressed(
    file: &File,
    name: &Path,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    let write_all = |output: &mut dyn Write| {
        let mut buffered = BufWriter::new(output);
        write(&mut buffered).and_then(|()| buffered.flush())
    };
    let extension = name.extension().unwrap_or_default();
    let has_extension =
        |format: &&Format| format.extensions.iter().any(|known| extension.eq_ignore_ascii_case(known));
    let Some(format) = FORMATS.iter().find(has_extension) else { return write_all(&mut &*file) };
    let mut child = format.start("-c", file.try_clone()?.into())?;
    let written = child.stdin.take().map_or(Ok(()), |mut input| write_all(&mut input));
    // If the compressor failed, that is also the cause of any write error.
    match child.wait()? {
        status if status.success() => written,
        status => Err(io::Error::other(format!("{} has failed ({status})", format.program))),
    }
}

/// What was read from a file that may be compressed.
pub(crate) struct Decompressed<T> {
    pub(crate) value: T,
    /// Whether the decompressor has found fault with the file, such as with its checksum or its end.
    pub(crate) has_complaint: bool,
}

/// Calls `read` with the contents of `input`, decompressed if they are in a known format.
/// Returns its result, and in `has_complaint` whether the decompressor exited with an error.
pub(crate) fn read_decompressed<T>(
    mut input: impl Read + Send,
    read: impl FnOnce(&mut dyn Read) -> io::Result<T>,
) -> io::Result<Decompressed<T>> {
    // One read of a pipe may return less than the magic number.
    let mut start = Vec::new();
    input.by_ref().take(LONGEST_MAGIC_BYTES).read_to_end(&mut start)?;
    let mut input = BufReader::new(start.as_slice().chain(input));
    let Some(format) = FORMATS.iter().find(|format| start.starts_with(format.magic)) else {
        return Ok(Decompressed { value: read(&mut input)?, has_complaint: false });
    };
    let mut child = format.start("-dc", Stdio::piped())?;
    let (mut to_child, from_child) = child.stdin.take().zip(child.stdout.take()).expect("both are piped");
    let result = std::thread::scope(|scope| {
        // A failure here cuts the contents short, which `read` notices.
        scope.spawn(move || io::copy(&mut input, &mut to_child));
        let mut contents = BufReader::new(from_child);
        // Drain the rest, so that the decompressor reaches the end and checks the whole file.
        read(&mut contents).inspect(|_| drop(io::copy(&mut contents, &mut io::sink())))
    });
    let status = child.wait()?;
    Ok(Decompressed { value: result?, has_complaint: !status.success() })
}

#[cfg(test)]
mod tests {
    use super::{File, read_decompressed, write_compressed};

    #[test]
    fn the_name_selects_the_compression_and_the_content_reveals_it() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let text = "journal ".repeat(100_000);
        for (name, is_compressed) in [("backup.tar", false), ("backup.tar.gz", true), ("BACKUP.TGZ", true)] {
            let path = directory.path().join(name);
            let file = File::create(&path).expect("it is writable");
            write_compressed(&file, &path, |output| output.write_all(text.as_bytes()))
                .expect("it is writable");
            assert_eq!(file.metadata().expect("it exists").len() < 10_000, is_compressed, "{name}");
            let read = read_decompressed(File::open(&path).expect("it exists"), |input| {
                std::io::read_to_string(input)
            });
            let read = read.expect("it is whole");
            assert!(read.value == text && !read.has_complaint, "{name}");
        }

        let whole = std::fs::read(directory.path().join("backup.tar.gz")).expect("it was written");
        // The first read returns one byte, and the checksum at the end is missing.
        let damaged = std::io::Read::chain(&whole[..1], &whole[1..whole.len() - 8]);
        let read = read_decompressed(damaged, |input| std::io::read_to_string(input));
        assert!(read.expect("the contents are there").has_complaint);
    }
}
