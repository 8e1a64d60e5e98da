//! Retention: deletes the full copies and log parts that no restore within the retention period needs.

use std::collections::BTreeSet;

use mainstay_base::sometimes;
use mainstay_base::time::NANOS_PER_DAY;

use super::Archive;
use crate::{Problem, series};

/// A copy that was not completed within this time will not be.
const ABANDONED_AFTER_NS: i64 = 7 * NANOS_PER_DAY;

/// What was removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExpiryStats {
    /// Full copies, also those that were never completed.
    pub copies: u64,
    /// Parts of the log.
    pub parts: u64,
    /// The first restore point to which one can restore now, in nanoseconds since 1970. None: there is no complete
    /// copy.
    pub first_ns: Option<i64>,
}

/// What is to be removed. Uploads and full copies that begin later never need any of it, so they may run meanwhile.
#[derive(Clone, Debug)]
pub(crate) struct Expiry {
    /// The folders of full copies.
    copies: Vec<String>,
    /// The first part of the log that stays.
    first_part: u64,
    /// The first restore point that stays, in nanoseconds since 1970.
    pub(crate) first_ns: i64,
}

impl Archive {
    /// Removes what no restore to this time or a later one needs. One full copy always stays.
    ///
    /// # Errors
    /// If something cannot be read or removed. What was removed until then is of no use.
    pub async fn expire(&self, keep_from_ns: i64, now_ns: i64) -> Result<ExpiryStats, Problem> {
        match self.plan_expiry(keep_from_ns, now_ns).await? {
            Some(expiry) => self.remove(expiry).await,
            None => Ok(ExpiryStats::default()),
        }
    }

    /// Finds what [`Archive::expire`] removes, and changes nothing. None: there is no complete copy.
    pub(crate) async fn plan_expiry(
        &self,
        keep_from_ns: i64,
        now_ns: i64,
    ) -> Result<Option<Expiry>, Problem> {
        let copies = self.copies().await?;
        // The oldest copy to keep is the one from which a restore to `keep_from_ns` starts.
        let Some(first) = copies
            .iter()
            .rfind(|copy| copy.taken_ns <= keep_from_ns)
            .or(copies.first())
        else {
            return Ok(None);
        };

        let complete: BTreeSet<&str> = copies.iter().map(|copy| copy.name.as_str()).collect();
        let old: BTreeSet<&str> = copies
            .iter()
            .filter(|copy| copy.taken_ns < first.taken_ns)
            .map(|copy| copy.name.as_str())
            .collect();
        let abandoned_before = series::name(now_ns.saturating_sub(ABANDONED_AFTER_NS));

        let mut expiry = Expiry {
            copies: Vec::new(),
            first_part: first.after,
            first_ns: first.taken_ns,
        };
        for folder in self.list("copies").await? {
            let Some(name) = folder.name.rsplit('/').next() else {
                continue;
            };
            // An incomplete copy counts as abandoned once it is older than `ABANDONED_AFTER_NS`.
            // Names sort chronologically.
            let is_abandoned = !complete.contains(name) && name < abandoned_before.as_str();
            if old.contains(name) || is_abandoned {
                expiry.copies.push(name.to_owned());
            }
        }
        Ok(Some(expiry))
    }

    /// Carries out a planned expiry. The copies go first, so that no complete copy ever lacks its log.
    pub(crate) async fn remove(&self, expiry: Expiry) -> Result<ExpiryStats, Problem> {
        for folder in &expiry.copies {
            self.remove_copy(folder).await?;
        }
        let copies = expiry.copies.len() as u64;
        let parts = self.remove_parts_before(expiry.first_part).await?;

        sometimes!(
            copies > 0 && parts > 0,
            "archive: a full copy and its log expired"
        );
        Ok(ExpiryStats {
            copies,
            parts,
            first_ns: Some(expiry.first_ns),
        })
    }
}
