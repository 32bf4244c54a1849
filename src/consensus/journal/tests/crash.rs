//! Tests of the journal on a disk that crashes, corrupts data and runs out of space.

use super::{JournalContents, config, open, test_entry};
use crate::journal::{
    JOURNAL_MARKER_FILE, Journal, JournalConfig, JournalDamage, JournalError, JournalIdentity,
    JournalOpenError, MAX_ENTRY_BYTES, SEGMENT_BYTES,
};
use quorate_disk::{
    DiskError, Salt,
    testing::{MemoryDisk, UnsyncedDataLoss},
};
use quorate_types::Digest;

const FIRST_SEGMENT_FILE: &str = "0000000000000001.journal";
const SECOND_SEGMENT_FILE: &str = "0000000000000002.journal";

/// Writes a journal with `entries` entries and syncs after every `batch` entries. The remainder stays
/// unsynced.
fn write_journal(entries: usize, batch: usize, config: JournalConfig) -> (MemoryDisk, JournalContents) {
    let disk = MemoryDisk::default();
    let (mut journal, found, _) =
        open(disk.clone(), config).expect("an empty directory opens as a new journal");
    assert!(found.is_empty());
    for index in 1..=entries {
        let (kind, payload) = test_entry(index);
        journal.append(kind, &payload).expect("the disk works");
        if index % batch == 0 {
            journal.sync().expect("the disk works");
        }
    }
    (disk, (1..=entries).map(test_entry).collect())
}

#[test]
fn entries_are_read_back_in_order_across_many_segments() {
    let (disk, entries) = write_journal(100, 3, config(1000));
    let segments = disk.segments().len();
    assert!(segments > 5, "{segments} segments");
    let (mut journal, found, recovery) = open(disk.clone(), config(1000)).expect("the journal is intact");
    assert_eq!(found, entries);
    assert_eq!((recovery.entries, recovery.segments, recovery.torn), (100, segments as u64, None));
    journal.append(9, b"more").expect("the disk works");
    journal.sync().expect("the disk works");
    drop(journal);
    let (_, found, _) = open(disk, config(1000)).expect("the journal is intact");
    assert_eq!(found.len(), 101);
}

#[test]
fn the_fast_hash_is_opt_in_and_both_checksum_modes_detect_corruption() {
    for sealing in [1, 2] {
        let disk = MemoryDisk::default();
        let (mut journal, ..) = open(disk.clone(), config(SEGMENT_BYTES)).expect("a new journal opens");
        if sealing == 2 {
            journal.use_checksums();
        }
        let (begins, large) = (disk.file_contents(FIRST_SEGMENT_FILE).len(), vec![7; 20_000]);
        let location = journal.append(1, &large).expect("the disk works");
        let whole = disk.file_contents(FIRST_SEGMENT_FILE);
        assert!(whole[begins..].starts_with(&[b'Q', b'r', b'J', sealing]));
        assert_eq!(open(disk.copy(), config(SEGMENT_BYTES)).expect("the journal is intact").1, [(1, large)]);
        for index in (begins..whole.len()).step_by(97) {
            let mut damaged = whole.clone();
            damaged[index] ^= 1;
            disk.overwrite_file(FIRST_SEGMENT_FILE, damaged);
            assert!(journal.read(location).is_err(), "byte {index}");
        }
    }
}

#[test]
fn an_entry_is_read_back_by_its_location() {
    let disk = MemoryDisk::default();
    let (mut journal, ..) =
        open(disk.clone(), config(1000)).expect("an empty directory opens as a new journal");
    let locations: Vec<_> = (1..=50)
        .map(|index| journal.append(test_entry(index).0, &test_entry(index).1).expect("the disk works"))
        .collect();
    for (index, location) in (1..=50).zip(&locations) {
        assert_eq!(journal.read(*location), Ok(test_entry(index)));
    }
    drop(journal);
    let mut found = Vec::new();
    let other_salt = JournalConfig { salt: Salt::new([8; 16]), ..config(1000) };
    let (mut journal, _) = Journal::open(disk.clone(), other_salt, |entry| found.push(entry.location))
        .expect("the journal is intact");
    assert_eq!(found, locations);
    let added = journal.append(1, &[1; 900]).expect("the disk works");
    assert_eq!(journal.read(locations[3]), Ok(test_entry(4)));
    assert_eq!(journal.read(added), Ok((1, vec![1; 900])));
    let mut bytes = disk.file_contents(FIRST_SEGMENT_FILE);
    bytes[400] ^= 1;
    disk.overwrite_file(FIRST_SEGMENT_FILE, bytes);
    let damaged = locations.iter().filter(|location| journal.read(**location).is_err()).count();
    assert_eq!(damaged, 1);
}

