//! Where calls wait before they are decoded, while enough of their namespace are in the line at the gate.
//!
//! A server that is offered several times what it can do refuses most calls. If it decoded and checked each of them first, that would take a
//! third of its time, and tens of kilobytes for each that waits. A lobby decides nothing: it only keeps the line short.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use tokio::sync::{Mutex, Notify};

/// Calls in all lobbies. More go on to the line, which knows whose calls to refuse.
const CALLS_MAX: usize = 16 << 10;

/// The calls of one namespace that wait undecoded. Each holds it; it ends with the last.
#[derive(Default)]
pub(crate) struct Lobby {
    /// Held by the call that has waited longest.
    first: Mutex<()>,
    /// A call of the namespace has left the line.
    moved_up: Notify,
}

impl Lobby {
    /// Returns when it is this call's turn: the line is short, or has moved up by two. The second matters in a cluster, where calls that other
    /// nodes pass on may keep the line long. If each call that leaves a line let in another, nothing would make long lines shorter.
    pub(super) async fn turn(&self, is_line_short: impl Fn() -> bool) {
        let _first = self.first.lock().await;
        for _ in 0..2 {
            let moved_up = self.moved_up.notified();
            if is_line_short() {
                return;
            }
            moved_up.await;
        }
    }
}

/// The lobbies in which somebody waits, by namespace.
#[derive(Default)]
pub(super) struct Lobbies(BTreeMap<String, Weak<Lobby>>);

impl Lobbies {
    /// How many calls wait in all of them.
    pub(super) fn len(&self) -> usize {
        self.0.values().map(Weak::strong_count).sum()
    }

    /// The lobby in which a new call has to wait, if any: behind those that wait there, or as the first if the line is long.
    pub(super) fn enter(&mut self, namespace: &str, is_line_short: bool) -> Option<Arc<Lobby>> {
        let known = self.0.get(namespace).and_then(Weak::upgrade);
        if (known.is_none() && is_line_short) || self.len() > CALLS_MAX {
            return None;
        }
        known.or_else(|| {
            let lobby = Arc::default();
            self.0.retain(|_, lobby| lobby.strong_count() > 0);
            self.0.insert(namespace.to_owned(), Arc::downgrade(&lobby));
            Some(lobby)
        })
    }

    /// A call of this namespace has left the line, whether it was let in or not.
    pub(super) fn move_up(&self, namespace: &str) {
        if let Some(lobby) = self.0.get(namespace).and_then(Weak::upgrade) {
            lobby.moved_up.notify_waiters();
        }
    }
}
