//! Full copies of a cluster, each in a folder of its own.

use std::collections::BTreeMap;
use std::path::PathBuf;

use mainstay_api::admin::{BackupPart, BackupPoint};
use serde::{Deserialize, Serialize};

use super::object::{self, Block, Object};
use super::{Archive, End, PART_BYTES, StoreError, Upload};
use crate::{Problem, series};

/// The name of the object that is written last, and that marks a copy as complete.
const COMPLETE: &str = "complete";

/// The description of a complete full copy, as its last object records it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Copy {
    /// The id of the copied cluster.
    pub cluster: String,
    /// The name of its folder.
    pub name: String,
    /// The time of its restore point, in nanoseconds since 1970.
    pub taken_ns: i64,
    /// Shards of the cluster when it was founded.
    pub shards: u32,
    /// Replicas of each shard.
    pub replicas: u32,
    /// It has everything up to this part of the log, and perhaps some of the next ones.
    pub after: u64,
    /// The first part of the unbroken log to which the copy belongs.
    pub unbroken_since: u64,
    /// Bytes of its rows.
    pub unpacked: u64,
    /// Bytes of its objects.
    pub bytes: u64,
    /// The last index of each group's log that the rows contain.
    pub groups: BTreeMap<String, u64>,
    /// Checksums of its objects, in order.
    pub parts: Vec<String>,
    /// The feature level of its rows.
    #[serde(skip)]
    pub level: u32,
    /// The name of the key that it needs.
    #[serde(skip)]
    pub key_name: Option<String>,
}

/// The header of an object with rows of a copy.
#[derive(Serialize, Deserialize)]
struct Part {
    cluster: String,
    copy: String,
    number: u64,
}

/// Fills a copy with what a node sends.
pub struct CopyWriter {
    copy: Copy,
    level: u32,
    /// The rows that are not packed into an object yet.
    blocks: Vec<Block>,
    /// The size of `blocks`.
    pending_bytes: usize,
    is_whole: bool,
}

impl CopyWriter {
    /// Begins a full copy at this restore point. `end` is where the archived log ended before that point. `random` goes
    /// into the copy's name, so that the copies of two nodes cannot collide.
    #[must_use]
    pub fn new(point: &BackupPoint, end: &End, random: u64) -> Self {
        let copy = Copy {
            cluster: point.cluster_id.clone(),
            name: format!("{}-{random:016x}", series::name(point.taken_ns)),
            taken_ns: point.taken_ns,
            shards: point.shards,
            replicas: point.replicas,
            after: end.number,
            unbroken_since: end.unbroken_since,
            groups: point
                .groups
                .iter()
                .map(|group| (group.group.to_string(), group.applied))
                .collect(),
            ..Copy::default()
        };
        Self {
            copy,
            level: point.level,
            blocks: Vec::new(),
            pending_bytes: 0,
            is_whole: false,
        }
    }

    /// Takes the next part of the rows. A part without rows marks the end.
    pub fn take(&mut self, part: BackupPart) {
        assert!(!self.is_whole, "no rows follow the end of a copy");
        if part.rows.is_empty() {
            self.is_whole = true;
        } else {
            self.pending_bytes += part.rows.len();
            self.copy.unpacked += part.rows.len() as u64;
            self.blocks.push(Block {
                group: part.group,
                rows: part.rows,
            });
        }
    }

    /// Whether the caller must now call [`CopyWriter::pack`].
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.pending_bytes >= PART_BYTES.get() || (self.is_whole && self.pending_bytes > 0)
    }

    /// Whether the part that marks the end was taken.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.is_whole
    }

    /// Makes an object of what was taken since the last one. CPU-intensive.
    ///
    /// # Errors
    /// If it cannot be encrypted.
    pub fn pack(&mut self, archive: &Archive) -> Result<Upload, Problem> {
        assert!(!self.blocks.is_empty(), "an object of a copy has rows");
        let number = self.copy.parts.len() as u64 + 1;
        let part = Part {
            cluster: self.copy.cluster.clone(),
            copy: self.copy.name.clone(),
            number,
        };
        let blocks = std::mem::take(&mut self.blocks);
        let (content, sum) = object::write(&part, self.level, &blocks, archive.key())?;

        self.pending_bytes = 0;
        self.copy.parts.push(sum);
        self.copy.bytes += content.len() as u64;
        Ok(Upload {
            name: self.copy.part(number),
            content,
        })
    }

    /// Makes the object that completes the copy, once all others are there.
    ///
    /// # Errors
    /// If it cannot be encrypted.
    pub fn complete(self, archive: &Archive) -> Result<(Upload, Copy), Problem> {
        assert!(
            self.is_whole,
            "a copy is completed only after its last rows"
        );
        assert!(
            self.blocks.is_empty(),
            "all rows are in objects before a copy is completed"
        );

        let (content, _) = object::write(&self.copy, self.level, &[], archive.key())?;
        let upload = Upload {
            name: self.copy.object(COMPLETE),
            content,
        };
        Ok((upload, self.copy))
    }
}

