//! Tests of encrypted files, alone and below the WAL and the block store.

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::path::PathBuf;
use std::sync::Arc;

use natsfleet_streams::store::{BlockStorage, StorageError, Store, StoreOptions};
use natsfleet_streams::wal::{Record, RecoveryEvent, Wal};

use super::file_key::{FRAME_OVERHEAD, HEADER_BYTES};
use super::*;
use crate::storage::block_files::BlockFiles;
use crate::storage::wal_files::{list_segments, segment_path, WalDir};

const AEADS: [&str; 2] = ["chacha20-poly1305", "aes-256-gcm"];
const CIPHERS: [&str; 4] = ["chachapoly", "aes", AEADS[0], AEADS[1]];
const BLOCK: FileName = FileName::Block(0);
const ID: FileId = FileId::Stream { group: 7, name: BLOCK };
const PAGE: usize = PAGE_BYTES as usize;

/// A directory that is removed on drop.
struct TempDir(PathBuf);

impl TempDir {
    fn new(name: &str) -> Self {
        let path = std::env::temp_dir().join(format!("encryption-{name}-{}", std::process::id()));
        fs::create_dir_all(path.join("7")).unwrap();
        Self(path)
    }

    fn block(&self) -> PathBuf {
        self.0.join("7/0.blk")
    }

    fn open(&self, id: FileId, keys: &Keys) -> io::Result<EncryptedFile> {
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(self.block())?;
        EncryptedFile::new(file, id, keys)
    }

    fn files(&self, keys: &Keys) -> BlockFiles {
        BlockFiles::open(self.0.join("7"), keys.clone(), &Arc::default()).unwrap()
    }

    /// Writes the block in parts of `part_bytes` and returns the file.
    fn write(&self, keys: &Keys, content: &[u8], part_bytes: usize) -> Vec<u8> {
        let mut files = self.files(keys);
        for (number, part) in content.chunks(part_bytes).enumerate() {
            files.write(BLOCK, (number * part_bytes) as u64, part).unwrap();
        }
        fs::read(self.block()).unwrap()
    }

    fn read(&self, keys: &Keys, range: Range<usize>) -> Result<Vec<u8>, StorageError> {
        let mut into = vec![0; range.len()];
        BlockFiles::read_only(self.0.join("7"), keys.clone()).read(BLOCK, range.start as u64, &mut into).map(|()| into)
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        let _removed = fs::remove_dir_all(&self.0);
    }
}

/// Returns one key per cipher. A cipher always gets the same key.
fn keys(ciphers: &[&str]) -> Keys {
    let key =
        |cipher: &&str| DataKey { id: cipher.len() as u64, cipher: (*cipher).into(), secret: [cipher.len() as u8; 32] };
    Keys::from_parts(ciphers.iter().map(key).collect()).unwrap()
}

fn text(bytes: usize) -> Vec<u8> {
    (0..).flat_map(|number: u32| format!("secret {number} ").into_bytes()).take(bytes).collect()
}

fn contains(bytes: &[u8], text: &[u8]) -> bool {
    bytes.windows(text.len()).any(|window| window == text)
}

/// Returns the nonce of each frame of a stream's file.
fn nonces(file: &[u8]) -> Vec<&[u8]> {
    let (mut at, mut found) = (HEADER_BYTES, Vec::new());
    while at < file.len() {
        found.push(&file[at + 8..at + 20]);
        at += FRAME_OVERHEAD + usize::from(u16::from_le_bytes([file[at + 2], file[at + 3]]));
        if PAGE - at % PAGE <= FRAME_OVERHEAD {
            at = at.next_multiple_of(PAGE);
        }
    }
    found
}

#[test]
fn any_range_is_readable_whatever_the_size_of_the_writes() {
    let content = text(400_000);
    for cipher in CIPHERS {
        for (part_bytes, length) in [(1, 700), (53, 40_000), (3963, 40_000), (4060, 40_000), (399_999, 400_000)] {
            let (temp, keys) = (TempDir::new("ranges"), keys(&[cipher]));
            assert!(!contains(&temp.write(&keys, &content[..length], part_bytes), b"secret "));
            for range in (0..length - 9).step_by(length / 31).flat_map(|at| [at..at + 9, at..length.min(at + 9000)]) {
                assert!(temp.read(&keys, range.clone()).unwrap() == content[range], "{cipher} {part_bytes}");
            }
            assert_eq!(temp.files(&keys).list().unwrap(), [(BLOCK, length as u64)]);
            assert_eq!(keys.failure_count(), 0);
            assert!(temp.read(&keys, length - 1..length + 1).is_err());
        }
    }
}

