//! Writes a backup as a server sends it.
//!
//! A file has the rows of a group in blocks, each behind its length in four bytes, the highest first. A block has the
//! rows of one part that was sent, by LZ4 behind the length that they have without it, and then encrypted if there is a
//! key.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use mainstay_api::admin::{BackupPart, BackupPoint};
use mainstay_consensus::rows;
use xxhash_rust::xxh3::Xxh3;

use crate::encryption::{Cipher, Key};
use crate::manifest::{Manifest, NEW_MANIFEST, checksum};
use crate::{Problem, is_system_entry, read, series};

/// A backup that is being written. What it has written is removed again, unless it is finished.
pub struct Writer {
    directory: PathBuf,
    /// Whether the directory is new.
    is_new: bool,
    manifest: Manifest,
    /// Will be the manifest. Whoever made this file has the directory, and as long as it is locked, that process runs.
    claim: File,
    cipher: Option<Cipher>,
    /// How many groups are complete.
    written: usize,
    file: Option<Open>,
    is_whole: bool,
    is_finished: bool,
}

struct Open {
    path: PathBuf,
    file: File,
    sum: Xxh3,
    /// How many blocks it has.
    blocks: u64,
}

impl Writer {
    /// Begins a backup in a new or empty directory; encrypted, if there is a key.
    ///
    /// # Errors
    /// If there is something in it, or it cannot be written to.
    pub fn new(directory: &Path, point: &BackupPoint, key: Option<&Key>) -> Result<Self, Problem> {
        Self::examine(directory)?;
        let mut manifest = Manifest::of(point);
        let cipher = match key.map(Key::begin).transpose()? {
            Some((sealed, cipher)) => {
                manifest.sealed = Some(sealed);
                Some(cipher)
            }
            None => None,
        };
        let is_new = match fs::create_dir(directory) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => false,
            made => made.map(|()| true).map_err(Problem::at(directory))?,
        };
        let claim = claim(&directory.join(NEW_MANIFEST)).map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => Problem::InUse(directory.to_path_buf()),
            _ => {
                let _removed = fs::remove_dir(directory);
                Problem::at(directory)(error)
            }
        })?;
        let directory = directory.to_path_buf();
        Ok(Self {
            directory,
            is_new,
            manifest,
            claim,
            cipher,
            written: 0,
            file: None,
            is_whole: false,
            is_finished: false,
        })
    }

    /// Whether a backup can be written there; changes nothing.
    ///
    /// # Errors
    /// As [`Writer::new`].
    pub fn examine(directory: &Path) -> Result<(), Problem> {
        match fs::read_dir(directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                series::examine(parent(directory))
            }
            Err(error) => Err(Problem::at(directory)(error)),
            Ok(mut entries) => {
                let is_empty = entries.all(|entry| {
                    entry.is_ok_and(|entry| entry.file_name().to_str().is_some_and(is_system_entry))
                });
                if is_empty {
                    Ok(())
                } else {
                    Err(Problem::NotEmpty(directory.to_path_buf()))
                }
            }
        }
    }

    /// Takes the next part.
    ///
    /// # Errors
    /// If it is not the next one, or cannot be written.
    pub fn take(&mut self, part: BackupPart) -> Result<(), Problem> {
        if part.rows.is_empty() {
            self.is_whole = true;
            return self.close_up_to(self.manifest.groups.len());
        }
        let place = self
            .manifest
            .groups
            .iter()
            .position(|group| group.group == part.group);
        let place = place.filter(|place| *place >= self.written && !self.is_whole);
        let place = place.ok_or(Problem::Incomplete("rows of a group came late"))?;
        self.close_up_to(place)?;
        self.append(place, &part)
    }

    /// Everything was sent. The backup is complete when this returns.
    ///
    /// # Errors
    /// If something is missing, or cannot be written.
    pub fn finish(mut self) -> Result<Manifest, Problem> {
        if !self.is_whole {
            return Err(Problem::Incomplete("it ended early"));
        }
        // What a disk says that it has, it should have.
        self.manifest
            .groups
            .iter()
            .try_for_each(|group| read::check_size(&self.directory, group))?;
        self.manifest
            .write(&self.directory, &self.claim, self.cipher.as_ref())?;
        self.is_finished = true;
        Ok(self.manifest.clone())
    }

    /// Completes the files of all groups before this one; a group without rows has an empty file.
    fn close_up_to(&mut self, place: usize) -> Result<(), Problem> {
        while self.written < place {
            self.open()?;
            if let (Some(open), Some(group)) =
                (self.file.take(), self.manifest.groups.get_mut(self.written))
            {
                open.file.sync_all().map_err(Problem::at(&open.path))?;
                group.xxh3 = checksum(open.sum.digest());
            }
            self.written += 1;
        }
        Ok(())
    }

    fn open(&mut self) -> Result<(), Problem> {
        if self.file.is_none()
            && let Some(group) = self.manifest.groups.get(self.written)
        {
            let path = self.directory.join(group.name());
            let file = File::create_new(&path).map_err(Problem::at(&path))?;
            self.file = Some(Open {
                path,
                file,
                sum: Xxh3::new(),
                blocks: 0,
            });
        }
        Ok(())
    }

    fn append(&mut self, place: usize, part: &BackupPart) -> Result<(), Problem> {
        self.open()?;
        let (Some(open), Some(group)) = (&mut self.file, self.manifest.groups.get_mut(place))
        else {
            return Ok(());
        };
        let count = rows(part.rows.clone())
            .map_err(|_| Problem::Incomplete("its rows cannot be read"))?
            .len();
        let mut block = pack(&part.rows).map_err(Problem::at(&open.path))?;
        if let Some(cipher) = &self.cipher {
            cipher.encrypt(group.group, open.blocks, &mut block)?;
        }
        let length =
            u32::try_from(block.len()).map_err(|_| Problem::Incomplete("a part is too large"))?;
        for bytes in [&length.to_be_bytes()[..], &block[..]] {
            open.file
                .write_all(bytes)
                .map_err(Problem::at(&open.path))?;
            open.sum.update(bytes);
            group.bytes += bytes.len() as u64;
        }
        open.blocks += 1;
        group.rows += count as u64;
        group.unpacked += part.rows.len() as u64;
        Ok(())
    }
}

