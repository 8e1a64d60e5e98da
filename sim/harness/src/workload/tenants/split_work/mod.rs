//! Work that writes every kind of row in the slots of a split, and reads them through any node.
//!
//! The steps of a split take milliseconds, with long pauses between some of them. So the writers get a few turns at each
//! step, and rest otherwise. That keeps a run cheap.

mod bystanders;
mod victim;
mod writer;

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;

use futures_util::future::{join, join_all};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::Slot;
use mainstay_sim_runtime::draw;
use tokio::sync::Semaphore;

use super::namespace::{Namespace, succeed};
use crate::conventions::workflow_id;
use crate::oracle;
use bystanders::Bystanders;
pub(crate) use victim::Victim;
use writer::Writer;

/// The writers whose workflows move, and those whose workflows stay.
const MOVING_WRITERS: usize = 3;
const STAYING_WRITERS: usize = 1;

/// The turns that writers and the reader may take. Each is a few calls.
#[derive(Clone)]
pub(crate) struct Turns(Arc<Semaphore>);

impl Turns {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Semaphore::new(0)))
    }

    pub(crate) fn grant(&self, turns: u64) {
        self.0.add_permits(turns as usize);
    }

    /// Ends the work, once the turns that have begun are over.
    pub(crate) fn end(&self) {
        self.0.close();
    }

    /// Waits for a turn. False at the end.
    async fn take(&self) -> bool {
        self.0.acquire().await.map(|turn| turn.forget()).is_ok()
    }
}

/// A namespace with a connection to each node, and the slots that are about to move.
#[derive(Clone)]
struct Site {
    connections: Vec<Namespace>,
    namespace_id: String,
    moving: Range<u32>,
}

impl Site {
    async fn register(name: &'static str, addresses: Vec<SocketAddr>, moving: Range<u32>) -> Self {
        let namespace = Namespace::new(name, addresses);
        namespace.register().await;
        let request = api::DescribeNamespaceRequest {
            namespace: name.into(),
            ..Default::default()
        };
        let described = succeed!(namespace, stub.describe_namespace, request);

        let nodes = 0..namespace.machines();
        Self {
            connections: nodes.map(|node| namespace.at_node(node)).collect(),
            namespace_id: described.namespace_info.unwrap_or_default().id,
            moving,
        }
    }

    /// Nodes learn of a split at different times, so each call goes to any of them.
    fn any_node(&self) -> &Namespace {
        &self.connections[draw(0..self.connections.len() as u64) as usize]
    }

    fn moves(&self, entity_id: &str) -> bool {
        let slot = Slot::of(&self.namespace_id, entity_id).get();
        self.moving.contains(&slot.into())
    }
}

/// The workflows of this work, and what was acknowledged about them.
pub(crate) struct SplitWork {
    bystanders: Bystanders,
    writers: Vec<Writer>,
}

impl SplitWork {
    /// Makes the rows that are there before a split of these slots.
    pub(crate) async fn prepare(addresses: Vec<SocketAddr>, moving: Range<u32>) -> Self {
        let bystanders = async {
            let site = Site::register("split-bystanders", addresses.clone(), moving.clone()).await;
            Bystanders::prepare(site).await
        };
        let writers = async {
            let site = Site::register("split-writers", addresses.clone(), moving.clone()).await;
            let numbers = |moves: bool| {
                let site = &site;
                (0..).filter(move |number| site.moves(&workflow_id(*number)) == moves)
            };
            let moving = numbers(true).take(MOVING_WRITERS);
            let all = Vec::from_iter(moving.chain(numbers(false).take(STAYING_WRITERS)));

            // Long ids make long keys, of which a split can track only a limited number.
            let id_padding = if draw(0..3) == 0 { 900 } else { 0 };
            let prepare =
                |number: &u64| Writer::prepare(site.clone(), *number, all.clone(), id_padding);
            join_all(all.iter().map(prepare)).await
        };

        let (bystanders, writers) = join(bystanders, writers).await;
        Self {
            bystanders,
            writers,
        }
    }

    /// Works until the turns end.
    pub(crate) async fn work(mut self, turns: Turns) -> Self {
        let writing = self.writers.iter_mut().map(|writer| async {
            while turns.take().await {
                writer.take_turn().await;
            }
        });
        let reading = async {
            while turns.take().await {
                self.bystanders.check_any_list().await;
            }
        };

        join(join_all(writing), reading).await;
        self
    }

    /// Waits for all timers and messages, checks that each had its effect once, and closes all workflows.
    pub(crate) async fn finish(self) {
        join_all(self.writers.iter().map(Writer::await_effects)).await;
        let runs = join_all(self.writers.iter().map(Writer::finish)).await;
        oracle::external::check(&runs);

        self.bystanders.finish().await;
    }
}