#[test]
fn synced_entries_survive_every_torn_write() {
    for (entries, segment_bytes) in [(11, SEGMENT_BYTES), (11, 700), (1, SEGMENT_BYTES), (3, 200)] {
        let (disk, all) = write_journal(entries, 4, config(segment_bytes));
        let last = disk.segments().pop().expect("there is a segment");
        let unsynced = disk.unsynced_byte_count(&last);
        let prefixes = (0..=unsynced).map(UnsyncedDataLoss::Prefix);
        let zeroed = (0..unsynced).flat_map(|from| {
            (from..unsynced).step_by(13).map(move |to| UnsyncedDataLoss::Zeroed { from, to: to + 1 })
        });
        for torn in prefixes.chain(zeroed) {
            let disk = disk.copy();
            disk.crash(torn);
            let (mut journal, found, _) =
                open(disk.clone(), config(segment_bytes)).expect("a torn tail is cut off");
            assert!(found.len() >= entries / 4 * 4, "{torn:?}: {} of {entries}", found.len());
            assert_eq!(found, all[..found.len()], "{torn:?}");
            journal.append(200, b"after").expect("the disk works");
            journal.sync().expect("the disk works");
            disk.crash(UnsyncedDataLoss::Prefix(0));
            let (_, again, recovery) = open(disk, config(segment_bytes)).expect("the journal is intact");
            assert_eq!(again.len(), found.len() + 1);
            assert_eq!(recovery.torn, None);
        }
    }
}

#[test]
fn opening_makes_unsynced_entries_durable() {
    let (disk, all) = write_journal(7, 100, config(SEGMENT_BYTES));
    let (journal, found, _) = open(disk.clone(), config(SEGMENT_BYTES)).expect("the journal is intact");
    assert_eq!(found, all);
    drop(journal);
    disk.crash(UnsyncedDataLoss::Prefix(0));
    let (_, found, _) = open(disk, config(SEGMENT_BYTES)).expect("the journal is intact");
    assert_eq!(found, all);
}

#[test]
fn a_crash_between_any_two_operations_loses_nothing_that_was_synced() {
    for fails_after in 0..60 {
        for torn in [0, 1, 60, 150, usize::MAX] {
            let disk = MemoryDisk::default();
            disk.fail_after(fails_after);
            let mut durable = 0;
            if let Ok((mut journal, ..)) = open(disk.clone(), config(500)) {
                for index in 1..20 {
                    let (kind, payload) = test_entry(index);
                    if journal.append(kind, &payload).and_then(|_| journal.sync()).is_err() {
                        break;
                    }
                    durable = index;
                }
            }
            disk.crash(UnsyncedDataLoss::Prefix(torn));
            let (_, found, _) = open(disk, config(500))
                .unwrap_or_else(|error| panic!("after {fails_after} operations, {torn} kept: {error}"));
            assert!(found.len() >= durable, "after {fails_after} operations");
            assert_eq!(found, (1..=found.len()).map(test_entry).collect::<JournalContents>());
        }
    }
}

#[test]
fn a_flipped_bit_is_refused_or_shortens_the_last_batch_only() {
    for segment_bytes in [700, SEGMENT_BYTES] {
        let (disk, all) = write_journal(12, 4, config(segment_bytes));
        let names = disk.segments();
        for name in &names {
            let bytes = disk.file_contents(name);
            for bit in 0..bytes.len() * 8 {
                let mut flipped = bytes.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                let disk = disk.copy();
                disk.overwrite_file(name, flipped);
                match open(disk, config(segment_bytes)) {
                    Ok((_, found, recovery)) => {
                        assert!(Some(name) == names.last() && recovery.torn.is_some(), "bit {bit} of {name}");
                        assert!(found.len() >= 8, "bit {bit} of {name}: {} left", found.len());
                        assert_eq!(found, all[..found.len()]);
                    }
                    Err(error) => assert!(matches!(error, JournalOpenError::Damaged { .. }), "{error}"),
                }
            }
        }
    }
}