#[test]
fn every_changed_byte_is_detected() {
    for cipher in AEADS {
        let (temp, content) = (TempDir::new("bytes"), text(4500));
        let file = temp.write(&keys(&[cipher]), &content, 1500);
        for at in 0..file.len() {
            let (mut changed, keys) = (file.clone(), keys(&[cipher]));
            changed[at] ^= 1 << (at % 8);
            fs::write(temp.block(), changed).unwrap();
            // The other copy of the header keeps the content readable.
            let expected = (at < HEADER_BYTES).then_some(&content);
            assert_eq!(temp.read(&keys, 0..content.len()).ok().as_ref(), expected, "{cipher} {at}");
            assert_eq!(keys.failure_count(), 1, "{cipher} {at}");
        }
    }
}

#[test]
fn damage_affects_only_its_frame() {
    let (temp, keys, content) = (TempDir::new("frame"), keys(&AEADS[..1]), text(30_000));
    let file = temp.write(&keys, &content, 500);
    for at in (PAGE..PAGE + 24).chain(2 * PAGE + 400..2 * PAGE + 1000).step_by(3) {
        let mut changed = file.clone();
        changed[at] ^= 0x10;
        fs::write(temp.block(), changed).unwrap();
        let mut salvaged = vec![0; content.len()];
        temp.files(&keys).salvage(BLOCK, 0, &mut salvaged).unwrap();
        let differing = salvaged.chunks(500).zip(content.chunks(500)).filter(|(one, other)| one != other).count();
        assert_eq!(differing, 1, "{at}");
        assert_eq!(temp.read(&keys, 12_000..12_500).unwrap(), content[12_000..12_500]);
    }
}

#[test]
fn frames_are_valid_in_one_place_only() {
    let (temp, keys, content) = (TempDir::new("moved"), keys(&AEADS[1..]), text(20_000));
    let (earlier, file) = (temp.write(&keys, &content, 20_000), temp.write(&keys, &content, 20_000));
    let swapped = [&file[..PAGE], &file[2 * PAGE..3 * PAGE], &file[PAGE..2 * PAGE], &file[3 * PAGE..]].concat();
    let spliced = [&file[..PAGE], &earlier[PAGE..2 * PAGE], &file[2 * PAGE..]].concat();
    let shortened = [&file[..PAGE], &file[2 * PAGE..]].concat();
    for changed in [swapped, spliced, shortened, file[..3 * PAGE].to_vec()] {
        fs::write(temp.block(), changed).unwrap();
        assert!(matches!(temp.read(&keys, 0..content.len()), Err(StorageError::Failed(_))));
    }
    fs::write(temp.block(), file).unwrap();
    let others = [FileId::Stream { group: 8, name: BLOCK }, FileId::Stream { group: 7, name: FileName::Block(1) }];
    for id in others.into_iter().chain([FileId::Segment(0)]) {
        assert!(temp.open(id, &keys).unwrap().read_exact(0, &mut [0; 9]).is_err());
    }
    temp.open(ID, &keys).unwrap().read_exact(0, &mut [0; 9]).unwrap();
}

#[test]
fn nonces_differ_after_a_restore_a_retry_and_an_erasure() {
    let (temp, keys, content) = (TempDir::new("nonces"), keys(&AEADS[..1]), text(20_000));
    let snapshot = temp.write(&keys, &content[..100], 100);
    let mut images = Vec::new();
    // The same write after a restore of the snapshot, after a torn attempt, and after a complete attempt.
    for kept in [0, 0, 5000, usize::MAX] {
        let last: &Vec<u8> = images.last().unwrap_or(&snapshot);
        fs::write(temp.block(), &last[..kept.clamp(snapshot.len(), last.len())]).unwrap();
        temp.files(&keys).write(BLOCK, 100, &content[100..]).unwrap();
        assert_eq!(temp.read(&keys, 0..content.len()).unwrap(), content);
        images.push(fs::read(temp.block()).unwrap());
    }
    let mut files = temp.files(&keys);
    files.erase(BLOCK, 101, 19_000).and_then(|()| files.sync(BLOCK)).unwrap();
    images.push(fs::read(temp.block()).unwrap());
    assert!(images.iter().all(|image| image.starts_with(&snapshot)), "a write changed earlier frames");
    let later: Vec<&[u8]> = images.iter().flat_map(|image| nonces(image).split_off(1)).collect();
    assert_eq!((later.len(), later.iter().collect::<BTreeSet<_>>().len()), (25, 25));
}

