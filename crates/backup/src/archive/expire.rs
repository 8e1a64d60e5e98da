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

impl Archive {
    /// Removes what no restore to this time or a later one needs. One full copy always stays.
    ///
    /// # Errors
    /// If something cannot be read or removed. What was removed until then is of no use.
    pub async fn expire(&self, keep_from_ns: i64, now_ns: i64) -> Result<ExpiryStats, Problem> {
        let copies = self.copies().await?;
        let Some(first) = copies.iter().rfind(|copy| copy.taken_ns <= keep_from_ns).or(copies.first()) else {
            return Ok(ExpiryStats::default());
        };
        let complete: BTreeSet<&str> = copies.iter().map(|copy| copy.name.as_str()).collect();
        let old: BTreeSet<&str> =
            copies.iter().filter(|copy| copy.taken_ns < first.taken_ns).map(|copy| copy.name.as_str()).collect();
        let abandoned = series::name(now_ns.saturating_sub(ABANDONED_AFTER_NS));
        let mut expired = ExpiryStats { first_ns: Some(first.taken_ns), ..ExpiryStats::default() };
        for folder in self.list("copies").await? {
            let Some(name) = folder.name.rsplit('/').next() else { continue };
            // Names sort chronologically.
            if old.contains(name) || (!complete.contains(name) && name < abandoned.as_str()) {
                self.remove_copy(name).await?;
                expired.copies += 1;
            }
        }
        expired.parts = self.remove_parts_before(first.after).await?;
        sometimes!(expired.copies > 0 && expired.parts > 0, "archive: a full copy and its log expired");
        Ok(expired)
    }
}
