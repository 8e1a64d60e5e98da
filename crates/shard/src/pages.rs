//! Reads all tasks or messages of a shard a page at a time, so that no single read is long or large.
//!
//! Each page sees one moment, but entries are applied between two pages.

use mainstay_api::record::{EntityMessage, TaskRow};
use mainstay_api::wire::NamedMessage;
use mainstay_storage::StorageError;

use crate::keys::after;
use crate::{Shard, decode};

/// A page ends when it has reached one of these. It has at least one row, whatever its size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageLimit {
    /// The number of rows.
    pub rows: usize,
    /// Their encoded bytes.
    pub bytes: usize,
}

/// The key at which a page begins.
#[derive(Clone, Debug)]
pub struct PagePosition(Option<Vec<u8>>);

impl PagePosition {
    /// Before all rows.
    pub const FIRST: Self = Self(None);
}

/// Some rows, in the order of their keys.
#[derive(Debug)]
pub struct Page<M> {
    /// The rows.
    pub rows: Vec<M>,
    /// Where the next page begins. `None` if this is the last page.
    pub next: Option<PagePosition>,
}

impl Shard {
    /// A page of task rows, by kind, namespace, queue and sequence.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn task_page(
        &self,
        position: &PagePosition,
        limit: PageLimit,
    ) -> Result<Page<TaskRow>, StorageError> {
        self.page("a task row", &self.keys().tasks(), position, limit)
    }

    /// A page of the task rows with the kind, namespace and queue of `first`, from its sequence on.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn queue_page(
        &self,
        first: &TaskRow,
        limit: PageLimit,
    ) -> Result<Page<TaskRow>, StorageError> {
        let position = PagePosition(Some(self.keys().task(first)));
        self.page("a task row", &self.queue_prefix(first), &position, limit)
    }

    /// The position for [`Self::task_page`] behind all task rows with the kind, namespace and queue of this one.
    #[must_use]
    pub fn after_queue_of(&self, row: &TaskRow) -> PagePosition {
        PagePosition(Some(after(&self.queue_prefix(row))))
    }

    fn queue_prefix(&self, row: &TaskRow) -> Vec<u8> {
        self.keys()
            .tasks_of(row.kind(), &row.namespace_id, Some(row.task_queue.as_str()))
    }

    /// A page of the outbox, by source slot and sequence.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn message_page(
        &self,
        position: &PagePosition,
        limit: PageLimit,
    ) -> Result<Page<EntityMessage>, StorageError> {
        self.page("a message", &self.keys().outbox(), position, limit)
    }

    /// Reads a page of the rows whose keys begin with `prefix`. `what` names such a row in errors.
    fn page<M: NamedMessage>(
        &self,
        what: &str,
        prefix: &[u8],
        position: &PagePosition,
        limit: PageLimit,
    ) -> Result<Page<M>, StorageError> {
        let mut page = Page {
            rows: Vec::new(),
            next: None,
        };
        let mut bytes = 0;
        let mut failure = None;

        let from = position.0.as_deref().unwrap_or(prefix);
        self.store().scan(from, &after(prefix), &mut |key, value| {
            let is_full = page.rows.len() >= limit.rows || bytes >= limit.bytes;
            if is_full && !page.rows.is_empty() {
                page.next = Some(PagePosition(Some(key.to_vec())));
                return false;
            }

            bytes += value.len();
            match decode(what, value) {
                Ok(row) => page.rows.push(row),
                Err(error) => failure = Some(error),
            }
            failure.is_none()
        })?;

        failure.map_or(Ok(page), Err)
    }
}
