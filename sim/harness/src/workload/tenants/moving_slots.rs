//! Writes without a pause to the slots that a split moves. A split copies and freezes them within milliseconds, in which
//! the other workloads hardly ever write there. So this one has no drawn time: whoever asks for a split runs it.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::join_all;
use mainstay_api::record::SplitRecord;
use mainstay_api::temporal::history::v1::history_event::Attributes as Event;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::Slot;
use mainstay_sim_runtime::{draw, marks};

use crate::client::namespace::{Namespace, succeed};
use crate::violation::{Invariant, ensure};

/// A writer stops after so many signals, since faults may delay a split for long.
const SIGNALS_MAX: usize = 100;

/// A namespace for such writes.
pub struct MovingSlots {
    namespace: Namespace,
    namespace_id: String,
}

impl MovingSlots {
    /// Does all that can be done before the slots are known.
    pub async fn prepare(addresses: Vec<SocketAddr>) -> Self {
        let namespace = Namespace::new("moving-slots", addresses);
        namespace.register().await;
        let request = api::DescribeNamespaceRequest {
            namespace: namespace.name.into(),
            ..Default::default()
        };
        let namespace_id = succeed!(namespace, stub.describe_namespace, request)
            .namespace_info
            .unwrap_or_default()
            .id;
        Self {
            namespace,
            namespace_id,
        }
    }

    /// Signals workflows in the slots of a split until those are frozen. Afterwards no signal may be missing.
    pub async fn write_during(&self, split: &SplitRecord) {
        let is_frozen = Arc::new(AtomicBool::new(false));
        let told = Arc::clone(&is_frozen);
        marks::break_at("split: slots frozen", move |_| {
            told.store(true, Ordering::Relaxed);
            true
        });
        let moves = |id: &String| {
            (split.from..split.to).contains(&u32::from(Slot::of(&self.namespace_id, id).get()))
        };
        let ids = (0_u32..)
            .map(|number| format!("to-{}-{number}", split.target))
            .filter(moves);
        let ids: Vec<String> = ids.take(draw(1..4) as usize).collect();
        let mut writers = Vec::new();
        for id in &ids {
            writers.push(self.write(id, &is_frozen));
        }
        join_all(writers).await;
    }

    async fn write(&self, workflow_id: &str, is_frozen: &AtomicBool) {
        let namespace = &self.namespace;
        let run = namespace.start(namespace.start_request(workflow_id)).await;
        let mut missing = BTreeSet::new();
        while missing.len() < SIGNALS_MAX && !is_frozen.load(Ordering::Relaxed) {
            let name = format!("signal-{}", missing.len());
            succeed!(
                namespace,
                stub.signal_workflow_execution,
                namespace.signal_request(&run, &name)
            );
            missing.insert(name);
        }
        namespace.terminate(&run).await;
        for event in namespace.history(&run).await {
            if let Some(Event::WorkflowExecutionSignaledEventAttributes(it)) = event.attributes {
                ensure(
                    missing.remove(&it.signal_name),
                    Invariant::AcknowledgedEffects,
                    || {
                        format!(
                            "{run:?} has {} more than once after a split",
                            it.signal_name
                        )
                    },
                );
            }
        }
        ensure(missing.is_empty(), Invariant::AcknowledgedEffects, || {
            format!("{run:?} has lost {missing:?} in a split")
        });
    }
}
