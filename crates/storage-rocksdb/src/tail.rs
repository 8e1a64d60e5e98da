//! Distinguishes a torn last record of a write-ahead log, which a power loss may leave, from damage.
//!
//! Each batch is one record, and it is synced before it is acknowledged and before the next one is written. So an
//! incomplete last record was never acknowledged, and the file is truncated before it. If complete records follow an
//! invalid one, the invalid one had been acknowledged, and the log is refused as damaged.
//!
//! RocksDB's own recovery either drops damaged records silently or refuses a torn last one, so this runs before RocksDB
//! opens the log.
//!
//! In RocksDB's format, a write-ahead log is a sequence of blocks. A record is split into fragments that do not cross a
//! block's end, and each fragment has a header with a checksum.

use std::fs::{self, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

use mainstay_storage::StorageError;

use crate::io_error_at;

/// The size of a block.
const BLOCK: usize = 32 << 10;
/// The size of a fragment's header: checksum (4 bytes), length (2) and kind (1).
const HEADER: usize = 7;

/// The kind of a fragment that is a whole record.
const FULL: u8 = 1;
/// The kind of a record's first fragment.
const FIRST: u8 = 2;
/// The kind of a fragment between the first and the last.
const MIDDLE: u8 = 3;
/// The kind of a record's last fragment.
const LAST: u8 = 4;

/// How the write-ahead logs of a directory end.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Tail {
    /// The sequence number of their last change.
    pub last: Option<u64>,
    /// The file whose last record is torn, and the offset of that record.
    pub torn: Option<(PathBuf, usize)>,
}

/// Reads and verifies the write-ahead logs in a directory. Returns their last sequence number, and where a torn last
/// record begins, if there is one. It changes nothing.
///
/// # Errors
/// If one is damaged before its end or cannot be read, or if changes are missing between two records.
pub(crate) fn read(directory: &Path) -> Result<Tail, StorageError> {
    let mut tail = Tail::default();
    for path in logs(directory).map_err(|error| io_error_at(directory, &error))? {
        let bytes = fs::read(&path).map_err(|error| io_error_at(&path, &error))?;
        let (extent, changes) = extent(&bytes);

        // `whole` is the offset at which the intact records end, and `resumes` says that another record begins after an
        // invalid one. An invalid record is damage if another record follows it, in a later file or in the same one.
        let has_records = extent.whole > 0 || extent.resumes;
        let damage = match &tail.torn {
            Some((earlier, at)) if has_records => Some((earlier, *at)),
            _ if extent.resumes => Some((&path, extent.whole)),
            _ => None,
        };
        if let Some((path, at)) = damage {
            return Err(StorageError::Corrupt(format!(
                "{} is damaged at byte {at}",
                path.display()
            )));
        }

        // Sequence numbers have no gaps, so each file must continue where the one before it ended.
        if let (Some(last), Some(first)) = (tail.last, changes.first)
            && last + 1 < first
        {
            let missing = first - last - 1;
            return Err(StorageError::Lost(format!(
                "{missing} changes are missing before those in {}: an earlier file beside it is lost, or ends too early",
                path.display()
            )));
        }

        tail.last = tail.last.max(changes.last);
        if extent.whole < bytes.len() && tail.torn.is_none() {
            tail.torn = Some((path, extent.whole));
        }
    }
    Ok(tail)
}

/// Truncates the torn last record, if there is one, durably.
///
/// # Errors
/// If the file cannot be cut.
pub(crate) fn cut(tail: &Tail) -> Result<(), StorageError> {
    let Some((path, whole)) = &tail.torn else {
        return Ok(());
    };

    let cut = || {
        let file = OpenOptions::new().write(true).open(path)?;
        file.set_len(*whole as u64)?;
        file.sync_all()
    };
    cut().map_err(|error| io_error_at(path, &error))
}

/// The number in a write-ahead log's name. Names grow beyond six digits, so they cannot be sorted as text.
fn number(path: &Path) -> Option<u64> {
    path.file_stem()?.to_str()?.parse().ok()
}