#[test]
fn a_truncated_file_is_rejected_or_yields_a_prefix_of_the_entries() {
    let (disk, all) = write_journal(12, 4, config(700));
    let names = disk.segments();
    for name in &names {
        let bytes = disk.file_contents(name);
        for length in 0..bytes.len() {
            let disk = disk.copy();
            disk.overwrite_file(name, bytes[..length].to_vec());
            let opened = open(disk, config(700));
            if Some(name) == names.last() {
                let (_, found, _) = opened.expect("the end of the last segment may be torn");
                assert_eq!(found, all[..found.len()]);
            } else {
                assert!(matches!(opened, Err(JournalOpenError::Damaged { .. })), "{length} bytes of {name}");
            }
        }
    }
}

#[test]
fn a_record_removed_from_the_middle_is_detected() {
    let (disk, _) = write_journal(3, 1, config(SEGMENT_BYTES));
    let mut locations = Vec::new();
    Journal::open(disk.copy(), config(SEGMENT_BYTES), |entry| locations.push(entry.location))
        .expect("the journal is intact");
    let mut bytes = disk.file_contents(FIRST_SEGMENT_FILE);
    let at = |index: usize| usize::try_from(locations[index].offset).expect("the offset fits in a usize");
    bytes.drain(at(1)..at(2));
    disk.overwrite_file(FIRST_SEGMENT_FILE, bytes);
    let error = open(disk, config(SEGMENT_BYTES)).expect_err("record 3 proves that there was a record 2");
    let damage = JournalDamage::Record { sequence: 2 };
    let offset = locations[1].offset;
    assert_eq!(error, JournalOpenError::Damaged { file: FIRST_SEGMENT_FILE.to_owned(), offset, damage });
}

#[test]
fn a_corruption_error_includes_the_file_the_offset_and_the_remedy() {
    let (disk, _) = write_journal(3, 1, config(SEGMENT_BYTES));
    let mut bytes = disk.file_contents(FIRST_SEGMENT_FILE);
    bytes[150] ^= 0x80;
    disk.overwrite_file(FIRST_SEGMENT_FILE, bytes);
    let error = open(disk, config(SEGMENT_BYTES)).expect_err("record 1 is damaged, 2 and 3 follow");
    assert_eq!(
        error,
        JournalOpenError::Damaged {
            file: FIRST_SEGMENT_FILE.to_owned(),
            offset: 148,
            damage: JournalDamage::Record { sequence: 1 }
        }
    );
    let text = error.to_string();
    for part in [FIRST_SEGMENT_FILE, "byte 148", "must not sign", "new key"] {
        assert!(text.contains(part), "{text}");
    }
}

#[test]
fn a_missing_segment_is_refused() {
    let (disk, _) = write_journal(30, 1, config(500));
    let gone = disk.copy();
    gone.delete(SECOND_SEGMENT_FILE);
    let damage = JournalDamage::MissingSegment { segment: 2 };
    let error = open(gone, config(500)).expect_err("a segment is missing");
    assert_eq!(error, JournalOpenError::Damaged { file: SECOND_SEGMENT_FILE.to_owned(), offset: 0, damage });
    let swapped = disk.copy();
    swapped.overwrite_file(SECOND_SEGMENT_FILE, disk.file_contents(FIRST_SEGMENT_FILE));
    let error = open(swapped, config(500)).expect_err("segment 2 was replaced with a copy of segment 1");
    let damage = JournalDamage::Discontinuous;
    assert_eq!(error, JournalOpenError::Damaged { file: SECOND_SEGMENT_FILE.to_owned(), offset: 0, damage });
}

