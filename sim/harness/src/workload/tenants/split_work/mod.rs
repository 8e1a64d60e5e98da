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

use futures_util::future::{join_all, join3};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::Slot;
use mainstay_sim_runtime::draw;
use tokio::sync::Semaphore;

use super::deletion;
use crate::client::namespace::{Namespace, succeed};
use crate::conventions::workflow_id;
use crate::oracle;
use bystanders::Bystanders;
pub(crate) use victim::Victim;
use writer::Writer;

/// The writers whose workflows move, and those whose workflows stay. It takes two of the latter for a batch of
/// messages of which a frozen shard takes only some.
const MOVING_WRITERS: usize = 3;
const STAYING_WRITERS: usize = 2;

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

        Self {
            connections: connect_to_each_node(&namespace),
            namespace_id: described.namespace_info.unwrap_or_default().id,
            moving,
        }
    }

    fn reconnect(&mut self, addresses: &[SocketAddr]) {
        let namespace = Namespace::new(self.any_node().name, addresses.to_vec());
        self.connections = connect_to_each_node(&namespace);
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

fn connect_to_each_node(namespace: &Namespace) -> Vec<Namespace> {
    let nodes = 0..namespace.machines();
    nodes.map(|node| namespace.at_node(node)).collect()
}

/// The workflows of this work, and what was acknowledged about them.
pub(crate) struct SplitWork {
    bystanders: Bystanders,
    writers: Vec<Writer>,
    /// A namespace with a workflow in the moving slots. It is deleted during the first split.
    doomed: Option<Namespace>,
}

impl SplitWork {
    /// Makes the rows that are there before a split of these slots. Long ids make long keys, of which a split can track only
    /// a limited number.
    pub(crate) async fn prepare(
        addresses: Vec<SocketAddr>,
        moving: Range<u32>,
        has_long_ids: bool,
    ) -> Self {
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

            let id_padding = if has_long_ids { 900 } else { 0 };
            let prepare =
                |number: &u64| Writer::prepare(site.clone(), *number, all.clone(), id_padding);
            join_all(all.iter().map(prepare)).await
        };

        let doomed = async {
            if draw(0..4) != 0 {
                return None;
            }
            let site = Site::register("split-doomed", addresses.clone(), moving.clone()).await;
            let id = (0..).map(workflow_id).find(|id| site.moves(id));
            let namespace = site.any_node();
            namespace.start(namespace.start_request(&id?)).await;
            Some(namespace.clone())
        };

        let (bystanders, writers, doomed) = join3(bystanders, writers, doomed).await;
        Self {
            bystanders,
            writers,
            doomed,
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

        let deleting = async {
            if let Some(namespace) = self.doomed.take() {
                deletion::delete_namespace(&namespace, false).await;
            }
        };

        join3(join_all(writing), reading, deleting).await;
        self
    }

    /// Goes on in a cluster that was restored from a backup of this one.
    pub(crate) fn reconnect(&mut self, addresses: &[SocketAddr]) {
        self.bystanders.site.reconnect(addresses);
        for writer in &mut self.writers {
            writer.site.reconnect(addresses);
        }
    }

    /// Waits for all timers and messages, checks that each had its effect once, and closes all workflows.
    pub(crate) async fn finish(self) {
        join_all(self.writers.iter().map(Writer::await_effects)).await;
        let runs = join_all(self.writers.iter().map(Writer::finish)).await;
        oracle::external::check(&runs);

        self.bystanders.finish().await;
    }
}
