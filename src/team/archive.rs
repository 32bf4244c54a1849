//! The format of a backup: a tar file whose last entry lists the SHA-256 checksums of the others.
//!
//! Invariant: unpacking writes only regular files, and only below the given directory.

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, BufRead as _, BufReader, Read, Write},
    path::{Component, Path, PathBuf},
};

use crate::directory::{NOT_EXECUTABLE, create_private};
use quorate_types::UnixMillis;

const MANIFEST: &str = "manifest.json";
const FORMAT: u32 = 1;
/// Enough for the checksums of 100,000 files.
const MAX_MANIFEST_BYTES: u64 = 16 << 20;

#[derive(Serialize, Deserialize)]
struct Manifest {
    format: u32,
    at_ms: UnixMillis,
    sha256: BTreeMap<PathBuf, String>,
}

/// Returns the files below a directory, sorted and relative to it. `is_wanted` selects among its direct
/// entries, and a selected subdirectory is included whole.
pub(crate) fn list_files(directory: &Path, is_wanted: &dyn Fn(&str) -> bool) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)? {
        let name = PathBuf::from(entry?.file_name());
        let path = directory.join(&name);
        if !is_wanted(&name.to_string_lossy()) {
            continue;
        }
        if path.is_dir() {
            files.extend(list_files(&path, &|_| true)?.into_iter().map(|file| name.join(file)));
        } else if path.is_file() {
            files.push(name);
        }
    }
    files.sort();
    Ok(files)
}

/// Writes all files below `directory` as an archive, followed by the manifest with their checksums.
pub(crate) fn pack(directory: &Path, at_ms: UnixMillis, output: &mut dyn Write) -> io::Result<()> {
    let names = list_files(directory, &|_| true)?;
    let mut manifest = Manifest { format: FORMAT, at_ms, sha256: BTreeMap::new() };
    let mut tar = tar::Builder::new(output);
    for name in names {
        let path = directory.join(&name);
        tar.append_path_with_name(&path, &name)?;
        manifest.sha256.insert(name, copy_with_checksum(File::open(path)?, &mut io::sink())?);
    }
    let path = directory.join(MANIFEST);
    serde_json::to_writer(create_private(&path, NOT_EXECUTABLE)?, &manifest)?;
    tar.append_path_with_name(path, MANIFEST)?;
    tar.finish()
}

/// Verifies an archive, and unpacks it if there is a `directory`. Returns the time of the backup.
pub(crate) fn unpack(archive: &mut dyn Read, directory: Option<&Path>) -> io::Result<UnixMillis> {
    let invalid = |cause: &str| io::Error::new(io::ErrorKind::InvalidData, cause);
    let mut checksums = BTreeMap::new();
    for entry in tar::Archive::new(archive).entries()? {
        // The library would quote the bytes that it cannot read.
        let entry = entry.map_err(|_| invalid("it is not a whole tar file"))?;
        let name = entry.path()?.into_owned();
        // An absolute path, `..` or a link could write outside the directory.
        if !name.components().all(|part| matches!(part, Component::Normal(_)))
            || !entry.header().entry_type().is_file()
        {
            return Err(invalid("it has an entry that no backup has"));
        }
        // The manifest is the last entry.
        if name == Path::new(MANIFEST) {
            let manifest: Manifest = serde_json::from_reader(entry.take(MAX_MANIFEST_BYTES))?;
            return match manifest {
                Manifest { format: FORMAT, at_ms, sha256 } if sha256 == checksums => Ok(at_ms),
                Manifest { format: FORMAT, .. } => Err(invalid("its files do not match their checksums")),
                Manifest { .. } => Err(invalid("a newer release has written it")),
            };
        }
        let mut output: Box<dyn Write> = match directory {
            Some(directory) => Box::new(create_private(&directory.join(&name), entry.header().mode()?)?),
            None => Box::new(io::sink()),
        };
        checksums.insert(name, copy_with_checksum(entry, &mut output)?);
    }
    Err(invalid("it ends before its list of checksums"))
}

/// Copies `input` to `output`, and returns its SHA-256 checksum in hex.
fn copy_with_checksum(input: impl Read, output: &mut dyn Write) -> io::Result<String> {
    const BUFFER_BYTES: usize = 1024 * 1024;
    let mut reader = BufReader::with_capacity(BUFFER_BYTES, input);
    let mut hash = Sha256::new();
    loop {
        let chunk = reader.fill_buf()?;
        if chunk.is_empty() {
            break;
        }
        hash.update(chunk);
        output.write_all(chunk)?;
        let length = chunk.len();
        reader.consume(length);
    }
    Ok(base16ct::lower::encode_string(&hash.finalize()))
}

#[cfg(test)]
mod tests {
    use super::{UnixMillis, fs, pack, unpack};

    #[test]
    fn only_a_whole_and_unchanged_archive_is_accepted() {
        let root = tempfile::tempdir().expect("a temporary directory");
        let [files, out] = ["files", "out"].map(|name| root.path().join(name));
        fs::create_dir_all(files.join("replica")).expect("it is writable");
        fs::write(files.join("replica/started"), "contents").expect("it is writable");
        let mut whole = Vec::new();
        pack(&files, UnixMillis::new(7), &mut whole).expect("it is readable");
        let unpacked = |bytes: &[u8]| {
            let [verified, unpacked] =
                [None, Some(&*out)].map(|directory| unpack(&mut &*bytes, directory).ok());
            assert_eq!(verified, unpacked);
            unpacked
        };
        assert_eq!(unpacked(&whole), Some(UnixMillis::new(7)));
        assert_eq!(fs::read(root.path().join("out/replica/started")).expect("it exists"), b"contents");
        for length in [0, 100, 515, 1_024, 1_560] {
            assert_eq!(unpacked(&whole[..length]), None, "{length} bytes");
        }
        for position in [3, 515] {
            let mut changed = whole.clone();
            changed[position] ^= 1;
            assert_eq!(unpacked(&changed), None, "byte {position}");
        }
    }
}
