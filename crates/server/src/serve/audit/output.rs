//! The audit log's file. It may be rotated at any time, and the disk may be full for a while: no line is truncated, and
//! none is written twice to the same file.

use std::fs::{File, Metadata, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use crate::Failure;

/// Lines that wait for the disk, in bytes.
const WAITING_MAX: usize = 4 << 20;

pub struct Output {
    path: PathBuf,
    file: File,
    /// Whole lines that are not written yet.
    waiting: Vec<u8>,
    /// How much of them the file has, if it took a part of a line.
    begun: usize,
}

fn open(path: &Path) -> Result<File, Failure> {
    // Readable by the owner, and by the group that collects logs.
    let file = OpenOptions::new()
        .append(true)
        .create(true)
        .mode(0o640)
        .open(path);
    file.map_err(|error| format!("the audit log {} cannot be opened: {error}", path.display()))
}

impl Output {
    pub fn open(path: &Path) -> Result<Self, Failure> {
        Ok(Self {
            path: path.to_owned(),
            file: open(path)?,
            waiting: Vec::new(),
            begun: 0,
        })
    }

    /// Whether too much waits for the disk.
    pub fn is_full(&self) -> bool {
        self.waiting.len() >= WAITING_MAX
    }

    pub fn add(&mut self, line: &str) {
        self.waiting.extend_from_slice(line.as_bytes());
    }

    /// Writes all that waits. What cannot be written goes on waiting.
    pub fn write(&mut self) -> Result<(), Failure> {
        if self.was_moved() {
            self.file = open(&self.path)?;
            // The new file gets the whole line.
            self.begun = 0;
        }
        while self.begun < self.waiting.len() {
            match self.file.write(&self.waiting[self.begun..]) {
                Ok(0) => return Err(self.failed(&io::ErrorKind::WriteZero.into())),
                Ok(written) => self.written(written),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(self.failed(&error)),
            }
        }
        Ok(())
    }

    /// Forgets the lines that the file has wholly.
    pub(super) fn written(&mut self, count: usize) {
        self.begun += count;
        let whole = self.waiting[..self.begun]
            .iter()
            .rposition(|byte| *byte == b'\n')
            .map_or(0, |end| end + 1);
        self.waiting.drain(..whole);
        self.begun -= whole;
    }

    fn failed(&self, error: &io::Error) -> Failure {
        format!(
            "the audit log {} cannot be written: {error}",
            self.path.display()
        )
    }

    /// Whether the path leads to another file now, or to none.
    fn was_moved(&self) -> bool {
        let same = |there: Metadata, ours: Metadata| {
            (there.dev(), there.ino()) == (ours.dev(), ours.ino())
        };
        match (std::fs::metadata(&self.path), self.file.metadata()) {
            (Ok(there), Ok(ours)) => !same(there, ours),
            (Err(error), _) => error.kind() == io::ErrorKind::NotFound,
            _ => false,
        }
    }
}
