//! What the stories share: their timetable, and ids that put a workflow into a chosen shard.

use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::sync::lock;
use mainstay_base::{EntityKind, Slot};
use mainstay_runtime::AsyncRuntime;
use mainstay_shard::Placement;
use mainstay_sim_runtime::{SimRuntime, trace};

use super::calls::{self, Calls};
use crate::client::NAMESPACE;
use crate::client::namespace::{Namespace, succeed};
use crate::oracle::slots;
use crate::play::focus::driving::on_clients;
use crate::play::focus::reconcile::families::Meddling;
use crate::play::focus::reconcile::past::DOWNTIME;
use crate::world::World;

/// The shard of parents and schedules. They are all in the half that a split moves.
pub(super) const ELDERS: u32 = 1;
/// The shard of children and of the workflows of schedules.
pub(super) const JUNIORS: u32 = 2;

pub(super) type Story = BoxFuture<'static, ()>;

/// The timetable. A story waits for a moment, and has taken its steps before the next one.
#[derive(Clone, Copy, Debug)]
pub(super) enum Moment {
    LongAgo,
    /// A log that ends here lacks more time than clocks can differ.
    EarlyCut,
    Downtime,
    BeforeCut,
    /// One shard loses what follows, and the other one keeps it.
    Cut,
    /// The shard of the parents may be split.
    Split,
    AfterSplit,
    End,
}

impl Moment {
    fn offset(self) -> Duration {
        let seconds = Duration::from_secs;
        match self {
            Self::LongAgo => Duration::ZERO,
            Self::EarlyCut => seconds(2),
            Self::Downtime => seconds(3),
            Self::BeforeCut => DOWNTIME + seconds(6),
            Self::Cut => DOWNTIME + seconds(10),
            Self::Split => DOWNTIME + seconds(16),
            Self::AfterSplit => DOWNTIME + seconds(19),
            Self::End => DOWNTIME + seconds(30),
        }
    }
}

/// The workflows at whose start a log should end, by their ids.
#[derive(Clone, Default)]
pub(super) struct Starts {
    /// The sender's log ends before the answer.
    pub(super) unanswered: Vec<String>,
    /// The receiver's log has the start, and none of the messages that follow it.
    pub(super) unfollowed: Vec<String>,
}

#[derive(Clone)]
pub(super) struct Stage {
    pub(super) calls: Calls,
    pub(super) starts: Arc<Mutex<Starts>>,
    pub(super) meddling: Arc<Mutex<Meddling>>,
    table: Arc<Placement>,
    namespace_id: String,
    began: Duration,
}

impl Stage {
    pub(super) async fn set_up(world: &World) -> Self {
        let namespace = Namespace::new(NAMESPACE, world.addresses());
        let calls = Calls(namespace.clone());

        let first_calls = async move {
            Calls(namespace.clone()).start("first").await;
            calls::settle().await;
            id_of(&namespace).await
        };
        let namespace_id = on_clients(world, first_calls).await;

        Self {
            calls,
            starts: Arc::default(),
            meddling: Arc::default(),
            table: Arc::new(slots::table(&world.nodes[0].disk, world.shards)),
            namespace_id,
            began: trace::now(),
        }
    }

    pub(super) fn time_of(&self, moment: Moment) -> Duration {
        self.began + moment.offset()
    }

    /// Sleeps until just after a moment.
    pub(super) async fn until(&self, moment: Moment) {
        let left = self.time_of(moment).checked_sub(trace::now());
        let left = left.unwrap_or_else(|| panic!("a story is too late for {moment:?}"));
        SimRuntime::sleep(left + Duration::from_millis(1)).await;
    }

    pub(super) fn shard_of(&self, namespace_id: &str, entity_id: &str) -> u32 {
        self.table.group_of(Slot::of(namespace_id, entity_id).get())
    }

    pub(super) fn is_in(&self, shard: u32, entity_id: &str) -> bool {
        let slot = Slot::of(&self.namespace_id, entity_id).get();
        self.upper_half_of(shard).contains(&slot.into())
    }

    fn upper_half_of(&self, shard: u32) -> Range<u32> {
        let (from, to) = self.table.half_of(shard).expect("it has many slots");
        from..to
    }

    /// An id that begins with this name, and that puts an entity of this kind into the shard.
    pub(super) fn id_in(&self, shard: u32, kind: EntityKind, name: &str) -> String {
        numbered(name, |id| self.is_in(shard, &kind.entity_id(id)))
    }

    /// The ids of a parent and of its child in the other shard.
    pub(super) fn family(&self, name: &str) -> (String, String) {
        let parent_id = self.id_in(ELDERS, EntityKind::Workflow, &format!("parent-{name}"));
        let child_id = self.id_in(JUNIORS, EntityKind::Workflow, &format!("child-{name}"));
        (parent_id, child_id)
    }

    pub(super) async fn delete(&self, workflow_id: &str) {
        self.delete_run(calls::current_run(workflow_id)).await;
    }

    pub(super) async fn delete_run(&self, run: WorkflowExecution) {
        lock(&self.meddling).deleted.insert(run.workflow_id.clone());
        self.calls.delete(run).await;
    }
}

/// The name with the first number behind it that fits.
pub(super) fn numbered(name: &str, fits: impl Fn(&str) -> bool) -> String {
    let mut ids = (0..u32::MAX).map(|number| format!("{name}-{number}"));
    ids.find(|id| fits(id)).expect("ids spread over all slots")
}

pub(super) async fn id_of(namespace: &Namespace) -> String {
    let request = api::DescribeNamespaceRequest {
        namespace: namespace.name.into(),
        ..Default::default()
    };
    let described = succeed!(namespace, stub.describe_namespace, request);
    described.namespace_info.unwrap_or_default().id
}