/// The number of the newest write-ahead log.
pub(crate) fn newest(directory: &Path) -> Option<u64> {
    logs(directory).ok()?.last().and_then(|path| number(path))
}

/// The write-ahead logs of a directory, oldest first.
fn logs(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };

    let mut paths = Vec::new();
    for entry in entries {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "log") {
            paths.push(path);
        }
    }

    paths.sort_by_key(|path| number(path));
    Ok(paths)
}

/// How much of a write-ahead log is intact.
#[derive(Debug, Default, PartialEq, Eq)]
struct Extent {
    /// The offset at which the intact records end.
    whole: usize,
    /// Whether another record begins somewhere after an invalid one.
    resumes: bool,
}

/// The sequence numbers of the first and the last change in a write-ahead log. RocksDB numbers all changes of a
/// database without gaps.
#[derive(Debug, Default, PartialEq, Eq)]
struct Changes {
    first: Option<u64>,
    last: Option<u64>,
}

/// The size of a record's own header: the sequence number of its first change (8 bytes), and how many changes it has
/// (4).
const BATCH_HEADER: usize = 12;

impl Changes {
    /// Includes the changes of the record that begins with `header`.
    fn add(&mut self, header: &[u8]) {
        let Some((first, count)) = header.split_first_chunk::<8>() else {
            return;
        };
        let count = count
            .first_chunk::<4>()
            .map_or(0, |count| u32::from_le_bytes(*count));

        if count > 0 {
            let first = u64::from_le_bytes(*first);
            self.first = self.first.or(Some(first));
            self.last = Some(first.saturating_add(u64::from(count) - 1));
        }
    }
}

/// A fragment of a record whose checksum is correct.
struct Fragment {
    kind: u8,
    /// The offset after its last byte.
    end: usize,
}

/// The valid fragment at the offset `at`, if there is one.
fn fragment(bytes: &[u8], at: usize) -> Option<Fragment> {
    let header = bytes.get(at..at + HEADER)?;
    let length = usize::from(u16::from_le_bytes([header[4], header[5]]));
    let kind = header[6];

    let end = at + HEADER + length;
    if kind == 0 || end > block_end(at) {
        return None;
    }

    // The checksum covers the kind, which is the header's last byte, and the payload.
    let stored = u32::from_le_bytes([header[0], header[1], header[2], header[3]]);
    let computed = masked(crc32c(bytes.get(at + HEADER - 1..end)?));
    (computed == stored).then_some(Fragment { kind, end })
}

/// The end of the block that contains the offset `at`.
fn block_end(at: usize) -> usize {
    (at / BLOCK + 1) * BLOCK
}

/// Where the fragment begins that follows one ending at `at`. The rest of a block is padding if no header fits in it.
fn next(at: usize) -> usize {
    if BLOCK - at % BLOCK < HEADER {
        block_end(at)
    } else {
        at
    }
}

/// Reads a write-ahead log up to its first invalid or incomplete record. Returns where the intact records end and
/// whether another record begins after the damage, and the first and last sequence numbers of the intact ones.
fn extent(bytes: &[u8]) -> (Extent, Changes) {
    let mut changes = Changes::default();
    let mut whole = 0;
    let mut at = 0;
    let mut is_inside_record = false;
    let mut header = Vec::with_capacity(BATCH_HEADER);

    while at < bytes.len() {
        let Some(fragment) = fragment(bytes, at) else {
            break;
        };
        let ends_record = match (fragment.kind, is_inside_record) {
            (FIRST, false) | (MIDDLE, true) => false,
            (FULL, false) | (LAST, true) => true,
            // The fragments are out of order.
            (FIRST..=LAST, _) | (_, true) => break,
            // Any other kind that RocksDB has is a record by itself.
            (_, false) => true,
        };

        // A record's header may itself be split across fragments.
        let payload = bytes.get(at + HEADER..fragment.end).unwrap_or_default();
        let missing = BATCH_HEADER - header.len();
        header.extend(payload.iter().take(missing));

        is_inside_record = !ends_record;
        if ends_record {
            whole = fragment.end;
            changes.add(&header);
            header.clear();
        }
        at = next(fragment.end);
    }

    let is_intact = !is_inside_record && at >= bytes.len();
    let extent = if is_intact {
        Extent {
            whole: bytes.len(),
            resumes: false,
        }
    } else {
        Extent {
            whole,
            resumes: resumes(bytes, at),
        }
    };
    (extent, changes)
}

