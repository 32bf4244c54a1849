//! Tests of the journal on real files.

use std::fs;

use super::{config, open, test_entry};
use crate::journal::{JournalOpenError, SEGMENT_BYTES};
use quorate_disk::{Disk as _, FileDisk, FileDiskError};

#[test]
fn a_file_journal_survives_a_killed_process() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = directory.path().join("a").join("journal");
    let disk = FileDisk::open(&path).expect("the directory is created");
    let (mut journal, ..) = open(disk, config(1000)).expect("a new journal");
    for index in 1..=20 {
        journal.append(test_entry(index).0, &test_entry(index).1).expect("the disk works");
        if index == 15 {
            journal.sync().expect("the disk works");
        }
    }
    drop(journal);
    let last = fs::read_dir(&path)
        .expect("the directory exists")
        .map(|item| item.expect("the directory is readable").path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "journal"))
        .max()
        .expect("there are segments");
    let torn = fs::metadata(&last).expect("the segment exists").len() - 3;
    fs::OpenOptions::new()
        .write(true)
        .open(&last)
        .and_then(|file| file.set_len(torn))
        .expect("the segment is truncated");
    let disk = FileDisk::open(&path).expect("the lock is free again");
    let (mut journal, found, recovery) = open(disk, config(1000)).expect("a torn tail is cut off");
    assert_eq!(found, (1..=19).map(test_entry).collect::<Vec<_>>());
    assert!(recovery.torn.is_some());
    let location = journal.append(7, b"more").expect("the disk works");
    journal.sync().expect("the disk works");
    assert_eq!(journal.read(location), Ok((7, b"more".to_vec())));
    drop(journal);
    let (_, found, recovery) =
        open(FileDisk::open(&path).expect("the lock is free"), config(1000)).expect("the journal is intact");
    assert_eq!((found.len(), recovery.torn), (20, None));
}

#[test]
fn mixed_size_entries_are_read_back_immediately_and_after_a_restart() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let opened = || open(FileDisk::open(directory.path()).expect("the lock is free"), config(1 << 20));
    let (mut journal, ..) = opened().expect("a new journal");
    let lengths = [400_000, 70, 300_001, 262_144, 3, 200_000, 150_000];
    let entries: Vec<_> =
        (1..).zip(lengths).map(|(kind, length)| (kind, (kind..251).cycle().take(length).collect())).collect();
    for (kind, bytes) in &entries {
        let location = journal.append(*kind, Vec::as_slice(bytes)).expect("the disk works");
        assert!(journal.read(location) == Ok((*kind, bytes.clone())), "entry {kind}");
    }
    drop(journal);
    let (_, found, recovery) = opened().expect("the journal is intact");
    assert!(found == entries && recovery.torn.is_none());
}

#[test]
fn a_directory_cannot_be_opened_twice() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let first = FileDisk::open(directory.path()).expect("the directory is not locked");
    let error = FileDisk::open(directory.path()).expect_err("the directory is already open");
    assert!(matches!(&error, FileDiskError::InUse { path } if path == directory.path()), "{error}");
    assert!(error.to_string().contains("in use by another process"), "{error}");
    drop(first);
    FileDisk::open(directory.path()).expect("the lock was released");
}

#[test]
fn the_error_for_an_unusable_directory_includes_its_path() {
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    let path = file.path().join("journal");
    let error = FileDisk::open(&path).expect_err("a file is not a directory");
    assert!(error.to_string().contains(&path.display().to_string()), "{error}");
}

#[test]
fn invalid_disk_operations_return_errors() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut disk = FileDisk::open(directory.path()).expect("the directory is not locked");
    assert!(disk.append("absent", b"x").is_err());
    disk.create("present").expect("the name is free");
    assert!(disk.create("present").is_err());
    disk.append("present", b"12345").expect("the disk works");
    assert_eq!(disk.len("present"), Ok(5));
    assert_eq!(disk.read("present", 1, 3), Ok(b"234".to_vec()));
    assert!(disk.read("present", 3, 3).is_err());
    assert!(disk.truncate("present", 6).is_err());
    disk.truncate("present", 2).expect("the file is longer");
    disk.append("present", b"x").expect("the disk works");
    assert_eq!(disk.read("present", 0, 3), Ok(b"12x".to_vec()));
    disk.remove("present").expect("the file is there");
    assert!(disk.remove("present").is_err());
}

#[test]
fn an_oversized_segment_file_is_rejected_without_being_read() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let file =
        fs::File::create(directory.path().join("0000000000000001.journal")).expect("the file is created");
    file.set_len(SEGMENT_BYTES + 1).expect("a sparse file");
    let disk = FileDisk::open(directory.path()).expect("the directory is not locked");
    let error = open(disk, config(SEGMENT_BYTES)).expect_err("the file exceeds the maximum segment size");
    assert!(matches!(error, JournalOpenError::Damaged { .. }), "{error}");
}
