//! The names and the encoding of archival's objects.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use mainstay_api::record::NamespaceRecord;
use mainstay_base::{Knob, Timestamp, features, sometimes};
use mainstay_calendar::rfc3339;
use mainstay_consensus::put_row;
use mainstay_node::ExpiredRun;
use mainstay_runtime::{Quota, Reservation};
use prost::Message;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::archive::{Block, ListEntry, Store, StoreError, Upload, object};
use crate::{Key, Problem};

/// The name of the marker object, which identifies a location and the key that it needs.
const MARK: &str = "mainstay-archival";
/// The target size of a batch. A reader downloads a whole batch for one history.
pub(super) const BATCH_BYTES: Knob<usize> =
    Knob::new("archival: bytes of a batch", 4 << 20, &[1, 4 << 10]);
const BLOCK_BYTES: Knob<usize> = Knob::new("archival: bytes of a block", 1 << 20, &[1, 1_024]);
/// Characters of a namespace's name that its folder shows.
const SHOWN_MAX: usize = 64;

/// The content of an object: keys with their values, in order. A key may repeat.
pub(super) type Pairs = Vec<(Vec<u8>, Bytes)>;

#[derive(Serialize, Deserialize)]
struct Header {
    /// The object's own name. Readers check it, so that no object passes for one of another namespace.
    name: String,
}

/// The histories that archival has moved to an object store.
#[derive(Clone)]
pub struct Location {
    store: Arc<dyn Store>,
    key: Option<Key>,
    pub(super) memory: Quota,
}

/// Where the runs of a namespace are. One that is deleted and registered again has another folder.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NamespaceFolder(pub(super) String);

impl NamespaceFolder {
    /// The folder of this namespace.
    #[must_use]
    pub fn of(namespace: &NamespaceRecord) -> Self {
        Self(format!(
            "{}/{}",
            folder_of_name(&namespace.name),
            namespace.id
        ))
    }
}

/// The folder of all namespaces with this name. The name is shortened and made safe for a path, and
/// its hash keeps names apart that then look alike.
fn folder_of_name(name: &str) -> String {
    let shown: String = name
        .chars()
        .map(|c| if c.is_ascii_alphanumeric() { c } else { '-' })
        .take(SHOWN_MAX)
        .collect();
    format!("{shown}-{:016x}", xxh3_64(name.as_bytes()))
}

/// The day of a time in UTC, such as `2026-12-18`.
pub(super) fn day_of(nanos: i64) -> String {
    rfc3339(Timestamp::from_nanos(nanos.max(0)))
        .chars()
        .take(10)
        .collect()
}

/// The key of a run's description among the histories of a batch. Events have the bare run id as their key, and earlier
/// releases pass over every other key.
pub(super) fn description_key(run_id: &str) -> Vec<u8> {
    format!("{run_id}.description").into_bytes()
}

/// Runs that were uploaded together.
#[derive(Clone, Debug)]
pub(super) struct Batch {
    /// The name of its objects, without their extension.
    pub(super) stem: String,
    pub(super) last_close_ns: i64,
    pub(super) first_close_ns: i64,
}

impl Batch {
    /// The batches in the listing of a day, the last closed first.
    pub(super) fn among(entries: &[ListEntry]) -> Vec<Self> {
        let batch = |entry: &ListEntry| {
            let stem = entry.name.strip_suffix(".rows")?;
            let mut times = stem
                .rsplit('/')
                .next()?
                .split('_')
                .map(|time| time.parse().ok());
            Some(Self {
                stem: stem.to_owned(),
                last_close_ns: times.next()??,
                first_close_ns: times.next()??,
            })
        };
        entries.iter().rev().filter_map(batch).collect()
    }
}

impl Location {
    /// Sends no request yet. Readers reserve what they hold from `memory`.
    #[must_use]
    pub fn new(store: Arc<dyn Store>, key: Option<Key>, memory: Quota) -> Self {
        Self { store, key, memory }
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        PathBuf::from(self.store.address()).join(name)
    }

    /// Marks an empty location, or checks the key of one that is in use.
    pub(super) async fn prepare(&self) -> Result<(), Problem> {
        let entries = self.entries("").await?;
        let has_marker = entries.iter().any(|entry| entry.name == MARK);
        let has_files = entries.iter().any(|entry| entry.bytes.is_some());
        if has_files && !has_marker {
            return Err(Problem::OtherFiles(self.path("")));
        }
        self.create(&self.pack(MARK.into(), Vec::new())?).await
    }