#[test]
fn erased_range_is_gone_and_its_neighbours_stay() {
    for cipher in CIPHERS {
        let (temp, keys, content) = (TempDir::new("erase"), keys(&[cipher]), text(20_000));
        temp.write(&keys, &content, 7000);
        let (mut files, mut before_sync) = (temp.files(&keys), vec![0; 9000]);
        files.erase(BLOCK, 3000, 9000).unwrap();
        files.read(BLOCK, 3000, &mut before_sync).unwrap();
        files.sync(BLOCK).unwrap();
        let read = temp.read(&keys, 0..content.len()).unwrap();
        assert!(read[..3000] == content[..3000] && read[12_000..] == content[12_000..]);
        assert!(!contains(&read[3000..12_000], b"secret") && !contains(&before_sync, b"secret"), "{cipher}");
    }
}

#[test]
fn block_removed_before_its_erasure_cannot_be_decrypted() {
    let (temp, keys) = (TempDir::new("destroy"), keys(&AEADS[1..]));
    temp.write(&keys, &text(100), 100);
    let sectors = temp.0.join("sectors");
    fs::hard_link(temp.block(), &sectors).unwrap();
    let mut files = temp.files(&keys);
    files.erase(BLOCK, 10, 20).and_then(|()| files.remove(BLOCK)).unwrap();
    assert_eq!(fs::read(sectors).unwrap()[..HEADER_BYTES], [0; HEADER_BYTES]);
}

#[test]
fn earlier_files_are_readable_until_their_key_is_retired() {
    for earlier in [&[][..], &CIPHERS[..1], &CIPHERS[1..2], &AEADS[..1]] {
        let (temp, content) = (TempDir::new("rewrite"), text(20_000));
        let old = temp.write(&keys(earlier), &content[..10_000], 3000);
        let (all, last) = (keys(&CIPHERS), keys(&AEADS[1..]));
        assert_eq!(temp.read(&all, 0..10_000).unwrap(), content[..10_000]);
        assert!(temp.read(&last, 0..10_000).is_err());

        fs::write(temp.0.join("7/state.0.new"), b"secret").unwrap();
        let mut files = temp.files(&all);
        files.write(BLOCK, 10_000, &content[10_000..15_000]).unwrap();
        assert_eq!(files.files_to_rewrite().unwrap(), [BLOCK]);
        files.rewrite(BLOCK).unwrap();
        files.write(BLOCK, 15_000, &content[15_000..]).unwrap();
        assert!(files.files_to_rewrite().unwrap().is_empty());
        assert_eq!(fs::read_dir(temp.0.join("7")).unwrap().count(), 1);
        assert_eq!(temp.read(&last, 0..content.len()).unwrap(), content);
        assert_ne!(fs::read(temp.block()).unwrap()[..64], old[..64]);
    }
}

#[test]
fn unknown_version_is_rejected() {
    let (temp, keys) = (TempDir::new("version"), keys(&AEADS[..1]));
    let mut file = temp.write(&keys, &text(100), 100);
    (file[7], file[HEADER_BYTES / 2 + 7]) = (b'2', b'2');
    fs::write(temp.block(), file).unwrap();
    let error = temp.files(&keys).list().unwrap_err();
    assert!(matches!(&error, StorageError::Unavailable(text) if text.contains("has format version 02")), "{error}");
}

#[test]
fn store_loses_only_the_messages_of_a_damaged_frame() {
    let (temp, keys) = (TempDir::new("store"), keys(&AEADS[..1]));
    let open = || Store::open(temp.files(&keys), StoreOptions::default()).unwrap().0;
    let mut store = open();
    (0..100).for_each(|time_ns| _ = store.append(time_ns, b"a", b"", &[7; 1000]));
    store.checkpoint(b"").unwrap();
    let mut file = fs::read(temp.block()).unwrap();
    file[10 * PAGE + 100] ^= 1;
    fs::write(temp.block(), file).unwrap();
    let mut store = open();
    let unreadable: Vec<u64> = (1..=100).filter(|&seq| store.message(seq).is_err()).collect();
    assert_eq!((&unreadable[..], store.corrupt()), (&[40, 41, 42, 43, 44][..], &(40..=44).collect()));
    let mut export = store.export(b"").unwrap();
    while store.next_chunk(&mut export, 10_000).unwrap().is_some() {}
}

/// What a recovery of the WAL found.
#[derive(Debug, Default, PartialEq, Eq)]
struct Recovered {
    indexes: Vec<u64>,
    is_corrupt: bool,
}

