//! The audit log's file. It may be rotated at any time, and the disk may be full for a while: no line is truncated, and
//! none is written twice to the same file.

use std::fs::{File, Metadata, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use super::AuditError;

/// The buffer counts as full from this size on.
const BUFFER_BYTES_MAX: usize = 4 << 20;

/// The open file, with a buffer of lines.
pub struct Output {
    path: PathBuf,
    file: File,
    /// Whole lines that are not written yet.
    buffer: Vec<u8>,
    /// How many bytes of the buffer's first line are in the file already.
    partial_bytes: usize,
}

fn open(path: &Path) -> Result<File, AuditError> {
    // Readable by the owner, and by the group that collects logs.
    let file = OpenOptions::new()
        .append(true)
        .create(true)
        .mode(0o640)
        .open(path);
    file.map_err(|source| AuditError::Open {
        path: path.to_owned(),
        source,
    })
}

impl Output {
    pub fn open(path: &Path) -> Result<Self, AuditError> {
        Ok(Self {
            path: path.to_owned(),
            file: open(path)?,
            buffer: Vec::new(),
            partial_bytes: 0,
        })
    }

    /// Whether the buffer is full. [`Self::add`] does not enforce that: the caller should stop adding.
    pub fn is_full(&self) -> bool {
        self.buffer.len() >= BUFFER_BYTES_MAX
    }

    /// Buffers a line, which must include its newline.
    pub fn add(&mut self, line: &str) {
        self.buffer.extend_from_slice(line.as_bytes());
    }

    /// Flushes the buffer, after reopening a rotated file. What cannot be written stays buffered.
    pub fn write(&mut self) -> Result<(), AuditError> {
        if self.was_moved() {
            self.file = open(&self.path)?;
            // The new file gets the whole line.
            self.partial_bytes = 0;
        }

        while self.partial_bytes < self.buffer.len() {
            match self.file.write(&self.buffer[self.partial_bytes..]) {
                Ok(0) => return Err(self.failed(io::ErrorKind::WriteZero.into())),
                Ok(written) => self.written(written),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(self.failed(error)),
            }
        }
        Ok(())
    }

    /// Accounts for `count` more bytes in the file, and removes the lines from the buffer that are now complete there.
    pub(super) fn written(&mut self, count: usize) {
        self.partial_bytes += count;

        let complete_bytes = self.buffer[..self.partial_bytes]
            .iter()
            .rposition(|byte| *byte == b'\n')
            .map_or(0, |end| end + 1);
        self.buffer.drain(..complete_bytes);
        self.partial_bytes -= complete_bytes;
    }

    fn failed(&self, source: io::Error) -> AuditError {
        AuditError::Write {
            path: self.path.clone(),
            source,
        }
    }

    /// Whether the file was rotated: the path leads to another file now, or to none.
    fn was_moved(&self) -> bool {
        let file_id = |metadata: Metadata| (metadata.dev(), metadata.ino());

        match (std::fs::metadata(&self.path), self.file.metadata()) {
            (Ok(at_path), Ok(open)) => file_id(at_path) != file_id(open),
            (Err(error), _) => error.kind() == io::ErrorKind::NotFound,
            _ => false,
        }
    }
}