    /// Checks the key, and that a directory is mounted. In a bucket a lifecycle rule may have deleted the marker, or moved
    /// it to a cold tier.
    ///
    /// # Errors
    /// If the key is wrong, a directory has no marker, or the store is unreachable.
    pub async fn check(&self) -> Result<(), Problem> {
        match self.download(MARK).await {
            Ok(Some(content)) => self.unpack(MARK, &content).map(drop),
            Ok(None) if self.store.address().contains("://") => Ok(()),
            Ok(None) => Err(Problem::NoArchival(self.path(""))),
            Err(Problem::Cold(_)) => Ok(()),
            Err(problem) => Err(problem),
        }
    }

    /// The folders of all namespaces that have had this name.
    ///
    /// # Errors
    /// If the store is unreachable.
    pub async fn folders(&self, name: &str) -> Result<Vec<NamespaceFolder>, Problem> {
        let entries = self.entries(&folder_of_name(name)).await?.into_iter();
        Ok(entries
            .filter(|entry| entry.bytes.is_none())
            .map(|entry| NamespaceFolder(entry.name))
            .collect())
    }

    /// The last type of every search attribute that a namespace had when its runs went to archival.
    ///
    /// # Errors
    /// If the store is unreachable, or an object is damaged.
    pub async fn attributes(
        &self,
        folder: &NamespaceFolder,
    ) -> Result<BTreeMap<String, i32>, Problem> {
        let mut types = BTreeMap::new();
        let mut seen_hashes = BTreeSet::new();

        // Names begin with the day, so this goes from the newest to the oldest.
        for entry in self.entries(&folder.0).await?.iter().rev() {
            let hash = entry
                .name
                .strip_suffix(".attributes")
                .and_then(|stem| stem.rsplit('.').next());
            let Some(hash) = hash else {
                continue;
            };
            // Objects with the same hash have the same types.
            if !seen_hashes.insert(hash.to_owned()) {
                continue;
            }

            let pairs = match self.read(folder, &entry.name).await {
                // An object in a cold storage tier cannot be read. Its runs are as old, and listing newer ones must
                // still work.
                Err(Problem::Cold(_)) => continue,
                read => read?.0,
            };
            for (name, kind) in pairs {
                let kind = kind.first().copied().map(i32::from).unwrap_or_default();
                types
                    .entry(String::from_utf8_lossy(&name).into_owned())
                    .or_insert(kind);
            }
        }
        Ok(types)
    }

    /// The days on which the runs in archival have closed, the last first.
    pub(super) async fn days(&self, folder: &NamespaceFolder) -> Result<Vec<String>, Problem> {
        let folders = self
            .entries(&folder.0)
            .await?
            .into_iter()
            .rev()
            .filter(|entry| entry.bytes.is_none());
        Ok(folders
            .filter_map(|entry| Some(entry.name.rsplit_once('/')?.1.to_owned()))
            .collect())
    }

    /// Lists a folder of the store, in the order of the names.
    pub(super) async fn entries(&self, folder: &str) -> Result<Vec<ListEntry>, Problem> {
        self.store
            .list(folder)
            .await
            .map_err(|error| error.at(self.path(folder)))
    }

    /// Encodes runs as one batch for each namespace and day of closing. Returns the objects in the
    /// order in which they must be created. `random` keeps the names of batches apart. CPU-intensive.
    pub(super) fn pack_runs(
        &self,
        runs: Vec<ExpiredRun>,
        random: u64,
    ) -> Result<Vec<Upload>, Problem> {
        let mut by_day: BTreeMap<String, Vec<ExpiredRun>> = BTreeMap::new();
        for run in runs {
            let day = format!(
                "{}/{}",
                NamespaceFolder::of(&run.namespace).0,
                day_of(run.row.close_ns)
            );
            by_day.entry(day).or_default().push(run);
        }

        let mut uploads = Vec::new();
        for (day, mut runs) in by_day {
            runs.sort_by_key(|run| run.row.close_ns);
            let Some((first, last)) = runs.first().zip(runs.last()) else {
                continue;
            };
            let stem = format!(
                "{day}/{:019}_{:019}_{random:016x}",
                last.row.close_ns, first.row.close_ns
            );

            // The types of the search attributes are stored too, so that filters can still be parsed after one is
            // removed.
            let types = &last.namespace.search_attributes;
            if !types.is_empty() {
                let name = format!(
                    "{day}.{:016x}.attributes",
                    xxh3_64(format!("{types:?}").as_bytes())
                );
                let pairs = types
                    .iter()
                    .map(|(name, kind)| (name.clone().into_bytes(), vec![*kind as u8].into()));
                uploads.push(self.pack(name, pairs.collect())?);
            }

            let mut histories = Vec::new();
            let mut rows = Vec::new();
            for ExpiredRun {
                row,
                history,
                description,
                ..
            } in runs
            {
                // Each event is a pair, so that no block has to hold a whole history.
                histories.extend(
                    history
                        .events
                        .into_iter()
                        .map(|event| (row.run_id.clone().into_bytes(), event)),
                );
                if let Some(description) = description {
                    histories.push((description_key(&row.run_id), description));
                }
                rows.push((row.run_id.clone().into_bytes(), row.encode_to_vec().into()));
            }

            // The rows go last, because they make the batch visible to readers.
            uploads.push(self.pack(format!("{stem}.histories"), histories)?);
            uploads.push(self.pack(format!("{stem}.rows"), rows)?);
        }
        Ok(uploads)
    }

