//! Reads a backup, and checks that it is as it was written.

use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use mainstay_consensus::rows;
use xxhash_rust::xxh3::Xxh3;

use crate::encryption::{Cipher, Key};
use crate::manifest::{GroupFile, Manifest, NEW_MANIFEST, checksum};
use crate::{Problem, write};

/// The size of the buffer through which a file is read.
const BUFFER_BYTES: usize = 1 << 20;
/// The largest block that is accepted, in bytes. A row of a store is smaller, and a block has few
/// large ones.
const BLOCK_MAX: usize = 256 << 20;

/// Rows with their keys.
type Rows = Vec<(Vec<u8>, Bytes)>;

/// Reads every byte of a backup, and returns its manifest if all of it is as it was written. Without its key, what is
/// encrypted is not opened; its checksums are compared anyway.
///
/// # Errors
/// If it is no backup, is damaged, or was made by a later release; if the key is not the right one.
pub fn verify(directory: &Path, key: Option<&Key>) -> Result<Manifest, Problem> {
    let (manifest, cipher) = Manifest::open(directory, key)?;
    let can_decode = manifest.sealed.is_none() || cipher.is_some();

    // Check all sizes before reading much: a truncated copy is the most usual damage.
    for group in &manifest.groups {
        check_size(directory, group)?;
    }

    for group in &manifest.groups {
        let mut blocks = Blocks::open(directory, group, cipher.as_ref())?;
        if can_decode {
            while blocks.next()?.is_some() {}
        } else {
            while blocks.next_raw()?.is_some() {}
        }
    }
    Ok(manifest)
}

/// The error for a directory without a manifest: it is missing, an unfinished backup, or no backup.
pub(crate) fn without_manifest(directory: &Path) -> Problem {
    let path = directory.to_path_buf();
    let was_begun = |name: &str| directory.join(name).exists();
    match fs::metadata(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Problem::Missing(path),
        _ if was_begun(NEW_MANIFEST) || was_begun("group-0") => Problem::CutShort(path),
        _ => Problem::NoBackup(path),
    }
}

/// Checks that a group's file exists and has the size that the manifest records.
pub(crate) fn check_size(directory: &Path, group: &GroupFile) -> Result<(), Problem> {
    let path = directory.join(group.name());
    let bytes = open(&path)?.metadata().map_err(Problem::at(&path))?.len();
    if bytes != group.bytes {
        return Err(Problem::damaged(
            &path,
            format!("it has {bytes} bytes, and should have {}", group.bytes),
        ));
    }
    Ok(())
}

/// Opens a file of a backup. A missing file is reported as damage.
fn open(path: &Path) -> Result<File, Problem> {
    match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Err(Problem::damaged(path, "it is missing"))
        }
        file => file.map_err(Problem::at(path)),
    }
}

/// Reads the blocks of a group's file in order. The checksum and the count of rows are compared at
/// the end, so the file is known to be intact only once [`Blocks::next`] has returned `None`.
pub(crate) struct Blocks<'a> {
    path: PathBuf,
    file: BufReader<File>,
    group: &'a GroupFile,
    cipher: Option<&'a Cipher>,
    /// The checksum of the bytes read so far.
    sum: Xxh3,
    blocks_read: u64,
    rows_read: u64,
}

impl<'a> Blocks<'a> {
    pub(crate) fn open(
        directory: &Path,
        group: &'a GroupFile,
        cipher: Option<&'a Cipher>,
    ) -> Result<Self, Problem> {
        let path = directory.join(group.name());
        let file = BufReader::with_capacity(BUFFER_BYTES, open(&path)?);
        Ok(Self {
            path,
            file,
            group,
            cipher,
            sum: Xxh3::new(),
            blocks_read: 0,
            rows_read: 0,
        })
    }

    /// Decrypts and decompresses the next block, and returns its rows. `None` at the end of the file.
    pub(crate) fn next(&mut self) -> Result<Option<Rows>, Problem> {
        let Some(block) = self.next_raw()? else {
            if self.rows_read != self.group.rows {
                return Err(self.damaged("rows are missing"));
            }
            return Ok(None);
        };

        let decrypted = match self.cipher {
            Some(cipher) => cipher.decrypt(self.group.group, self.blocks_read - 1, block),
            None => Some(block),
        };
        let rows = decrypted
            .and_then(|block| write::unpack(&block, BLOCK_MAX))
            .and_then(|block| rows(block.into()).ok())
            .ok_or_else(|| self.damaged("a part of it cannot be read"))?;

        self.rows_read += rows.len() as u64;
        Ok(Some(rows))
    }

    /// Returns the next block as it is stored, which needs no key. At the end of the file it compares
    /// the checksum, and returns `None`.
    fn next_raw(&mut self) -> Result<Option<Vec<u8>>, Problem> {
        let Some(length) = self.read_exactly(4)? else {
            if checksum(self.sum.digest()) != self.group.xxh3 {
                return Err(self.damaged("its checksum is wrong"));
            }
            return Ok(None);
        };

        // A damaged length must not cause a huge allocation.
        let length = length
            .first_chunk()
            .map_or(0, |length| u32::from_be_bytes(*length)) as usize;
        if length > BLOCK_MAX {
            return Err(self.damaged("its checksum is wrong"));
        }

        self.blocks_read += 1;
        match self.read_exactly(length)? {
            Some(block) => Ok(Some(block)),
            None => Err(self.damaged("it ends too early")),
        }
    }

    /// Reads `length` bytes and adds them to the checksum. `None` if the file ends before the first
    /// of them, and an error if it ends among them.
    fn read_exactly(&mut self, length: usize) -> Result<Option<Vec<u8>>, Problem> {
        let mut bytes = Vec::with_capacity(length);
        let read = self
            .file
            .by_ref()
            .take(length as u64)
            .read_to_end(&mut bytes)
            .map_err(Problem::at(&self.path))?;
        self.sum.update(&bytes);

        match read {
            0 if length > 0 => Ok(None),
            read if read < length => Err(self.damaged("it ends too early")),
            _ => Ok(Some(bytes)),
        }
    }

    fn damaged(&self, reason: &str) -> Problem {
        Problem::damaged(&self.path, reason)
    }
}
