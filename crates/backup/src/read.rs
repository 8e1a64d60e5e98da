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

/// Read at once.
const BUFFER: usize = 1 << 20;
/// A row of a store is smaller, and a block has few large ones.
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
    let opens = manifest.sealed.is_none() || cipher.is_some();
    // Before much is read: a copy that was cut short is the most usual damage.
    manifest
        .groups
        .iter()
        .try_for_each(|group| check_size(directory, group))?;
    for group in &manifest.groups {
        let mut blocks = Blocks::open(directory, group, cipher.as_ref())?;
        let mut is_over = false;
        while !is_over {
            is_over = if opens {
                blocks.next()?.is_none()
            } else {
                blocks.read()?.is_none()
            };
        }
    }
    Ok(manifest)
}

/// What a directory is that has no manifest.
pub(crate) fn without_manifest(directory: &Path) -> Problem {
    let path = directory.to_path_buf();
    let was_begun = |name: &str| directory.join(name).exists();
    match fs::metadata(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Problem::Missing(path),
        _ if was_begun(NEW_MANIFEST) || was_begun("group-0") => Problem::CutShort(path),
        _ => Problem::NoBackup(path),
    }
}

/// Whether a file is there, and as long as it was.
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

fn open(path: &Path) -> Result<File, Problem> {
    match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Err(Problem::damaged(path, "it is missing"))
        }
        file => file.map_err(Problem::at(path)),
    }
}

/// The blocks of a group's file, in order. When it has ended, all of it was as it was written.
pub(crate) struct Blocks<'a> {
    path: PathBuf,
    file: BufReader<File>,
    group: &'a GroupFile,
    cipher: Option<&'a Cipher>,
    /// Of what was read.
    sum: Xxh3,
    number: u64,
    rows: u64,
}

impl<'a> Blocks<'a> {
    pub(crate) fn open(
        directory: &Path,
        group: &'a GroupFile,
        cipher: Option<&'a Cipher>,
    ) -> Result<Self, Problem> {
        let path = directory.join(group.name());
        let file = BufReader::with_capacity(BUFFER, open(&path)?);
        Ok(Self {
            path,
            file,
            group,
            cipher,
            sum: Xxh3::new(),
            number: 0,
            rows: 0,
        })
    }

    /// The rows of the next block; none at the end.
    pub(crate) fn next(&mut self) -> Result<Option<Rows>, Problem> {
        let Some(block) = self.read()? else {
            return if self.rows == self.group.rows {
                Ok(None)
            } else {
                Err(self.damaged("rows are missing"))
            };
        };
        let block = match self.cipher {
            Some(cipher) => cipher.decrypt(self.group.group, self.number - 1, block),
            None => Some(block),
        };
        let unpacked = block.and_then(|block| write::unpack(&block, BLOCK_MAX));
        let rows = unpacked.and_then(|block| rows(block.into()).ok());
        let rows = rows.ok_or_else(|| self.damaged("a part of it cannot be read"))?;
        self.rows += rows.len() as u64;
        Ok(Some(rows))
    }

    /// The next block as it is in the file; none at the end.
    fn read(&mut self) -> Result<Option<Vec<u8>>, Problem> {
        let Some(length) = self.exactly(4)? else {
            let is_whole = checksum(self.sum.digest()) == self.group.xxh3;
            return if is_whole {
                Ok(None)
            } else {
                Err(self.damaged("its checksum is wrong"))
            };
        };
        let length = length
            .first_chunk()
            .map_or(0, |length| u32::from_be_bytes(*length)) as usize;
        if length > BLOCK_MAX {
            return Err(self.damaged("its checksum is wrong"));
        }
        self.number += 1;
        self.exactly(length)?.map_or_else(
            || Err(self.damaged("it ends too early")),
            |block| Ok(Some(block)),
        )
    }

    /// So many bytes; none if the file ends before the first of them.
    fn exactly(&mut self, length: usize) -> Result<Option<Vec<u8>>, Problem> {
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
