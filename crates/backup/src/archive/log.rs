//! The archived log: a hash chain of parts numbered from 1, each with the checksum of the one before.
//!
//! A part has what all groups logged up to a restore point. If that is too much for one object, there are several, and
//! only the last one completes the restore point. If something was never archived, the numbers go on, but a new
//! *unbroken* log begins, and with it a full copy.

use std::collections::BTreeMap;
use std::path::PathBuf;

use mainstay_base::{Knob, features};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::object::{self, Block, Object};
use super::{Archive, ListEntry, PART_BYTES, Upload};
use crate::Problem;
use crate::manifest::checksum;

/// How many parts of the log share a folder.
const PARTS_PER_FOLDER: Knob<u64> = Knob::new("archive: log parts in a folder", 1000, &[2, 10]);

/// How far a group is archived.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    /// Its number.
    pub group: u32,
    /// The last index of its log.
    pub upto: u64,
    /// The last index with a command. With `xxh3` it shows whether a node's log is the one that was
    /// archived.
    pub last: u64,
    /// The checksum of the command at `last`.
    pub xxh3: String,
}

/// The header of a part of the log. That of the last part says where the log ends.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct End {
    /// The id of the archived cluster.
    pub cluster: String,
    /// The number of the part.
    pub number: u64,
    /// From this number on nothing is missing.
    pub unbroken_since: u64,
    /// The checksum of the part before; empty if it is the first one of an unbroken log.
    pub previous: String,
    /// The time of the restore point, in nanoseconds since 1970.
    pub taken_ns: i64,
    /// Whether everything up to that restore point is there, and not only a beginning.
    pub is_complete: bool,
    /// Whether all groups were fenced at that restore point, so that nothing was acknowledged after it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_fenced: bool,
    /// The cluster whose promotion has closed the log with this part.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub successor: Option<String>,
    /// The seconds for which the cluster works on after it last found the archive open. None: it has no lease.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease_s: Option<u64>,
    /// The [identity](super::Store::identity) of the part before, as the writer of this one saw it. In a replica it is another.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous_identity: Option<String>,
    /// All groups, in the order of their numbers.
    pub groups: Vec<Group>,
    /// The part's own checksum.
    #[serde(skip)]
    pub sum: String,
    /// The name of the key that the part needs.
    #[serde(skip)]
    pub key_name: Option<String>,
}

/// The next part of a log, while it is filled.
#[derive(Clone, Debug)]
pub struct Next {
    pub(crate) end: End,
    blocks: Vec<Block>,
    bytes: usize,
}

impl End {
    /// Begins an unbroken log behind the part with this number, with groups as a full copy has them. Its first part has
    /// no commands: it claims the number, so that two writers cannot begin different logs under it.
    #[must_use]
    pub fn begin(cluster: &str, number: u64, groups: impl IntoIterator<Item = (u32, u64)>) -> Next {
        let groups = groups.into_iter().map(|(group, upto)| Group {
            group,
            upto,
            ..Group::default()
        });
        let end = Self {
            cluster: cluster.to_owned(),
            number: number + 1,
            unbroken_since: number + 1,
            groups: groups.collect(),
            ..Self::default()
        };
        Next {
            end,
            blocks: Vec::new(),
            bytes: 0,
        }
    }

    /// How far a group is archived. None: not at all.
    #[must_use]
    pub fn upto(&self, group: u32) -> Option<u64> {
        self.groups
            .iter()
            .find(|archived| archived.group == group)
            .map(|archived| archived.upto)
    }

    /// Begins the next part.
    #[must_use]
    pub fn next(&self) -> Next {
        let end = Self {
            number: self.number + 1,
            previous: self.sum.clone(),
            is_complete: false,
            is_fenced: false,
            previous_identity: None,
            ..self.clone()
        };
        Next {
            end,
            blocks: Vec::new(),
            bytes: 0,
        }
    }
}

impl Next {
    /// Adds a group's encoded commands to this part of the log, and records that the group is archived up to the index
    /// `upto`. That may be beyond the last command, since Raft's own entries are not archived.
    ///
    /// # Errors
    /// If they cannot be read, or do not lie in order between the archived position and `upto`.
    pub fn add(&mut self, group: u32, upto: u64, commands: bytes::Bytes) -> Result<(), Problem> {
        let block = Block {
            group,
            rows: commands,
        };
        let mut commands = block.commands("the server's log".as_ref())?;
        let archived = self.end.upto(group).unwrap_or_default();

        // Positions only rise. An error rather than an assertion, since the commands may come from another node.
        let positions = [archived]
            .into_iter()
            .chain(commands.iter().map(|(index, _)| *index));
        if !positions.clone().is_sorted_by(|one, next| one < next) || positions.max() > Some(upto) {
            return Err(Problem::Incomplete("its log entries are out of order"));
        }

        // Groups are kept in the order of their numbers. A new one is inserted in its place.
        let groups = &mut self.end.groups;
        let slot = groups
            .iter()
            .position(|other| other.group >= group)
            .unwrap_or(groups.len());
        let is_new = groups.get(slot).is_none_or(|other| other.group != group);
        if is_new {
            groups.insert(
                slot,
                Group {
                    group,
                    ..Group::default()
                },
            );
        }
        if let Some(position) = groups.get_mut(slot) {
            position.upto = upto;
            // The last command's index and checksum let a later archiver check that its log has not diverged from the
            // archive.
            if let Some((index, command)) = commands.pop() {
                position.last = index;
                position.xxh3 = checksum_of(&command);
            }
        }

        if !block.rows.is_empty() {
            self.bytes += block.rows.len();
            self.blocks.push(block);
        }
        assert_eq!(
            self.end.upto(group),
            Some(upto),
            "a group has one position in a part"
        );
        Ok(())
    }