/// The directory above one that does not exist yet.
fn parent(directory: &Path) -> &Path {
    directory
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty())
        .unwrap_or(Path::new("."))
}

/// Makes a file that nobody else has made. File systems without locks have the file anyway.
fn claim(path: &Path) -> io::Result<File> {
    let file = OpenOptions::new().write(true).create_new(true).open(path)?;
    let _locked = file.try_lock();
    Ok(file)
}

/// Compresses a block.
pub(crate) fn pack(rows: &[u8]) -> io::Result<Vec<u8>> {
    lz4::block::compress(rows, None, true)
}

/// What [`pack`] made a block of. None if it is damaged, or longer than it may be.
pub(crate) fn unpack(block: &[u8], longest: usize) -> Option<Vec<u8>> {
    // The length comes first, and memory is taken for it.
    let length = u32::from_le_bytes(*block.first_chunk()?);
    usize::try_from(length)
        .ok()
        .filter(|length| *length <= longest)?;
    lz4::block::decompress(block, None).ok()
}

impl Drop for Writer {
    fn drop(&mut self) {
        if self.is_finished {
            return;
        }
        // What cannot be removed is no backup, since it has no manifest.
        for group in self.manifest.groups.iter().take(self.written + 1) {
            let _removed = fs::remove_file(self.directory.join(group.name()));
        }
        let _removed = fs::remove_file(self.directory.join(NEW_MANIFEST));
        if self.is_new {
            let _removed = fs::remove_dir(&self.directory);
        }
    }
}
