//! Mistakes that leaders are made to commit in their outboxes, amid [fan-out](crate::workload::tenants::Kind::FanOut).
//!
//! The product has no known way to make them any more. It has safeguards against them all the same, and a repair for what
//! release 0.2.0 has lost. Without these mistakes no run would reach either.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use mainstay_api::record::EntityMessage;
use mainstay_api::record::entity_message::Body;
use mainstay_base::sometimes;
use mainstay_engine::MessageId;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_node::{OutboxMistake, SimNode};
use mainstay_sim_runtime::{SimRuntime, draw, trace};

/// The namespace whose messages are hit.
pub(crate) const NAMESPACE: &str = "fan-out";
/// No mistake is made later than this after the fan-out has begun.
const WINDOW: Duration = Duration::from_secs(12);

/// What goes wrong, and when.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct OutboxMistakes {
    /// When the fan-out begins.
    pub from: Duration,
    /// What becomes of a message.
    pub fate: Fate,
}

/// What becomes of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Fate {
    /// The leader's cache lacks it. The leader must notice that, and send it again if a low-water mark has passed it.
    Forgotten,
    /// It is acknowledged without a delivery. An operator must find it, and repair the workflow.
    Lost,
}

thread_local! {
    /// The messages that were hit in this run.
    static HIT: RefCell<BTreeSet<MessageId>> = RefCell::default();
    /// Whether their fate is [`Fate::Lost`].
    static LOSES: Cell<bool> = const { Cell::new(false) };
    /// Whether messages may be lost that no operator has repaired yet.
    static AWAITS_REPAIR: Cell<bool> = const { Cell::new(false) };
}

/// Each kind of message that fan-out sends.
const KINDS: [fn(&EntityMessage) -> bool; 4] = [
    |message| matches!(message.body, Some(Body::SignalExternal(_))),
    |message| matches!(message.body, Some(Body::StartChild(_))),
    |message| matches!(message.body, Some(Body::ReleaseChild(_))),
    |message| matches!(message.body, Some(Body::ChildClosed(_))),
];

impl OutboxMistakes {
    /// When the last mistake is made at the latest.
    pub(crate) fn until(self) -> Duration {
        self.from + WINDOW
    }

    /// Orders a few mistakes of each node. It returns before they are made.
    pub(crate) async fn order(self, nodes: &[SimNode]) {
        self.order_in(NAMESPACE, nodes).await;
    }

    /// The same for the messages of another namespace than that of fan-out.
    pub(crate) async fn order_in(self, namespace: &'static str, nodes: &[SimNode]) {
        LOSES.set(self.fate == Fate::Lost);
        AWAITS_REPAIR.set(LOSES.get());
        SimRuntime::sleep(self.from.saturating_sub(trace::now())).await;

        for _ in 0..1 + draw(0..3) {
            SimRuntime::sleep(Duration::from_millis(draw(0..1_000))).await;
            for node in nodes {
                node.order_mistake(OutboxMistake {
                    namespace,
                    is_wanted: KINDS[draw(0..KINDS.len() as u64) as usize],
                    is_lost: self.fate == Fate::Lost,
                    until: self.until(),
                    report: note_hit,
                });
            }
        }
    }
}

fn note_hit(id: MessageId) {
    sometimes!("outbox: a leader is made to forget a message");
    HIT.with_borrow_mut(|hit| hit.insert(id));
}

/// Whether a leader was made to acknowledge this message without a delivery.
pub(crate) fn may_have_lost(id: MessageId) -> bool {
    loses_messages() && has_hit(id)
}

/// Whether the messages that are hit in this run are acknowledged without a delivery.
pub(crate) fn loses_messages() -> bool {
    LOSES.get()
}

/// Whether a leader was made to forget this message.
pub(crate) fn has_hit(id: MessageId) -> bool {
    HIT.with_borrow(|hit| hit.contains(&id))
}

/// Whether a leader was made to forget any message in this run.
pub(crate) fn has_hit_any() -> bool {
    HIT.with_borrow(|hit| !hit.is_empty())
}

/// An operator has repaired all that was lost.
pub(crate) fn note_repaired() {
    AWAITS_REPAIR.set(false);
}

/// Waits for that. A lost signal cannot be repaired once its receiver has closed.
pub(crate) async fn await_repairs() {
    while AWAITS_REPAIR.get() {
        SimRuntime::sleep(Duration::from_millis(500)).await;
    }
}