/// Whether a record begins anywhere after the offset `damage`.
fn resumes(bytes: &[u8], damage: usize) -> bool {
    let record_begins_at = |at: usize| {
        // The kind is checked first: that is cheap, and avoids most checksums.
        bytes
            .get(at + HEADER - 1)
            .is_some_and(|kind| matches!(*kind, FULL | FIRST))
            && fragment(bytes, at).is_some()
    };

    // Lengths in the damaged block cannot be trusted, so every offset in it is tried.
    let next_block = block_end(damage);
    if (damage + 1..next_block.min(bytes.len())).any(record_begins_at) {
        return true;
    }

    // Every later block begins with a fragment, from which the lengths can be followed.
    for block in (next_block..bytes.len()).step_by(BLOCK) {
        let mut at = block;
        while let Some(fragment) = fragment(bytes, at) {
            if matches!(fragment.kind, FULL | FIRST) {
                return true;
            }
            at = next(fragment.end);
        }
    }
    false
}

/// Masks a checksum as RocksDB does before storing it, because a CRC over data that contains CRCs would be weak.
fn masked(crc: u32) -> u32 {
    crc.rotate_right(15).wrapping_add(0xa282_ead8)
}

/// The lookup table of [`crc32c`]. It is static, since a debug build would copy a constant at each use.
static TABLE: [u32; 256] = table();

const fn table() -> [u32; 256] {
    let mut table = [0; 256];
    let mut byte = 0;
    while byte < 256 {
        let mut crc = byte as u32;
        let mut bit = 0;
        while bit < 8 {
            crc = if crc & 1 == 1 {
                crc >> 1 ^ 0x82f6_3b78
            } else {
                crc >> 1
            };
            bit += 1;
        }
        table[byte] = crc;
        byte += 1;
    }
    table
}