/// Appends entries, and removes old segments before every eighth entry. Returns the number of durable entries
/// and the lowest entry that must still exist.
fn append_and_remove_segments(disk: &MemoryDisk) -> (usize, usize) {
    let (mut durable, mut kept) = (0, 1);
    let Ok((mut journal, ..)) = open(disk.clone(), config(400)) else { return (durable, kept) };
    let mut began = Vec::new();
    for index in 1..60 {
        let (kind, payload) = test_entry(index);
        if index % 8 == 0 {
            let Ok(segment) = journal.rotate() else { break };
            began.push((segment, index));
            if let [.., (segment, from), _] = began.as_slice() {
                kept = *from;
                match journal.remove_before(*segment) {
                    Ok(()) | Err(JournalError::NotRemoved(_)) => {}
                    Err(_) => break,
                }
            }
        }
        if journal.append(kind, &payload).and_then(|_| journal.sync()).is_err() {
            break;
        }
        durable = index;
    }
    (durable, kept)
}

#[test]
fn a_crash_at_any_point_of_rotation_and_removal_leaves_a_journal_without_a_gap() {
    for fails_after in 0..500 {
        for torn in [0, 60, usize::MAX] {
            let disk = MemoryDisk::default();
            disk.fail_after(fails_after);
            let (durable, kept) = append_and_remove_segments(&disk);
            disk.crash(UnsyncedDataLoss::Prefix(torn));
            let (journal, found, recovery) = open(disk.clone(), config(400))
                .unwrap_or_else(|error| panic!("after {fails_after} operations, {torn} kept: {error}"));
            let all: Vec<_> = (1..60).map(test_entry).collect();
            let from = (0..kept).rev().find(|from| all[*from..].starts_with(&found));
            let from = from.unwrap_or_else(|| {
                panic!("after {fails_after} operations: the recovered entries are not a slice of the log")
            });
            assert!(from + found.len() >= durable, "after {fails_after} operations");
            assert!(from < kept, "after {fails_after} operations");
            assert_eq!(
                recovery.segments.max(1),
                journal.segment_count() as u64,
                "a new journal has one segment after opening"
            );
            drop(journal);
            disk.crash(UnsyncedDataLoss::Prefix(0));
            let (_, again, _) = open(disk, config(400)).expect("the journal is intact");
            assert_eq!(again, found, "after {fails_after} operations");
        }
    }
}

#[test]
fn removing_old_segments_keeps_the_current_segment_and_the_remaining_entries() {
    let (disk, entries) = write_journal(30, 1, config(500));
    let (mut journal, ..) = open(disk.clone(), config(500)).expect("the journal is intact");
    let kept = journal.append(9, b"kept").expect("the disk works");
    let segments = journal.segment_count();
    journal.remove_before(4).expect("the disk works");
    assert_eq!(journal.segment_count(), segments - 3);
    journal.remove_before(u64::MAX).expect("the disk works");
    assert_eq!(journal.segment_count(), 1);
    assert_eq!(journal.read(kept), Ok((9, b"kept".to_vec())));
    journal.sync().expect("the disk works");
    let (_, found, recovery) = open(disk.clone(), config(500)).expect("the journal is intact");
    assert_eq!(recovery.first_segment, segments as u64);
    assert_eq!(found.last(), Some(&(9, b"kept".to_vec())));
    assert_eq!(found[..found.len() - 1], entries[entries.len() + 1 - found.len()..]);
}

#[test]
fn a_failed_removal_is_retried_and_the_journal_remains_usable() {
    // The file cannot be removed, or its removal cannot be made durable.
    for fails_after in [0, 1] {
        let (disk, _) = write_journal(30, 1, config(500));
        let (mut journal, ..) = open(disk.clone(), config(500)).expect("the journal is intact");
        let segments = journal.segment_count();
        disk.fail_after(fails_after);
        let failed = journal.remove_before(4);
        assert!(matches!(failed, Err(JournalError::NotRemoved(_))), "{failed:?}");
        assert_eq!(journal.segment_count(), segments, "no segment counts as removed");
        journal.append(9, b"after").expect("the disk works");
        journal.sync().expect("the disk works");
        let interrupted = disk.copy();
        interrupted.crash(UnsyncedDataLoss::Prefix(0));
        let (_, found, _) = open(interrupted, config(500)).expect("there is no gap");
        assert_eq!(found.last(), Some(&(9, b"after".to_vec())));
        journal.remove_before(4).expect("the disk works again");
        assert_eq!(journal.segment_count(), segments - 3);
        drop(journal);
        disk.crash(UnsyncedDataLoss::Prefix(0));
        let (_, _, recovery) = open(disk, config(500)).expect("the journal is intact");
        assert_eq!(recovery.first_segment, 4);
    }
}

