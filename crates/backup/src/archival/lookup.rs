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

fn fingerprint(run_id: &[u8]) -> [u8; 4] {
    (xxh3_64(run_id) as u32).to_be_bytes()
}

/// The time in a UUID of version 7.
fn start_ns(run_id: &str) -> Option<i64> {
    let millis = run_id.get(..15)?.strip_suffix("-7")?.replace('-', "");
    i64::from_str_radix(&millis, 16)
        .ok()?
        .checked_mul(1_000_000)
}

impl Location {
    /// The encoded events of a run. None if it is not archived.
    ///
    /// # Errors
    /// If the store is unreachable, or an object that may have the run is damaged or in a cold tier.
    pub async fn history(
        &self,
        folder: &NamespaceFolder,
        workflow_id: &str,
        run_id: &str,
    ) -> Result<Option<Vec<Bytes>>, Problem> {
        let mut unreadable = None;
        let mut days = self.days(folder).await?;
        let (last, start) = (
            days.first().cloned(),
            day_of(start_ns(run_id).unwrap_or(i64::MAX)),
        );
        let since_start = days.partition_point(|day| *day >= start);
        days[..since_start].reverse();
        for day in days {
            let is_last = Some(&day) == last.as_ref();
            let day = format!("{}/{day}", folder.0);
            let (batches, indexed) = self.candidates(folder, &day, run_id).await?;
            let mut index = Pairs::new();
            for Batch { stem, .. } in batches {
                let name = format!("{stem}.rows");
                let (rows, memory) = match self.read(folder, &name).await {
                    // It must not hide the runs of other batches.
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
                if row
                    .transpose()?
                    .is_some_and(|row| row.workflow_id == workflow_id)
                {
                    let (all, _memory) = self.read(folder, &format!("{stem}.histories")).await?;
                    let events: Vec<_> = all
                        .into_iter()
                        .filter(|(id, _)| id == run_id.as_bytes())
                        .map(|it| it.1)
                        .collect();
                    if !events.is_empty() {
                        return Ok(Some(events));
                    }
                }
                if index.len() >= INDEXED_TOGETHER.get() {
                    self.write_index(&day, std::mem::take(&mut index)).await;
                }
            }
            // The last day still grows, and would get an index for each batch.
            if !is_last && !index.is_empty() {
                self.write_index(&day, index).await;
            }
        }
        unreadable.map_or(Ok(None), Err)
    }

    /// The batches of a day that may have a run, and the names of those among them that are indexed.
    async fn candidates(
        &self,
        folder: &NamespaceFolder,
        day: &str,
        run_id: &str,
    ) -> Result<(Vec<Batch>, BTreeSet<Vec<u8>>), Problem> {
        let (entries, wanted) = (self.entries(day).await?, fingerprint(run_id.as_bytes()));
        let (mut with, mut without) = (BTreeSet::new(), BTreeSet::new());
        for entry in &entries {
            if entry.name.ends_with(".index")
                && let Ok((index, _memory)) = self.read(folder, &entry.name).await
            {
                for (stem, runs) in index {
                    if runs.as_chunks().0.contains(&wanted) {
                        &mut with
                    } else {
                        &mut without
                    }
                    .insert(stem);
                }
            }
        }
        sometimes!(!with.is_empty(), "archival: run found by an index");
        let mut batches = Batch::among(&entries);
        batches.retain(|batch| !without.contains(batch.stem.as_bytes()));
        batches.sort_by_key(|batch| !with.contains(batch.stem.as_bytes()));
        Ok((batches, with))
    }

    /// A reader may have no permission to write.
    async fn write_index(&self, day: &str, index: Pairs) {
        let stems: Vec<u8> = index.iter().flat_map(|(stem, _)| stem).copied().collect();
        if let Ok(upload) = self.pack(format!("{day}/{:016x}.index", xxh3_64(&stems)), index) {
            let _written = self.create(&upload).await;
        }
    }
}
