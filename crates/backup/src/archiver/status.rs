//! The archive's status, as `backup status`, `doctor`, `cluster check` and the metrics show it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use mainstay_api::admin::{ArchiveStatus, ArchivedSpan};
use mainstay_api::record::ArchiveRecord;
use mainstay_base::sync::lock;
use mainstay_node::ArchiveNote;

use super::ArchiveSource;
use crate::archive::Span;

/// Updates the node's archive status.
pub struct StatusReporter {
    status: ArchiveNote,
    /// Why there is no new full copy, if one is due.
    of_copy: Mutex<String>,
    /// Whether a full copy leads to the end of the log. Without one, what is in the archive is of no use.
    is_reached: AtomicBool,
}

impl StatusReporter {
    /// For this archive. Its earlier status stays until there is a new one.
    pub fn new(node: &dyn ArchiveSource, record: &ArchiveRecord) -> Arc<Self> {
        let status = node.archive_note();
        let mut known = lock(&status);
        if known
            .as_ref()
            .is_none_or(|known| known.begun_ns != record.begun_ns)
        {
            *known = Some(ArchiveStatus {
                begun_ns: record.begun_ns,
                ..ArchiveStatus::default()
            });
        }
        drop(known);
        Arc::new(Self {
            status,
            of_copy: Mutex::default(),
            is_reached: AtomicBool::new(false),
        })
    }

    fn change(&self, change: impl FnOnce(&mut ArchiveStatus)) {
        if let Some(status) = lock(&self.status).as_mut() {
            change(status);
        }
    }

    /// This node is no longer the archiver.
    pub fn clear(&self) {
        *lock(&self.status) = None;
    }

    /// Something is wrong.
    pub fn problem(&self, sentence: String) {
        self.change(|status| {
            if status.problem != sentence {
                tracing::warn!(component = "archive", "{sentence}");
            }
            status.problem = sentence;
        });
    }

    /// Uploads work again. A problem with the full copy stays.
    pub fn upload_succeeded(&self) {
        let of_copy = lock(&self.of_copy).clone();
        self.change(|status| status.problem = of_copy);
    }

    /// There is no new full copy, for this reason, until there is one.
    pub fn copy_problem(&self, sentence: String) {
        lock(&self.of_copy).clone_from(&sentence);
        self.problem(sentence);
    }

    /// There is a new full copy.
    pub fn copy_succeeded(&self) {
        lock(&self.of_copy).clear();
        self.copied(0);
        self.upload_succeeded();
    }

    /// The log ends at this restore point. It can be restored if the last full copy `leads` there.
    pub fn reaches(&self, point_ns: i64, leads: bool) {
        self.is_reached.store(leads, Ordering::Relaxed);
        self.complete(point_ns);
        self.change(|status| {
            if let Some(last) = status.spans.last_mut().filter(|_| leads) {
                last.to_ns = last.to_ns.max(point_ns);
            }
        });
    }

    /// Nothing happened between the end of the log and this time.
    pub fn complete(&self, until_ns: i64) {
        if self.is_reached.load(Ordering::Relaxed) {
            self.change(|status| status.complete_ns = status.complete_ns.max(until_ns));
        }
    }

    /// The archive has everything up to the fence with this epoch.
    pub fn fenced(&self, epoch: u64) {
        self.change(|status| status.fenced_epoch = epoch);
    }

    /// The time ranges that can be restored.
    pub fn spans(&self, spans: &[Span]) {
        let spans = spans
            .iter()
            .map(|span| ArchivedSpan {
                from_ns: span.from_ns,
                to_ns: span.to_ns,
            })
            .collect();
        self.change(|status| status.spans = spans);
    }

    /// The bytes that the running full copy has written; 0 if none is running.
    pub fn copied(&self, bytes: u64) {
        self.change(|status| status.base_bytes = bytes);
    }
}