impl Copy {
    /// Whether the log up to there has all that this copy has. Parts behind a copy may be of earlier restore points,
    /// which had waited for the store.
    pub(crate) fn is_reached_by(&self, end: &End) -> bool {
        self.groups.iter().all(|(group, upto)| {
            group.parse().ok().and_then(|group| end.upto(group)) >= Some(*upto)
        })
    }

    fn object(&self, name: &str) -> String {
        format!("copies/{}/{name}", self.name)
    }

    fn part(&self, number: u64) -> String {
        self.object(&format!("{number:09}"))
    }

    /// The last index of a group's log that its rows contain. None: the group is younger.
    #[must_use]
    pub fn upto(&self, group: u32) -> Option<u64> {
        self.groups.get(&group.to_string()).copied()
    }
}

impl Archive {
    /// All complete copies, oldest first.
    ///
    /// # Errors
    /// If one cannot be read.
    pub async fn copies(&self) -> Result<Vec<Copy>, Problem> {
        let mut copies = Vec::new();
        for folder in self.list("copies").await? {
            let Some(name) = folder.name.rsplit('/').next() else {
                continue;
            };
            // This object is written last. A folder without it holds a copy that is unfinished, or partly removed.
            let object = format!("copies/{name}/{COMPLETE}");
            let Some(marker) = self.read::<Copy>(&object).await? else {
                continue;
            };
            if marker.content.name != name || marker.content.cluster != self.cluster() {
                return Err(Problem::damaged(
                    &self.path(&self.name(&object)),
                    "it is that of another copy",
                ));
            }

            copies.push(Copy {
                level: marker.level,
                key_name: marker.sealed.map(|sealed| sealed.key),
                ..marker.content
            });
        }

        copies.sort_by_key(|copy| (copy.after, copy.taken_ns));
        Ok(copies)
    }

    /// The path of a part, for messages.
    pub(super) fn path_of_part_of_copy(&self, copy: &Copy, number: u64) -> PathBuf {
        self.path(&self.name(&copy.part(number)))
    }

    /// Downloads one of the numbered objects, or parts, that hold a full copy's rows. Checks that it is the one that
    /// the copy lists, and returns its blocks. If it is encrypted (`sealed`) and there is no key, only its checksum is
    /// compared, and the result is empty.
    pub(super) async fn part_of_copy(
        &self,
        copy: &Copy,
        number: u64,
    ) -> Result<Vec<Block>, Problem> {
        let path = self.path_of_part_of_copy(copy, number);
        let part: Object<Part> = self
            .read(&copy.part(number))
            .await?
            .ok_or_else(|| Problem::damaged(&path, "it is missing"))?;

        let sum = usize::try_from(number - 1)
            .ok()
            .and_then(|place| copy.parts.get(place));
        if Some(&part.sum) != sum || part.content.copy != copy.name || part.content.number != number
        {
            return Err(Problem::damaged(&path, "it is another part of the archive"));
        }

        if part.sealed.is_some() && self.key().is_none() {
            Ok(Vec::new())
        } else {
            part.blocks(&path, self.key())
        }
    }

    /// Removes a full copy. The object that marks it as complete goes first, so that no restore uses a partial copy.
    pub(super) async fn remove_copy(&self, folder: &str) -> Result<(), Problem> {
        let complete = self.name(&format!("copies/{folder}/{COMPLETE}"));
        self.delete(&complete).await?;

        // Check that the marker is gone. If the store has lost the delete, the copy would look complete without its
        // rows.
        let size = self
            .store
            .size(&complete)
            .await
            .map_err(|error| self.failed(&complete, &error))?;
        if size.is_some() {
            return Err(self.failed(
                &complete,
                &StoreError::Failed("it was deleted, and is still there".into()),
            ));
        }

        for part in self.list(&format!("copies/{folder}")).await? {
            self.delete(&part.name).await?;
        }
        Ok(())
    }
}
