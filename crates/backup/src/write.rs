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

/// A backup that is being written. Dropping it before [`Writer::finish`] removes its files.
pub struct Writer {
    directory: PathBuf,
    /// Whether this writer created the directory, and so must remove it after a failure.
    is_new: bool,
    manifest: Manifest,
    /// The file that becomes the manifest. Creating it reserves the directory for this writer, and
    /// its lock shows other processes that the writer is still running.
    claim: File,
    cipher: Option<Cipher>,
    /// How many groups are complete.
    complete_groups: usize,
    /// The file of the first group that is not complete, once it was created.
    file: Option<OpenFile>,
    /// Whether the server has sent the empty part that ends a backup.
    has_all_parts: bool,
    is_finished: bool,
}

/// The file of the group whose rows are being written.
struct OpenFile {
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
        // Creating the manifest's temporary file claims the directory, which excludes a second writer.
        let claim = claim(&directory.join(NEW_MANIFEST)).map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => Problem::InUse(directory.to_path_buf()),
            _ => {
                if is_new {
                    let _removed = fs::remove_dir(directory);
                }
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
            complete_groups: 0,
            file: None,
            has_all_parts: false,
            is_finished: false,
        })
    }

    /// Checks that the directory is empty, or that it is missing and its parent exists. Changes nothing.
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

    /// Writes the next part that the server sent. Groups must arrive in the order of the manifest, and
    /// a part without rows marks the end.
    ///
    /// # Errors
    /// If it is not the next one, or cannot be written.
    pub fn take(&mut self, part: BackupPart) -> Result<(), Problem> {
        if part.rows.is_empty() {
            self.has_all_parts = true;
            return self.close_up_to(self.manifest.groups.len());
        }

        let position = self
            .manifest
            .groups
            .iter()
            .position(|group| group.group == part.group);
        let position = match position {
            Some(position) if position >= self.complete_groups && !self.has_all_parts => position,
            _ => return Err(Problem::Incomplete("rows of a group came late")),
        };

        self.close_up_to(position)?;
        self.append(position, &part)
    }

    /// Writes the manifest after the last part. The backup is complete and durable when this returns.
    ///
    /// # Errors
    /// If something is missing, or cannot be written.
    pub fn finish(mut self) -> Result<Manifest, Problem> {
        if !self.has_all_parts {
            return Err(Problem::Incomplete("it ended early"));
        }

        // Do not trust the disk to have kept what it acknowledged.
        for group in &self.manifest.groups {
            read::check_size(&self.directory, group)?;
        }

        self.manifest
            .write(&self.directory, &self.claim, self.cipher.as_ref())?;
        self.is_finished = true;
        Ok(self.manifest.clone())
    }

    /// Syncs and closes the files of all groups before this position in the manifest, and records their
    /// checksums. A group without rows gets an empty file.
    fn close_up_to(&mut self, position: usize) -> Result<(), Problem> {
        while self.complete_groups < position {
            self.ensure_file()?;
            if let (Some(open), Some(group)) = (
                self.file.take(),
                self.manifest.groups.get_mut(self.complete_groups),
            ) {
                open.file.sync_all().map_err(Problem::at(&open.path))?;
                group.xxh3 = checksum(open.sum.digest());
            }
            self.complete_groups += 1;
        }
        Ok(())
    }

    /// Creates the file of the first group that is not complete, unless it is open already.
    fn ensure_file(&mut self) -> Result<(), Problem> {
        if self.file.is_none()
            && let Some(group) = self.manifest.groups.get(self.complete_groups)
        {
            let path = self.directory.join(group.name());
            let file = File::create_new(&path).map_err(Problem::at(&path))?;
            self.file = Some(OpenFile {
                path,
                file,
                sum: Xxh3::new(),
                blocks: 0,
            });
        }
        Ok(())
    }

    /// Compresses a part, which is a batch of rows from the server, and encrypts it if there is a key. Then appends it
    /// as one block to the file of the group at this position in the manifest.
    fn append(&mut self, position: usize, part: &BackupPart) -> Result<(), Problem> {
        self.ensure_file()?;
        let (Some(open), Some(group)) = (&mut self.file, self.manifest.groups.get_mut(position))
        else {
            return Ok(());
        };

        let row_count = rows(part.rows.clone())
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
        group.rows += row_count as u64;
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

/// Creates a file that must not exist yet, and locks it. The lock is best effort: on a file system
/// without locks, the existence of the file still excludes a second writer.
fn claim(path: &Path) -> io::Result<File> {
    let file = OpenOptions::new().write(true).create_new(true).open(path)?;
    let _locked = file.try_lock();
    Ok(file)
}

/// Compresses a block.
pub(crate) fn pack(rows: &[u8]) -> io::Result<Vec<u8>> {
    lz4::block::compress(rows, None, true)
}

/// Decompresses a block that [`pack`] made. `None` if it is damaged, or would exceed `bytes_max`.
pub(crate) fn unpack(block: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
    // The block begins with its uncompressed length, for which LZ4 allocates memory.
    let length = u32::from_le_bytes(*block.first_chunk()?);
    if usize::try_from(length).ok()? > bytes_max {
        return None;
    }
    lz4::block::decompress(block, None).ok()
}

impl Drop for Writer {
    fn drop(&mut self) {
        if self.is_finished {
            return;
        }

        // Errors are ignored: without a manifest, what remains cannot be mistaken for a backup.
        for group in self.manifest.groups.iter().take(self.complete_groups + 1) {
            let _removed = fs::remove_file(self.directory.join(group.name()));
        }
        let _removed = fs::remove_file(self.directory.join(NEW_MANIFEST));
        if self.is_new {
            let _removed = fs::remove_dir(&self.directory);
        }
    }
}
