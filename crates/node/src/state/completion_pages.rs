//! The first pages of workflow task completions, until the last one comes. Only in memory: a worker whose pages are lost sends them again.

use std::collections::BTreeMap;
use std::sync::Mutex;

use mainstay_api::log::InvalidInput;
use mainstay_api::temporal::workflowservice::v1::RespondWorkflowTaskCompletedRequest;
use mainstay_base::{Duration, Knob, Timestamp};
use prost::Message;

use crate::lock;

/// How long a completion waits for its next page.
const NEXT_PAGE_TIMEOUT: Knob<Duration> = Knob::new(
    "state completion pages: kept",
    Duration::from_secs(120),
    &[Duration::from_secs(30)],
);
/// What a page counts beside its content, so that empty ones are bounded too.
const PAGE_OVERHEAD: usize = 1 << 10;

pub(crate) struct Page {
    pub(crate) request: RespondWorkflowTaskCompletedRequest,
    pub(crate) invalid_inputs: Vec<InvalidInput>,
}

impl Page {
    fn size(&self) -> usize {
        self.request.encoded_len() + PAGE_OVERHEAD
    }
}

/// The pages of one completion that have arrived, by page number.
struct Completion {
    pages: BTreeMap<i32, Page>,
    bytes: usize,
    last_page_at: Timestamp,
}

/// The unfinished completions, by task token.
#[derive(Default)]
pub(crate) struct CompletionPages {
    by_token: Mutex<BTreeMap<Vec<u8>, Completion>>,
    /// Beyond this, the completion that has waited longest for a page is dropped.
    pub(super) bytes_max: Option<usize>,
}

fn total_bytes(completions: &BTreeMap<Vec<u8>, Completion>) -> usize {
    completions
        .values()
        .map(|completion| completion.bytes)
        .sum()
}

impl CompletionPages {
    pub(crate) fn bytes(&self) -> usize {
        total_bytes(&lock(&self.by_token))
    }

    /// Keeps a page of the completion with this task token. Returns the size of that completion so far. It first drops
    /// completions whose next page is overdue, and then the least recently used ones until there is room.
    pub(crate) fn add(&self, token: Vec<u8>, page: Page, now: Timestamp) -> usize {
        let mut completions = lock(&self.by_token);
        completions
            .retain(|_, completion| completion.last_page_at + NEXT_PAGE_TIMEOUT.get() >= now);

        let bytes_max = self.bytes_max.unwrap_or(usize::MAX);
        while total_bytes(&completions) + page.size() > bytes_max {
            let oldest = completions
                .iter()
                .min_by_key(|(_, completion)| completion.last_page_at);
            let Some(oldest_token) = oldest.map(|(token, _)| token.clone()) else {
                break;
            };
            completions.remove(&oldest_token);
        }

        let completion = completions.entry(token).or_insert(Completion {
            pages: BTreeMap::new(),
            bytes: 0,
            last_page_at: now,
        });
        completion.last_page_at = now;
        completion.bytes += page.size();
        if let Some(replaced) = completion.pages.insert(page.request.page_number, page) {
            completion.bytes -= replaced.size();
        }
        completion.bytes
    }

    /// Removes the pages of a completion, and returns the first `count` of them. None if one is missing.
    pub(crate) fn take(&self, token: &[u8], count: i32) -> Option<Vec<Page>> {
        let mut pages = lock(&self.by_token).remove(token)?.pages;
        (0..count).map(|number| pages.remove(&number)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(page_number: i32, bytes: usize) -> Page {
        let request = RespondWorkflowTaskCompletedRequest {
            page_number,
            identity: "x".repeat(bytes),
            ..Default::default()
        };
        Page {
            request,
            invalid_inputs: Vec::new(),
        }
    }

    #[test]
    fn pages_come_in_any_order_and_count_once() {
        let (pages, now) = (CompletionPages::default(), Timestamp::from_nanos(1));
        let sizes = [1, 0, 1].map(|number| pages.add(vec![7], page(number, 0), now));
        assert_eq!(sizes[1], sizes[2]);
        let numbers: Vec<i32> = pages
            .take(&[7], 2)
            .expect("both came")
            .iter()
            .map(|page| page.request.page_number)
            .collect();
        assert_eq!(numbers, [0, 1]);
        pages.add(vec![7], page(1, 0), now);
        assert!(pages.take(&[7], 2).is_none(), "the first page is missing");
    }

    #[test]
    fn the_oldest_completion_makes_room() {
        const BYTES_MAX: usize = 1 << 20;
        let pages = CompletionPages {
            bytes_max: Some(BYTES_MAX),
            ..CompletionPages::default()
        };
        for token in 0..3u8 {
            pages.add(
                vec![token],
                page(0, BYTES_MAX * 2 / 5),
                Timestamp::from_nanos(token.into()),
            );
        }
        assert_eq!(
            [0, 1, 2].map(|token| pages.take(&[token], 1).is_some()),
            [false, true, true]
        );
    }
}