fn open_wal(temp: &TempDir, keys: &Keys) -> (Wal<WalDir>, Recovered) {
    let (files, mut found) = (WalDir::open(&temp.0.join("log"), keys.clone()).unwrap(), Recovered::default());
    let wal = Wal::open(files, 32 << 10, 5, |event| match event {
        RecoveryEvent::Record(record, _) => found.indexes.push(record.index),
        RecoveryEvent::Corrupt { .. } | RecoveryEvent::Quarantined { .. } => found.is_corrupt = true,
        RecoveryEvent::TornWrite { .. } | RecoveryEvent::StartsAfter { .. } => {}
    });
    (wal.unwrap(), found)
}

/// Appends and syncs one record, and returns the path of its segment.
fn append(temp: &TempDir, wal: &mut Wal<WalDir>, index: u64, bytes: usize) -> PathBuf {
    let body = text(bytes);
    wal.append(&Record { group: 1, serial: 0, kind: 1, index, term: 1, body: &body });
    let position = wal.sync(0, true, |_| {}).unwrap();
    assert_eq!(wal.read(position, bytes as u32), Some(body));
    segment_path(&temp.0.join("log"), position.segment)
}

#[test]
fn torn_wal_write_loses_nothing_earlier_and_is_not_corruption() {
    let (temp, keys) = (TempDir::new("torn"), keys(&AEADS[..1]));
    let (mut wal, _) = open_wal(&temp, &keys);
    let path = append(&temp, &mut wal, 1, 700);
    let before = fs::read(&path).unwrap();
    append(&temp, &mut wal, 2, 5000);
    let after = fs::read(&path).unwrap();
    let first = before.iter().zip(&after).position(|(old, new)| old != new).unwrap();
    // The write reached the disk up to a point, or only from that point on.
    for at in (first + 20..first + 5000).step_by(97) {
        for (start, rest) in [(&after, &before), (&before, &after)] {
            fs::write(&path, [&start[..at], &rest[at..]].concat()).unwrap();
            assert_eq!(open_wal(&temp, &keys).1, Recovered { indexes: vec![1], is_corrupt: false }, "{at}");
        }
    }
    assert_eq!(keys.failure_count(), 0);
}

#[test]
fn changed_wal_is_corrupt() {
    let (temp, keys) = (TempDir::new("wal"), keys(&AEADS[1..]));
    let (mut wal, _) = open_wal(&temp, &keys);
    append(&temp, &mut wal, 1, 100);
    wal.rotate(0);
    let path = (2..=4).map(|index| append(&temp, &mut wal, index, 100)).last().unwrap();
    let file = fs::read(&path).unwrap();
    let second_record = PREAMBLE_BYTES + 152 + FRAME_OVERHEAD;
    // No sync marker covers these records: the later record is the only evidence that the second was durable.
    for at in second_record..second_record + 152 + FRAME_OVERHEAD {
        let mut changed = file.clone();
        changed[at] ^= 4;
        fs::write(&path, changed).unwrap();
        assert_eq!(open_wal(&temp, &keys).1, Recovered { indexes: vec![1, 2, 4], is_corrupt: true }, "{at}");
    }
    fs::write(&path, [&[0; 512], &file[512..]].concat()).unwrap();
    assert_eq!(open_wal(&temp, &keys).1, Recovered { indexes: vec![1], is_corrupt: true });
}

#[test]
fn small_wal_writes_stay_within_recycled_segments() {
    let (temp, keys) = (TempDir::new("recycled"), keys(&AEADS[1..]));
    let (mut wal, _) = open_wal(&temp, &keys);
    for index in 0..1500 {
        let path = append(&temp, &mut wal, index, index as usize % 24);
        assert_eq!(path.metadata().unwrap().len(), keys.file_bytes(32 << 10));
        wal.maintain(index * 10_000_000);
        wal.before_newest(2).into_iter().for_each(|segment| wal.remove_to(segment));
    }
    assert!(list_segments(&temp.0.join("log")).unwrap().iter().all(|&number| number > 4));
    let (_, found) = open_wal(&temp, &keys);
    assert_eq!(found, Recovered { indexes: (found.indexes[0]..1500).collect(), is_corrupt: false });
}

#[test]
fn file_is_opened_without_a_read_if_there_are_no_keys() {
    let temp = TempDir::new("unread");
    let unreadable = File::create(temp.block()).unwrap();
    assert!(unreadable.read_at(&mut [0], 0).is_err());
    assert!(EncryptedFile::new(unreadable, ID, &Keys::default()).unwrap().is_current());
}
