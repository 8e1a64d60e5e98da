//! Finds a run by its id. Most ids begin with the time of their start, so the search begins on that day.
//!
//! A lookup leaves an index of the batches that it had to read: four bytes for each run. The next one reads only those
//! that the index names for its run, and those that have arrived since. A lookup that is cancelled keeps its progress.

use std::collections::BTreeSet;

use bytes::Bytes;
use mainstay_api::record::VisibilityRecord;
use mainstay_base::{Knob, RunId, sometimes};
use mainstay_runtime::try_join_all;
use xxhash_rust::xxh3::xxh3_64;

use super::location::{Batch, Pairs, day_of, description_key};
use super::run::ArchivedRun;
use super::{Location, NamespaceFolder};
use crate::Problem;

const INDEXED_TOGETHER: Knob<usize> = Knob::new("archival: batches of an index", 64, &[1, 3]);
/// How many days are listed at once, after the first. A search for a missing run is mostly waiting for these listings.
const DAYS_TOGETHER: Knob<usize> = Knob::new("archival: days that are listed together", 16, &[1]);
/// How much memory an index needs while it is decoded, as a multiple of its size in the store.
const INDEX_EXPANSION: usize = 8;

/// What an index stores of a run id. A collision only makes a lookup read one more batch.
fn fingerprint(run_id: &[u8]) -> [u8; 4] {
    (xxh3_64(run_id) as u32).to_be_bytes()
}

/// Orders the days by how likely it is that a run closed on them. `days` come newest first.
fn days_to_search(mut days: Vec<String>, run_id: &str) -> Vec<String> {
    let Some(start) = run_id.parse().ok().and_then(RunId::time) else {
        return days;
    };

    // The search goes forward from the day in the id, and then backward. No day is left out, since the id of a child
    // or of a migrated run is dated by another clock than its close, and that clock may have been far ahead.
    let start_day = day_of(start.as_nanos());
    let since_start = days.partition_point(|day| *day >= start_day);
    days[..since_start].reverse();
    days
}

/// A search for one run.
struct Search<'a> {
    folder: &'a NamespaceFolder,
    workflow_id: &'a str,
    run_id: &'a str,
    /// The last day with runs, to which batches are still added.
    newest_day: Option<String>,
    /// Why a batch that may have the run could not be read.
    unreadable: Option<Problem>,
}

/// The batches of one day that may have a run.
struct Candidates {
    /// Those that an index names for the run come first, then those that no index covers.
    batches: Vec<Batch>,
    /// The stems of the batches that an index names for the run.
    indexed: BTreeSet<Vec<u8>>,
}

impl Location {
    /// The encoded events of an archived run. `None` if it is not in archival.
    ///
    /// # Errors
    /// If the store is unreachable, or an object that may have the run is damaged or in a cold tier.
    pub async fn history(
        &self,
        folder: &NamespaceFolder,
        workflow_id: &str,
        run_id: &str,
    ) -> Result<Option<Vec<Bytes>>, Problem> {
        let run = self.find(folder, workflow_id, run_id).await?;
        Ok(run.map(|run| run.events))
    }

    /// Searches the archived batches for a run. `None` if it is not in archival.
    ///
    /// On the way it writes indexes with a fingerprint of each run id in the batches that it has read, so that later
    /// lookups can skip those batches.
    pub(super) async fn find(
        &self,
        folder: &NamespaceFolder,
        workflow_id: &str,
        run_id: &str,
    ) -> Result<Option<ArchivedRun>, Problem> {
        let days = self.days(folder).await?;
        let mut search = Search {
            folder,
            workflow_id,
            run_id,
            newest_day: days.first().cloned(),
            unreadable: None,
        };

        // Most runs close on the day of their start, so that day is searched alone.
        let days = days_to_search(days, run_id);
        let (likeliest, others) = days.split_at(days.len().min(1));
        for days in std::iter::once(likeliest).chain(others.chunks(DAYS_TOGETHER.get())) {
            // All listings end before a batch is read. One that was suspended could hold the memory that the batch waits for.
            let mut listings = Vec::new();
            for day in days {
                listings.push(self.candidates(folder, day, run_id));
            }
            let candidates_by_day = try_join_all(listings).await?;

            for (day, candidates) in days.iter().zip(candidates_by_day) {
                if let Some(run) = self.search_day(&mut search, day, candidates).await? {
                    return Ok(Some(run));
                }
            }
        }

        // The run is only known to be absent if every batch could be read. A network share that was unmounted
        // meanwhile looks empty, so the location is checked again too.
        if let Some(problem) = search.unreadable {
            return Err(problem);
        }
        self.check().await?;
        Ok(None)
    }