    /// Whether no more should be added.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.bytes >= PART_BYTES.get()
    }
}

/// The checksum of a command, as the log has it.
#[must_use]
pub fn checksum_of(command: &[u8]) -> String {
    checksum(xxh3_64(command))
}

/// The name of a part of the log, below the folder of its cluster.
pub(super) fn name(number: u64) -> String {
    format!("log/{:06}/{number:09}", number / PARTS_PER_FOLDER.get())
}

/// The number in the name of a part or folder.
fn number(entry: &ListEntry) -> Option<u64> {
    entry.name.rsplit('/').next()?.parse().ok()
}

impl Archive {
    /// Where the log ends. None: there is none yet.
    ///
    /// # Errors
    /// If it cannot be read.
    pub async fn end(&self) -> Result<Option<End>, Problem> {
        let Some(last) = self.last_number().await? else {
            return Ok(None);
        };
        Ok(Some(self.part(last).await?.end()))
    }

    /// Lists the log to find the number of its last part. `None` if it has no part.
    pub(crate) async fn last_number(&self) -> Result<Option<u64>, Problem> {
        let folders = self.list("log").await?;
        // In a store that is a directory, the last folder may be empty.
        for folder in folders.iter().rev().filter_map(number) {
            let parts = self.list(&format!("log/{folder:06}")).await?;
            if let Some(last) = parts.iter().filter_map(number).max() {
                return Ok(Some(last));
            }
        }
        Ok(None)
    }

    /// Encodes the next part of the log for upload. `is_complete` says whether it is the last part of its restore
    /// point, and `level` is the feature level. Also returns where the log will end once it is uploaded. CPU-intensive.
    ///
    /// # Errors
    /// If it cannot be encrypted.
    pub fn pack(
        &self,
        next: Next,
        taken_ns: i64,
        is_complete: bool,
        level: u32,
    ) -> Result<(Upload, End), Problem> {
        debug_assert!(
            next.blocks
                .iter()
                .all(|block| next.end.upto(block.group).is_some()),
            "a part records the position of every group that it has commands of"
        );

        // Clocks of two nodes differ; the log's time never runs back.
        let taken_ns = taken_ns.max(next.end.taken_ns);
        let end = End {
            taken_ns,
            is_complete,
            ..next.end
        };

        let (content, sum) = object::write(&end, level, &next.blocks, self.key())?;
        let upload = Upload {
            name: name(end.number),
            content,
        };
        Ok((upload, End { sum, ..end }))
    }

    /// Downloads a part of the log. Fails if it is missing, or has a feature level that this release
    /// does not know.
    pub(crate) async fn part(&self, number: u64) -> Result<Object<End>, Problem> {
        let path = self.path_of_part(number);
        let (part, _) = self
            .part_of_any_level(number)
            .await?
            .ok_or_else(|| Problem::damaged(&path, "it is missing"))?;
        if part.level > features::NEWEST {
            return Err(Problem::TooNew {
                path,
                release: part.release,
            });
        }
        Ok(part)
    }

    /// A part that this release may not be able to apply, and its bytes. None: it does not exist.
    pub(crate) async fn part_of_any_level(
        &self,
        number: u64,
    ) -> Result<Option<(Object<End>, Upload)>, Problem> {
        let name = name(number);
        let path = self.path_of_part(number);
        let Some(content) = self.download(&name).await? else {
            return Ok(None);
        };

        let part = object::read_up_to_level::<End>(&path, &content, self.key(), u32::MAX)?;
        if part.content.number != number || part.content.cluster != self.cluster {
            return Err(Problem::damaged(&path, "it is another part of the archive"));
        }
        Ok(Some((part, Upload { name, content })))
    }

    /// The path of a part, for messages.
    pub(crate) fn path_of_part(&self, number: u64) -> PathBuf {
        self.path(&self.name(&name(number)))
    }

    /// All parts from a number on, with their sizes.
    ///
    /// # Errors
    /// If the request to the object store fails.
    pub async fn parts_from(&self, first: u64) -> Result<BTreeMap<u64, u64>, Problem> {
        let mut parts = BTreeMap::new();
        let folders = self.list("log").await?;
        for folder in folders.iter().filter_map(number) {
            if folder < first / PARTS_PER_FOLDER.get() {
                continue;
            }
            let entries = self.list(&format!("log/{folder:06}")).await?;
            parts.extend(
                entries
                    .iter()
                    .filter_map(|part| Some((number(part)?, part.bytes?))),
            );
        }

        // The first folder may also have earlier parts.
        Ok(parts.split_off(&first))
    }

    /// Removes the parts before the number `first`, oldest first. Returns how many it removed.
    pub(crate) async fn remove_parts_before(&self, first: u64) -> Result<u64, Problem> {
        let mut removed = 0;
        let parts = self.parts_from(0).await?;
        for part in parts.into_keys().filter(|part| *part < first) {
            self.delete(&self.name(&name(part))).await?;
            removed += 1;
        }
        Ok(removed)
    }
}

impl Object<End> {
    /// Where the log ends with this part.
    pub(crate) fn end(&self) -> End {
        let key_name = self.sealed.as_ref().map(|sealed| sealed.key.clone());
        End {
            sum: self.sum.clone(),
            key_name,
            ..self.content.clone()
        }
    }
}