#[test]
fn a_used_directory_without_records_is_not_treated_as_a_new_journal() {
    let (disk, entries) = write_journal(3, 3, config(SEGMENT_BYTES));
    let whole = disk.file_contents(FIRST_SEGMENT_FILE);
    let mut flipped = whole.clone();
    flipped[150] ^= 1;
    for (what, bytes) in [
        ("nothing", None),
        ("an empty file", Some(Vec::new())),
        ("a header", Some(whole[..148].to_vec())),
        ("a damaged first record", Some(flipped)),
    ] {
        let disk = disk.copy();
        match bytes {
            Some(bytes) => disk.overwrite_file(FIRST_SEGMENT_FILE, bytes),
            None => disk.delete(FIRST_SEGMENT_FILE),
        }
        let before = disk.segments().iter().map(|name| disk.file_contents(name)).collect::<Vec<_>>();
        let refused = open(disk.clone(), config(SEGMENT_BYTES)).expect_err(what);
        assert_eq!(refused, JournalOpenError::Lost, "{what}");
        assert!(refused.to_string().contains("new key"), "{refused}");
        let after = disk.segments().iter().map(|name| disk.file_contents(name)).collect::<Vec<_>>();
        assert_eq!(before, after, "{what}: the directory must not be modified");
    }
    // A journal from an older release has no marker file. Opening creates it.
    disk.delete(JOURNAL_MARKER_FILE);
    let (_, found, _) = open(disk.clone(), config(SEGMENT_BYTES)).expect("the journal is intact");
    assert_eq!(found, entries);
    disk.crash(UnsyncedDataLoss::Prefix(0));
    assert!(disk.file_names().contains(&JOURNAL_MARKER_FILE.to_owned()));
}

#[test]
fn a_journal_with_only_an_empty_later_segment_is_rejected_and_pruning_never_creates_one() {
    let (disk, _) = write_journal(30, 1, config(500));
    let (mut journal, ..) = open(disk.clone(), config(500)).expect("the journal is intact");
    let newest = journal.rotate().expect("the disk works");
    journal.remove_before(newest).expect("the disk works");
    assert_eq!(journal.segment_count(), 2, "the last segment with records is kept");
    drop(journal);
    let (_, found, _) = open(disk.copy(), config(500)).expect("the journal is intact");
    assert!(!found.is_empty());
    disk.delete(&disk.segments()[0]);
    disk.delete(JOURNAL_MARKER_FILE);
    assert_eq!(open(disk, config(500)).expect_err("the older segments are missing"), JournalOpenError::Lost);
}

#[test]
fn a_pruned_journal_is_rejected_if_it_has_a_gap_or_lacks_its_first_header() {
    let (disk, _) = write_journal(30, 1, config(500));
    let (mut journal, ..) = open(disk.clone(), config(500)).expect("the journal is intact");
    journal.remove_before(3).expect("the disk works");
    let third = "0000000000000003.journal";
    let hole = disk.copy();
    hole.delete("0000000000000004.journal");
    let error = open(hole, config(500)).expect_err("a segment is missing");
    assert!(matches!(
        error,
        JournalOpenError::Damaged { damage: JournalDamage::MissingSegment { segment: 4 }, .. }
    ));
    for bytes in [disk.file_contents(third)[..100].to_vec(), Vec::new()] {
        let cut = disk.copy();
        cut.overwrite_file(third, bytes.clone());
        assert!(matches!(open(cut, config(500)), Err(JournalOpenError::Damaged { .. })));
        let alone = MemoryDisk::default();
        alone.overwrite_file(third, bytes);
        assert!(
            matches!(open(alone, config(500)), Err(JournalOpenError::Damaged { .. })),
            "the older segments are missing"
        );
    }
}