    /// Reads the rows of a day's candidates until one has the run, and indexes the batches that no index covers.
    async fn search_day(
        &self,
        search: &mut Search<'_>,
        day: &str,
        Candidates { batches, indexed }: Candidates,
    ) -> Result<Option<ArchivedRun>, Problem> {
        let folder = search.folder;
        let run_id = search.run_id;
        let day_folder = format!("{}/{day}", folder.0);
        let mut index = Pairs::new();

        for Batch { stem, .. } in batches {
            let name = format!("{stem}.rows");
            let (rows, memory) = match self.read(folder, &name).await {
                // An unreadable batch must not hide the runs of other batches.
                Err(problem @ (Problem::Damaged { .. } | Problem::Cold(_))) => {
                    search.unreadable = Some(problem);
                    continue;
                }
                read => read?,
            };
            let row = rows
                .iter()
                .find(|(id, _)| id == run_id.as_bytes())
                .map(|(_, row)| self.decode_row(&name, row))
                .transpose()?;
            if !indexed.contains(stem.as_bytes()) && !rows.is_empty() {
                index.push((
                    stem.clone().into_bytes(),
                    rows.iter().flat_map(|(id, _)| fingerprint(id)).collect(),
                ));
            }
            drop((rows, memory));

            if let Some(row) = row
                && row.workflow_id == search.workflow_id
                && let Some(run) = self.read_run(folder, &stem, row).await?
            {
                return Ok(Some(run));
            }

            if index.len() >= INDEXED_TOGETHER.get() {
                self.write_index(&day_folder, std::mem::take(&mut index))
                    .await;
            }
        }

        // The newest day still grows, so indexing its remainder each time would leave an index for each batch.
        let is_newest = search.newest_day.as_deref() == Some(day);
        if !is_newest && !index.is_empty() {
            self.write_index(&day_folder, index).await;
        }
        Ok(None)
    }

    /// Reads the run of a row from the batch with this stem. `None` if a lifecycle rule has deleted the batch's histories.
    async fn read_run(
        &self,
        folder: &NamespaceFolder,
        stem: &str,
        row: VisibilityRecord,
    ) -> Result<Option<ArchivedRun>, Problem> {
        let (pairs, memory) = self.read(folder, &format!("{stem}.histories")).await?;

        let description_key = description_key(&row.run_id);
        let mut events = Vec::new();
        let mut description = None;
        for (key, value) in pairs {
            if key == row.run_id.as_bytes() {
                events.push(value);
            } else if key == description_key {
                description = Some(value);
            }
        }

        if events.is_empty() {
            return Ok(None);
        }
        Ok(Some(ArchivedRun {
            row,
            events,
            description,
            _memory: memory,
        }))
    }

    /// Lists the batches of a day that may have a run. An index has the fingerprints of the run ids of some batches:
    /// those with the run's fingerprint come first, and those without it are left out. Batches in no index follow. An
    /// index that cannot be read is ignored.
    async fn candidates(
        &self,
        folder: &NamespaceFolder,
        day: &str,
        run_id: &str,
    ) -> Result<Candidates, Problem> {
        let entries = self.entries(&format!("{}/{day}", folder.0)).await?;
        let wanted = fingerprint(run_id.as_bytes());

        let mut with_run = BTreeSet::new();
        let mut without_run = BTreeSet::new();
        for entry in &entries {
            let stored_bytes = usize::try_from(entry.bytes.unwrap_or(0)).unwrap_or(usize::MAX);
            let estimated_bytes = stored_bytes.saturating_mul(INDEX_EXPANSION);
            if entry.name.ends_with(".index")
                && let Ok((index, _memory)) = self
                    .read_of_size(folder, &entry.name, estimated_bytes)
                    .await
            {
                for (stem, fingerprints) in index {
                    if fingerprints.as_chunks().0.contains(&wanted) {
                        with_run.insert(stem);
                    } else {
                        without_run.insert(stem);
                    }
                }
            }
        }
        sometimes!(!with_run.is_empty(), "archival: run found by an index");

        let mut batches = Batch::among(&entries);
        batches.retain(|batch| !without_run.contains(batch.stem.as_bytes()));
        batches.sort_by_key(|batch| !with_run.contains(batch.stem.as_bytes()));
        Ok(Candidates {
            batches,
            indexed: with_run,
        })
    }

    /// Uploads an index of some batches of a day. Errors are ignored, since a reader may have no
    /// permission to write.
    async fn write_index(&self, day: &str, index: Pairs) {
        let stems: Vec<u8> = index.iter().flat_map(|(stem, _)| stem).copied().collect();
        if let Ok(upload) = self.pack(format!("{day}/{:016x}.index", xxh3_64(&stems)), index) {
            let _written = self.create(&upload).await;
        }
    }
}