/// CRC-32C, with the Castagnoli polynomial.
pub(crate) fn crc32c(bytes: &[u8]) -> u32 {
    !bytes.iter().fold(!0, |crc: u32, byte| {
        TABLE[usize::from(crc as u8 ^ byte)] ^ crc >> 8
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checksum_is_castagnolis() {
        assert_eq!(crc32c(b"123456789"), 0xe306_9283);
    }

    /// Appends a record as RocksDB does; returns where it ends.
    fn append(log: &mut Vec<u8>, mut data: &[u8]) -> usize {
        let mut first = true;
        loop {
            while BLOCK - log.len() % BLOCK < HEADER {
                log.push(0);
            }
            let room = BLOCK - log.len() % BLOCK - HEADER;
            let (now, rest) = data.split_at(room.min(data.len()));
            let kind = match (first, rest.is_empty()) {
                (true, true) => FULL,
                (true, false) => FIRST,
                (false, false) => MIDDLE,
                (false, true) => LAST,
            };
            let body = [&[kind], now].concat();
            log.extend(masked(crc32c(&body)).to_le_bytes());
            log.extend((now.len() as u16).to_le_bytes());
            log.extend(body);
            (first, data) = (false, rest);
            if rest.is_empty() {
                return log.len();
            }
        }
    }

    fn log(sizes: &[usize]) -> (Vec<u8>, Vec<usize>) {
        let mut log = Vec::new();
        let ends = sizes
            .iter()
            .map(|size| append(&mut log, &vec![b'r'; *size]))
            .collect();
        (log, ends)
    }

    const SIZES: [usize; 5] = [100, 70_000, BLOCK - 200, 3, 40_000];

    #[test]
    fn every_cut_leaves_the_records_before_it() {
        let (log, ends) = log(&SIZES);
        assert_eq!(
            extent(&log).0,
            Extent {
                whole: log.len(),
                resumes: false
            }
        );
        for cut in (0..log.len())
            .step_by(97)
            .chain(ends.iter().map(|end| end - 1))
        {
            let whole = ends
                .iter()
                .copied()
                .filter(|end| *end <= cut)
                .max()
                .unwrap_or(0);
            let found = extent(&log[..cut]).0;
            assert!(
                found.whole == whole || found.whole == cut && cut - whole < HEADER,
                "cut at {cut}: {found:?}"
            );
            assert!(!found.resumes, "cut at {cut}");
        }
    }

    #[test]
    fn damage_is_a_torn_write_only_in_the_last_record() {
        let (whole, ends) = log(&SIZES);
        let last = ends[3];
        for at in (0..whole.len()).step_by(61) {
            let mut log = whole.clone();
            log[at] ^= 0x10;
            let found = extent(&log).0;
            let filler = found.whole == log.len();
            assert!(
                filler || found.resumes == (at < last),
                "damage at {at}, last record from {last}: {found:?}"
            );
        }
    }

    #[test]
    fn a_page_that_never_reached_the_disk_is_zeros() {
        let (whole, ends) = log(&SIZES);
        let mut log = whole.clone();
        log[ends[3] + 5000..ends[3] + 9000].fill(0);
        assert_eq!(
            extent(&log).0,
            Extent {
                whole: ends[3],
                resumes: false
            }
        );
        log = whole;
        log[ends[0]..ends[0] + 4096].fill(0);
        assert!(extent(&log).0.resumes);
    }

    #[test]
    fn files_are_read_in_the_order_of_their_numbers() {
        let directory = tempfile::tempdir().expect("there is room");
        let (whole, ends) = log(&[100, 200]);
        // The earlier one was acknowledged; only the later one may be torn.
        fs::write(directory.path().join("999999.log"), &whole).expect("writes");
        let last = directory.path().join("1000000.log");
        fs::write(&last, &whole[..whole.len() - 10]).expect("writes");
        cut(&read(directory.path()).expect("a torn write is no damage")).expect("cuts");
        assert_eq!(fs::read(&last).expect("reads").len(), ends[0]);
        let names = logs(directory.path()).expect("reads");
        let names: Vec<_> = names.iter().filter_map(|path| path.file_name()).collect();
        assert_eq!(names, ["999999.log", "1000000.log"]);
    }

    #[test]
    fn a_file_between_others_cannot_be_lost_in_silence() {
        let directory = tempfile::tempdir().expect("there is room");
        let file = |number: u64, records: &[(u64, u32)]| {
            let mut log = Vec::new();
            // The first record leaves so little of its block that the next one's header is cut in two.
            append(
                &mut log,
                &[
                    &records[0].0.to_le_bytes()[..],
                    &records[0].1.to_le_bytes(),
                    &[0; BLOCK - 12 - 7 - 12],
                ]
                .concat(),
            );
            for (first, count) in &records[1..] {
                append(
                    &mut log,
                    &[&first.to_le_bytes()[..], &count.to_le_bytes(), &[0; 30]].concat(),
                );
            }
            fs::write(directory.path().join(format!("{number:06}.log")), log).expect("writes");
        };
        file(4, &[(1, 2), (3, 1)]);
        file(7, &[(4, 3), (7, 1)]);
        file(9, &[(8, 1), (9, 5)]);
        assert_eq!(
            read(directory.path()),
            Ok(Tail {
                last: Some(13),
                torn: None
            })
        );
        fs::remove_file(directory.path().join("000007.log")).expect("removes");
        let refused = read(directory.path()).expect_err("a gap");
        assert!(
            matches!(&refused, StorageError::Lost(text) if text.starts_with("4 changes are missing")),
            "{refused}"
        );
    }

    #[test]
    fn space_that_was_only_reserved_is_no_damage() {
        let (mut log, ends) = log(&[100, 200]);
        log.extend([0; 5000]);
        assert_eq!(
            extent(&log).0,
            Extent {
                whole: ends[1],
                resumes: false
            }
        );
    }
}
