//! The format of a backup: a tar file whose last entry lists the SHA-256 checksums of the others.
//!
//! Invariant: unpacking writes only regular files, and only below the given directory.

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, BufRead as _, BufReader, BufWriter, Read as _},
    path::{Component, Path, PathBuf},
};

use crate::directory::create_private;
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

/// Returns the files below a directory in order, with paths that are relative to it. `is_wanted` selects its entries.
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

/// Writes all files below `directory` to a new archive.
pub(crate) fn pack(directory: &Path, at_ms: UnixMillis, archive: &Path) -> io::Result<()> {
    let names = list_files(directory, &|_| true)?;
    let mut manifest = Manifest { format: FORMAT, at_ms, sha256: BTreeMap::new() };
    let mut tar = tar::Builder::new(BufWriter::new(create_private(archive, 0)?));
    for name in names {
        tar.append_path_with_name(directory.join(&name), &name)?;
        manifest.sha256.insert(name.clone(), checksum(&directory.join(name))?);
    }
    let path = directory.join(MANIFEST);
    serde_json::to_writer(create_private(&path, 0)?, &manifest)?;
    tar.append_path_with_name(path, MANIFEST)?;
    tar.into_inner()?.into_inner().map(drop).map_err(io::IntoInnerError::into_error)
}

/// Unpacks and verifies an archive. Returns the time of the backup.
pub(crate) fn unpack(archive: File, directory: &Path) -> io::Result<UnixMillis> {
    let invalid = |cause: &str| io::Error::new(io::ErrorKind::InvalidData, cause);
    let mut found = BTreeMap::new();
    for entry in tar::Archive::new(BufReader::new(archive)).entries()? {
        // The library would quote the bytes that it cannot read.
        let mut entry = entry.map_err(|_| invalid("it is not a whole tar file"))?;
        let name = entry.path()?.into_owned();
        if !name.components().all(|part| matches!(part, Component::Normal(_)))
            || !entry.header().entry_type().is_file()
        {
            return Err(invalid("it has an entry that no backup has"));
        }
        if name == Path::new(MANIFEST) {
            let manifest: Manifest = serde_json::from_reader(entry.take(MAX_MANIFEST_BYTES))?;
            return match manifest {
                Manifest { format: FORMAT, at_ms, sha256 } if sha256 == found => Ok(at_ms),
                Manifest { format: FORMAT, .. } => Err(invalid("its files do not match their checksums")),
                Manifest { .. } => Err(invalid("a newer release has written it")),
            };
        }
        let path = directory.join(&name);
        let mut file = create_private(&path, entry.header().mode()?)?;
        io::copy(&mut entry, &mut file)?;
        found.insert(name, checksum(&path)?);
    }
    Err(invalid("it ends before its list of checksums"))
}

fn checksum(path: &Path) -> io::Result<String> {
    let mut reader = BufReader::with_capacity(1 << 20, File::open(path)?);
    let mut hash = Sha256::new();
    while let length @ 1.. = reader.fill_buf()?.len() {
        hash.update(reader.buffer());
        reader.consume(length);
    }
    Ok(base16ct::lower::encode_string(&hash.finalize()))
}

#[cfg(test)]
mod tests {
    use super::{File, UnixMillis, fs, pack, unpack};

    #[test]
    fn only_a_whole_and_unchanged_archive_is_accepted() {
        let root = tempfile::tempdir().expect("a temporary directory");
        let [files, archive] = ["files", "backup.tar"].map(|name| root.path().join(name));
        fs::create_dir_all(files.join("replica")).expect("it is writable");
        fs::write(files.join("replica/started"), "contents").expect("it is writable");
        pack(&files, UnixMillis::new(7), &archive).expect("it is writable");
        let whole = fs::read(&archive).expect("it exists");
        let unpacked = |bytes: &[u8]| {
            fs::write(&archive, bytes).expect("it is writable");
            unpack(File::open(&archive).expect("it exists"), &root.path().join("out")).ok()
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
