//! Archive verification: reads every object, checks checksums and the chain of log parts, and summarizes the content.

use futures_util::{StreamExt, TryStreamExt, stream};

use super::{Archive, READ_AHEAD, Span};
use crate::Problem;

/// What an intact archive contains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchiveSummary {
    /// The recovery windows.
    pub spans: Vec<Span>,
    /// Full copies.
    pub copies: usize,
    /// Parts of the log.
    pub parts: usize,
    /// Bytes of all of it.
    pub bytes: u64,
    /// Whether all content was decoded. False if it is encrypted and no key was given, so that only
    /// checksums were compared.
    pub is_opened: bool,
}

impl Archive {
    /// Reads and checks every object that a restore may need, and summarises the archive. Without the key, encrypted
    /// blocks are not decoded, and the summary's `is_opened` is false.
    ///
    /// # Errors
    /// If one is missing or damaged.
    pub async fn verify(&self) -> Result<ArchiveSummary, Problem> {
        let copies = self.copies().await?;
        for copy in &copies {
            let parts = stream::iter(1..=copy.parts.len() as u64)
                .map(|number| self.part_of_copy(copy, number));
            parts
                .buffered(READ_AHEAD.get())
                .try_for_each(async |_| Ok(()))
                .await?;
        }

        let first = copies.first().map_or(1, |copy| copy.after);
        let parts = self.parts_from(first).await?;
        let last = parts.keys().next_back().copied().unwrap_or_default();
        let mut previous_sum = None;
        let mut is_opened =
            self.key().is_some() || copies.iter().all(|copy| copy.key_name.is_none());
        let mut read = stream::iter(first..=last)
            .map(|number| self.part(number))
            .buffered(READ_AHEAD.get());

        while let Some(part) = read.try_next().await? {
            let path = self.path_of_part(part.content.number);
            if part.sealed.is_none() || self.key().is_some() {
                part.blocks(&path, self.key())?;
            } else {
                is_opened = false;
            }

            // The first part of an unbroken log has no predecessor to match.
            let begins_log = part.content.unbroken_since == part.content.number;
            let breaks_chain = previous_sum
                .as_ref()
                .is_some_and(|sum| *sum != part.content.previous);
            if !begins_log && breaks_chain {
                return Err(Problem::damaged(
                    &path,
                    "it does not follow the part before",
                ));
            }
            previous_sum = Some(part.sum);
        }

        let end = self.end().await?;
        Ok(ArchiveSummary {
            spans: self.spans(&copies, end.as_ref()).await?,
            copies: copies.len(),
            parts: parts.len(),
            bytes: parts.values().sum::<u64>() + copies.iter().map(|copy| copy.bytes).sum::<u64>(),
            is_opened,
        })
    }
}
