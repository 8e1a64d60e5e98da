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
    copy_problem: Mutex<String>,
    /// Whether a full copy leads to the end of the log. Without one, what is in the archive is of no use.
    is_restorable: AtomicBool,
}

impl StatusReporter {
    /// Creates the reporter for an archive. An earlier status of the same archive stays until there is a
    /// new one; that of another archive is reset.
    pub fn new(node: &dyn ArchiveSource, record: &ArchiveRecord) -> Arc<Self> {
        let status = node.archive_note();
        let mut current = lock(&status);
        if current
            .as_ref()
            .is_none_or(|current| current.begun_ns != record.begun_ns)
        {
            *current = Some(ArchiveStatus {
                begun_ns: record.begun_ns,
                ..ArchiveStatus::default()
            });
        }
        drop(current);

        Arc::new(Self {
            status,
            copy_problem: Mutex::default(),
            is_restorable: AtomicBool::new(false),
        })
    }

    /// Changes the status, unless it was cleared.
    fn change(&self, change: impl FnOnce(&mut ArchiveStatus)) {
        if let Some(status) = lock(&self.status).as_mut() {
            change(status);
        }
    }

    /// Removes the status, because this node is no longer the archiver.
    pub fn clear(&self) {
        *lock(&self.status) = None;
    }

    /// Reports a problem to operators. It is logged unless it is the current one.
    pub fn problem(&self, sentence: String) {
        self.change(|status| {
            if status.problem != sentence {
                tracing::warn!(component = "archive", "{sentence}");
            }
            status.problem = sentence;
        });
    }

    /// Clears the problem after a successful upload. A problem with the full copy stays.
    pub fn upload_succeeded(&self) {
        let copy_problem = lock(&self.copy_problem).clone();
        self.change(|status| status.problem = copy_problem);
    }

    /// Reports why there is no new full copy. This problem returns after other ones until a copy succeeds.
    pub fn copy_problem(&self, sentence: String) {
        lock(&self.copy_problem).clone_from(&sentence);
        self.problem(sentence);
    }

    /// Clears all problems and the copy's progress after a full copy was completed.
    pub fn copy_succeeded(&self) {
        lock(&self.copy_problem).clear();
        self.copied(0);
        self.upload_succeeded();
    }

    /// Records that the log ends at this restore point. It can be restored only if the last full copy
    /// leads there.
    pub fn reaches(&self, point_ns: i64, has_full_copy: bool) {
        self.is_restorable.store(has_full_copy, Ordering::Relaxed);
        self.complete(point_ns);
        self.change(|status| {
            if has_full_copy && let Some(last) = status.spans.last_mut() {
                last.to_ns = last.to_ns.max(point_ns);
            }
        });
    }

    /// Records that nothing happened between the end of the log and this time.
    pub fn complete(&self, until_ns: i64) {
        if self.is_restorable.load(Ordering::Relaxed) {
            self.change(|status| status.complete_ns = status.complete_ns.max(until_ns));
        }
    }

    /// Records that the archive has everything up to the fence with this epoch.
    pub fn fenced(&self, epoch: u64) {
        self.change(|status| status.fenced_epoch = epoch);
    }

    /// Sets the time ranges that can be restored.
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

    /// Sets the bytes that the running full copy has written; 0 if none is running.
    pub fn copied(&self, bytes: u64) {
        self.change(|status| status.base_bytes = bytes);
    }
}
