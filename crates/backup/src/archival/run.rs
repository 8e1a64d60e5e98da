//! What callers see of one archived run: its description, and pages of its history.

use bytes::Bytes;
use mainstay_api::RawHistory;
use mainstay_api::record::VisibilityRecord;
use mainstay_api::temporal::workflowservice::v1::DescribeWorkflowExecutionResponse;
use mainstay_api::wire::readable_event;
use mainstay_base::limits::HISTORY_PAGE_MAX;
use mainstay_base::{Knob, sometimes};
use mainstay_engine::{Error, describe_archived};
use mainstay_node::service::{HistoryPage, HistoryPosition, HistoryQuery};
use mainstay_runtime::Reservation;
use prost::Message;

/// Each page downloads its batch, so pages go by bytes, as on Temporal.
const PAGE_BYTES: Knob<usize> = Knob::new("archival: bytes of a history page", 2 << 20, &[256]);

/// A run that was read from its batch.
pub(super) struct ArchivedRun {
    pub(super) row: VisibilityRecord,
    /// All its events, the oldest first. There is at least one.
    pub(super) events: Vec<Bytes>,
    /// Its encoded description, if one was stored.
    pub(super) description: Option<Bytes>,
    /// The events share the buffers of their batch, which counts against archival's memory until the run is dropped.
    pub(super) _memory: Reservation,
}

impl ArchivedRun {
    /// The description that the run had when it was archived, or else as much of it as its history tells.
    pub(super) fn describe(self) -> Result<DescribeWorkflowExecutionResponse, Error> {
        // A description with a deeply nested failure may not decode.
        if let Some(encoded) = self.description
            && let Ok(description) = DescribeWorkflowExecutionResponse::decode(encoded)
        {
            return Ok(description);
        }

        sometimes!("archival: description rebuilt from the history");
        let events = self.events.into_iter().map(readable_event).collect();
        describe_archived(self.row, events).map_err(|fault| {
            Error::FailedPrecondition(format!("archival: the run cannot be described: {fault}"))
        })
    }

    /// The page that a query asks for. Positions are event ids, as in the cluster, so paging goes on if the run was
    /// archived between two pages.
    pub(super) fn page(&self, query: &HistoryQuery) -> HistoryPage {
        // Event ids begin at 1.
        let last_id = i64::try_from(self.events.len()).unwrap_or(i64::MAX);
        let event = |id: i64| self.events.get(usize::try_from(id - 1).ok()?);

        let mut next_id = match &query.position {
            _ if query.close_event_only => last_id,
            Some(position) => position.event_id.max(1),
            None if query.reverse => last_id,
            None => 1,
        };
        let step = if query.reverse { -1 } else { 1 };

        // A reader of the newest events often wants only a few. The default size would make a long history cost hundreds of downloads.
        let wants_few = query.reverse && (1..HISTORY_PAGE_MAX).contains(&query.page_size);
        let events_max = if wants_few {
            query.page_size
        } else {
            usize::MAX
        };

        let mut events = Vec::new();
        let mut bytes = 0;
        while let Some(event) = event(next_id) {
            bytes += event.len();
            let is_full = bytes > PAGE_BYTES.get() || events.len() >= events_max;
            if is_full && !events.is_empty() {
                break;
            }
            // A copy, so that a page which waits for a slow client does not keep the batch in memory.
            events.push(readable_event(Bytes::copy_from_slice(event)));
            next_id += step;
        }

        let next = event(next_id).map(|_| HistoryPosition {
            run_id: self.row.run_id.clone(),
            event_id: next_id,
            ..HistoryPosition::default()
        });
        HistoryPage {
            history: RawHistory { events },
            next,
            nexus_context: RawHistory::nexus_context_of(&self.events).map(Box::new),
        }
    }
}