    /// Encodes key-value pairs as an object with this name, in the backup archive's object format. The blocks of that
    /// format name a Raft group, which is always 0 here.
    pub(super) fn pack(&self, name: String, pairs: Pairs) -> Result<Upload, Problem> {
        let mut blocks = Vec::new();
        let mut rows = BytesMut::new();
        let count = pairs.len();
        for (number, (key, value)) in (1..).zip(pairs) {
            put_row(&mut rows, &key, &value);
            if rows.len() >= BLOCK_BYTES.get() || number == count {
                blocks.push(Block {
                    group: 0,
                    rows: rows.split().freeze(),
                });
            }
        }

        let header = Header { name };
        let (content, _) = object::write(&header, features::ARCHIVAL, &blocks, self.key.as_ref())?;
        Ok(Upload {
            name: header.name,
            content,
        })
    }

    /// Checks and decodes the object that was downloaded under this name.
    fn unpack(&self, name: &str, content: &Bytes) -> Result<Pairs, Problem> {
        let path = self.path(name);
        let object = object::read::<Header>(&path, content, self.key.as_ref())?;
        if object.content.name != name {
            return Err(Problem::damaged(&path, "it was written under another name"));
        }

        let mut pairs = Vec::new();
        for block in object.blocks(&path, self.key.as_ref())? {
            pairs.extend(block.pairs(&path)?);
        }
        Ok(pairs)
    }

    async fn download(&self, name: &str) -> Result<Option<Bytes>, Problem> {
        self.store
            .read(name)
            .await
            .map_err(|error| error.at(self.path(name)))
    }

    /// Downloads and decodes an object. Its size counts against the namespace's share of memory until
    /// the returned guard is dropped. An object that no longer exists is empty.
    pub(super) async fn read(
        &self,
        folder: &NamespaceFolder,
        name: &str,
    ) -> Result<(Pairs, Reservation), Problem> {
        self.read_of_size(folder, name, 2 * BATCH_BYTES.get()).await
    }

    /// As [`Self::read`], for an object that needs about `estimated_bytes` of memory.
    pub(super) async fn read_of_size(
        &self,
        folder: &NamespaceFolder,
        name: &str,
        estimated_bytes: usize,
    ) -> Result<(Pairs, Reservation), Problem> {
        // The size is not known yet, so wait for the estimate, and replace it afterwards.
        let estimate = self.memory.reserve(&folder.0, estimated_bytes).await;
        let pairs = match self.download(name).await? {
            Some(content) => self.unpack(name, &content)?,
            None => Pairs::new(),
        };

        let bytes = pairs
            .iter()
            .map(|(key, value)| key.len() + value.len())
            .sum();
        let guard = self.memory.force(&folder.0, bytes);
        drop(estimate);
        Ok((pairs, guard))
    }

    /// Creates an object, unless one with its name exists, and reads it back to verify it. An existing object counts as
    /// a success, since objects with the same name have the same content.
    pub(super) async fn create(&self, Upload { name, content }: &Upload) -> Result<(), Problem> {
        let existed = match self.store.create(name, content.clone()).await {
            Ok(()) => false,
            Err(StoreError::Exists) => true,
            Err(error) => return Err(error.at(self.path(name))),
        };

        let stored = match self.download(name).await {
            // An existing object in a cold storage tier cannot be read, but it was verified when it was created.
            Err(Problem::Cold(_)) if existed => return Ok(()),
            stored => stored?,
        };
        match stored {
            Some(stored) if stored == content => Ok(()),
            // The same content has other bytes if it was encrypted with another salt, so it only has to decode.
            Some(stored) => self.unpack(name, &stored).map(drop),
            None => {
                sometimes!("archival: the store lost an acknowledged object");
                Err(Problem::Lost(self.path(name)))
            }
        }
    }
}