#[test]
fn another_replicas_journal_is_refused() {
    let (disk, _) = write_journal(2, 1, config(SEGMENT_BYTES));
    let own = config(SEGMENT_BYTES);
    for identity in [
        JournalIdentity { key: Digest::of(b"other"), ..own.identity },
        JournalIdentity { cluster: Digest::of(b"other"), ..own.identity },
    ] {
        let error = open(disk.copy(), JournalConfig { identity, ..own })
            .expect_err("the journal belongs to another replica or cluster");
        assert!(matches!(error, JournalOpenError::Foreign { .. }), "{error}");
    }
}

#[test]
fn an_unknown_format_version_is_rejected_and_reported() {
    let (disk, _) = write_journal(2, 1, config(SEGMENT_BYTES));
    let mut bytes = disk.file_contents(FIRST_SEGMENT_FILE);
    bytes[16] = 2;
    let check = Digest::of(&bytes[..132]);
    bytes[132..148].copy_from_slice(&check.as_bytes()[..16]);
    disk.overwrite_file(FIRST_SEGMENT_FILE, bytes);
    let error = open(disk, config(SEGMENT_BYTES)).expect_err("version 2 is unknown");
    assert_eq!(error, JournalOpenError::Version { file: FIRST_SEGMENT_FILE.to_owned(), version: 2 });
}

#[test]
fn after_a_failed_write_or_sync_every_journal_operation_fails() {
    for fails_after in [0, 1] {
        let disk = MemoryDisk::default();
        let (mut journal, ..) = open(disk.clone(), config(SEGMENT_BYTES)).expect("a new journal");
        let location = journal.append(1, b"first").expect("the disk works");
        disk.fail_after(fails_after);
        let failed = journal.append(2, b"second").and_then(|_| journal.sync());
        let full = JournalError::Failed(DiskError::Full { name: FIRST_SEGMENT_FILE.to_owned() });
        assert_eq!(failed, Err(full.clone()), "the operation that fails");
        assert_eq!(journal.sync(), Err(full.clone()), "a sync fails even though the disk works again");
        assert_eq!(journal.append(3, b"third").err(), Some(full.clone()));
        assert_eq!(journal.read(location).err(), Some(full));
        assert!(journal.is_dirty());
    }
}

#[test]
fn an_oversized_entry_is_rejected_and_the_journal_remains_usable() {
    let (mut journal, ..) = open(MemoryDisk::default(), config(SEGMENT_BYTES)).expect("a new journal");
    let bytes = MAX_ENTRY_BYTES + 1;
    let refused = journal.append(1, &vec![0; bytes]);
    assert_eq!(refused, Err(JournalError::TooLarge { bytes }));
    journal.append(1, &vec![0; bytes - 1]).expect("the limit itself is allowed");
    journal.sync().expect("the disk works");
}

#[test]
fn forged_records_inside_a_payload_are_ignored() {
    // A peer has everything except the salt. It makes us store a later record from a similar journal, whose
    // header claims that everything was durable. Then our write is torn.
    let forger = JournalConfig { salt: Salt::new([0; 16]), ..config(SEGMENT_BYTES) };
    let (forged, _) = write_journal(9, 1, forger);
    let forged = forged.file_contents(FIRST_SEGMENT_FILE);
    let disk = MemoryDisk::default();
    let (mut journal, ..) = open(disk.clone(), config(SEGMENT_BYTES)).expect("a new journal");
    journal.append(1, b"before").expect("the disk works");
    journal.sync().expect("the disk works");
    journal.append(2, &forged).expect("the disk works");
    drop(journal);
    disk.crash(UnsyncedDataLoss::Zeroed { from: 0, to: 20 });
    let (_, found, recovery) = open(disk, config(SEGMENT_BYTES)).expect("the tail is torn, not damaged");
    assert_eq!(found.len(), 1);
    assert!(recovery.torn.is_some());
}

#[test]
fn unrelated_files_are_left_alone() {
    let disk = MemoryDisk::default();
    for name in ["lock", "notes.txt", "1.journal", "x.journal"] {
        disk.overwrite_file(name, b"anything".to_vec());
    }
    let (_, found, _) = open(disk.clone(), config(SEGMENT_BYTES)).expect("no segment is there");
    assert!(found.is_empty());
    assert_eq!(disk.file_names().len(), 5);
}
