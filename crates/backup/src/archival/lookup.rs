//! Finds the history of a run by its id. Most ids begin with the time of their start, so the search begins on that day.
//!
//! A lookup leaves an index of the batches that it had to read: four bytes for each run. The next one reads only those
//! that the index names for its run, and those that have arrived since. A lookup that is cancelled keeps its progress.

use std::collections::BTreeSet;

use bytes::Bytes;
use mainstay_base::{Knob, sometimes};
use xxhash_rust::xxh3::xxh3_64;

use super::location::{Batch, Pairs, day_of};
use super::{Location, NamespaceFolder};
use crate::Problem;

const INDEXED_TOGETHER: Knob<usize> = Knob::new("archival: batches of an index", 64, &[1, 3]);

/// What an index stores of a run id. A collision only makes a lookup read one more batch.
fn fingerprint(run_id: &[u8]) -> [u8; 4] {
    (xxh3_64(run_id) as u32).to_be_bytes()
}

/// The time in a run id, in nanoseconds since 1970. `None` unless it is a UUID of version 7.
fn start_ns(run_id: &str) -> Option<i64> {
    let millis = run_id.get(..15)?.strip_suffix("-7")?.replace('-', "");
    i64::from_str_radix(&millis, 16)
        .ok()?
        .checked_mul(1_000_000)
}

/// The batches of one day that may have a run.
struct Candidates {
    /// Those that an index names for the run come first, then those that no index covers.
    batches: Vec<Batch>,
    /// The stems of the batches that an index names for the run.
    indexed: BTreeSet<Vec<u8>>,
}

impl Location {
    /// Searches the archived batches for a run, and returns its encoded events. `None` if it is not in archival.
    ///
    /// On the way it writes indexes with a fingerprint of each run id in the batches that it has read, so that later
    /// lookups can skip those batches.
    ///
    /// # Errors
    /// If the store is unreachable, or an object that may have the run is damaged or in a cold tier.
    pub async fn history(
        &self,
        folder: &NamespaceFolder,
        workflow_id: &str,
        run_id: &str,
    ) -> Result<Option<Vec<Bytes>>, Problem> {
        // Search forward from the day on which the run started, and then backward from there. The days come newest
        // first. If the id has no start time, the whole search goes backward.
        let mut days = self.days(folder).await?;
        let last_day = days.first().cloned();
        let start_day = day_of(start_ns(run_id).unwrap_or(i64::MAX));
        let since_start = days.partition_point(|day| *day >= start_day);
        days[..since_start].reverse();

        let mut unreadable = None;
        for day in days {
            let is_last = Some(&day) == last_day.as_ref();
            let day = format!("{}/{day}", folder.0);
            // `indexed` has the batches that an index names for this run, which need no further index. A batch's
            // stem is the name of its objects without the extension.
            let Candidates { batches, indexed } = self.candidates(folder, &day, run_id).await?;
            let mut index = Pairs::new();

            for Batch { stem, .. } in batches {
                let name = format!("{stem}.rows");
                let (rows, memory) = match self.read(folder, &name).await {
                    // An unreadable batch must not hide the runs of other batches.
                    Err(problem @ (Problem::Damaged { .. } | Problem::Cold(_))) => {
                        unreadable = Some(problem);
                        continue;
                    }
                    read => read?,
                };
                let row = rows
                    .iter()
                    .find(|(id, _)| id == run_id.as_bytes())
                    .map(|(_, row)| self.decode_row(&name, row));
                if !indexed.contains(stem.as_bytes()) && !rows.is_empty() {
                    index.push((
                        stem.clone().into_bytes(),
                        rows.iter().flat_map(|(id, _)| fingerprint(id)).collect(),
                    ));
                }
                drop((rows, memory));

                let is_match = row
                    .transpose()?
                    .is_some_and(|row| row.workflow_id == workflow_id);
                if is_match {
                    let events = self.events_of_run(folder, &stem, run_id).await?;
                    if !events.is_empty() {
                        return Ok(Some(events));
                    }
                }

                if index.len() >= INDEXED_TOGETHER.get() {
                    self.write_index(&day, std::mem::take(&mut index)).await;
                }
            }

            // The newest day still grows, so indexing its remainder each time would leave an index for each batch.
            if !is_last && !index.is_empty() {
                self.write_index(&day, index).await;
            }
        }

        // The run is only known to be absent if every batch could be read.
        match unreadable {
            Some(problem) => Err(problem),
            None => Ok(None),
        }
    }

    /// Reads the events of one run from the batch with this stem.
    async fn events_of_run(
        &self,
        folder: &NamespaceFolder,
        stem: &str,
        run_id: &str,
    ) -> Result<Vec<Bytes>, Problem> {
        let (events, _memory) = self.read(folder, &format!("{stem}.histories")).await?;
        Ok(events
            .into_iter()
            .filter(|(id, _)| id == run_id.as_bytes())
            .map(|(_, event)| event)
            .collect())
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
        let entries = self.entries(day).await?;
        let wanted = fingerprint(run_id.as_bytes());

        let mut with_run = BTreeSet::new();
        let mut without_run = BTreeSet::new();
        for entry in &entries {
            if entry.name.ends_with(".index")
                && let Ok((index, _memory)) = self.read(folder, &entry.name).await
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
