//! Which version's workers get a task that waits in a queue: those of the version that its run is pinned to, or those that the routing of the
//! run's task queue names.
//!
//! That is decided where the task waits, and anew when the routing changes. In a namespace without deployments it costs one lookup.

use std::collections::BTreeSet;

use mainstay_api::peer::Offer;
use mainstay_api::peer::offer::What;
use mainstay_api::record::{QueueTarget, TaskVersioning};
use mainstay_api::temporal::enums::v1::TaskQueueType;
use mainstay_base::Timestamp;
use mainstay_deployments::Version;
use mainstay_matching::{Event, QueueInfo, QueueKey, QueueKind, TaskId, VersionKey, version_key};

use crate::lock;
use crate::state::deployments::{KnownDeployments, RoutedQueue};
use crate::state::matching::matched_task::{MatchedTask, queue_of, queue_of_speculative};
use crate::state::matching::{Dispatch, Inner, OfferedTask};

/// The facts about a task that decide which version's workers get it.
#[derive(Clone, Copy)]
pub(crate) struct OfTask<'a> {
    pub(crate) workflow_id: &'a str,
    /// The queue whose routing counts; for a workflow task that of its run, also if it waits in a sticky one.
    pub(crate) task_queue: &'a str,
    /// The run's versioning state: its version, whether it is pinned, and the revision by which it last moved.
    pub(crate) versioning: Option<&'a TaskVersioning>,
}

/// Where a task goes.
#[derive(Default)]
pub(super) struct Choice {
    pub(super) version: VersionKey,
    /// Where the queue sends the workflow if it is not pinned.
    pub(super) target: Option<QueueTarget>,
}

/// A queue's type as the API names it.
pub(super) fn type_of(queue: &QueueKey) -> TaskQueueType {
    match queue.kind {
        QueueKind::Workflow => TaskQueueType::Workflow,
        QueueKind::Activity => TaskQueueType::Activity,
        QueueKind::Nexus => TaskQueueType::Nexus,
    }
}

/// Chooses the version whose workers get a task that waits in `queue`. None if the task must leave its sticky queue, because
/// its run moves to another version.
pub(super) fn choose(
    known: &KnownDeployments,
    queue: &QueueKey,
    matched: &MatchedTask,
    sticky: bool,
) -> Option<Choice> {
    let Some(task) = matched.of_task(queue) else {
        return Some(Choice::default());
    };
    if task.versioning.is_none() && !known.exist_in(&queue.namespace_id) {
        return Some(Choice::default());
    }

    let queue_type = type_of(queue);
    let is_pinned = task.versioning.is_some_and(|versioning| versioning.pinned);
    let run_version = task
        .versioning
        .and_then(|versioning| versioning.version.as_ref())
        .and_then(Version::of);
    let (target_version, revision) = target(known, &queue.namespace_id, queue_type, task);

    let key_of = |version: &Version| version_key(&version.deployment, &version.build);
    // A pin does not hold for an activity in a queue that the version does not have. It follows that queue's routing.
    let serves_queue = |version: &Version| {
        queue_type == TaskQueueType::Workflow
            || known.has_queue(version, &queue.namespace_id, task.task_queue, queue_type)
    };
    let version = match &run_version {
        Some(pinned) if is_pinned && serves_queue(pinned) => key_of(pinned),
        // The sticky worker is of the version that the run is leaving.
        _ if sticky && !is_pinned && target_version != run_version => return None,
        // The key 0 stands for unversioned workers.
        _ => target_version.as_ref().map_or(0, key_of),
    };

    let target = QueueTarget {
        version: target_version.as_ref().map(Version::message),
        revision,
    };
    Some(Choice {
        version,
        target: Some(target),
    })
}

/// The version to which a queue routes a workflow that is not pinned, and the revision of the routing that says so.
pub(crate) fn target(
    known: &KnownDeployments,
    namespace_id: &str,
    queue_type: TaskQueueType,
    task: OfTask<'_>,
) -> (Option<Version>, i64) {
    let routing = known.routing(namespace_id, task.task_queue, queue_type);
    // With `ramps`, the task goes to the ramping version whatever its percentage. Otherwise the workflow id decides.
    let follows_ramp = task.versioning.is_some_and(|versioning| versioning.ramps);
    let (routed_version, revision) = match &routing.ramping {
        Some(ramp) if follows_ramp => (ramp.to.as_ref(), ramp.revision),
        _ => routing.choice(task.workflow_id),
    };
    let revision = revision as i64;

    // This node's routing may be out of date. A run that has moved by a later revision of the same deployment does not go back.
    if let Some(versioning) = task.versioning
        && !versioning.pinned
        && versioning.revision > revision
        && let Some(run_version) = versioning.version.as_ref().and_then(Version::of)
        && routed_version.is_some_and(|routed| routed.deployment == run_version.deployment)
    {
        return (Some(run_version), versioning.revision);
    }

    (routed_version.cloned(), revision)
}

impl Dispatch {
    /// The backlog that waits for workers of one version.
    pub(crate) fn describe_version(
        &self,
        queue: &QueueKey,
        version: Option<&Version>,
        now: Timestamp,
    ) -> QueueInfo {
        let version = version.map_or(0, |version| {
            version_key(&version.deployment, &version.build)
        });
        let inner = lock(&self.inner);
        inner.spilled.add_to(
            inner.matching.describe_version(queue, version, now),
            queue,
            Some(version),
            now,
        )
    }

    /// The builds of a deployment whose workers wait for tasks in this node's queues.
    pub(crate) fn waiting_builds(&self, namespace_id: &str, deployment: &str) -> Vec<String> {
        let inner = lock(&self.inner);
        let builds: BTreeSet<&String> = inner
            .matching
            .waiting(namespace_id)
            .filter_map(|poller| poller.deployed.as_ref())
            .filter(|deployed| deployed.is_versioned && deployed.deployment == deployment)
            .map(|deployed| &deployed.build)
            .collect();
        builds.into_iter().cloned().collect()
    }

    /// Moves a task from its sticky queue to its normal one. For a query, its caller is told instead, and offers it again.
    pub(super) fn leave_sticky(&self, inner: &mut Inner, matched: MatchedTask, now: Timestamp) {
        match matched {
            MatchedTask::Row { group, row } => {
                let queue = queue_of(&row, &row.normal_queue);
                self.offer_locked(inner, MatchedTask::Row { group, row }, queue, now);
            }
            MatchedTask::Query(pending) => pending.sticky_unavailable(),
            // A task that has started is handed to its reserved poll, and waits in no queue.
            MatchedTask::Started(_) => {}
            MatchedTask::RemoteQuery(query) => {
                // The caller waits on another node. The notice names the query by its id, and needs no group or queue.
                let what = Some(What::StickyUnavailable(query.id));
                self.outbox.push(
                    query.node,
                    Offer {
                        group: 0,
                        what,
                        queue: None,
                    },
                );
            }
            MatchedTask::Speculative(offer) => {
                let queue = queue_of_speculative(&offer, &offer.normal_queue);
                self.offer_locked(inner, MatchedTask::Speculative(offer), queue, now);
            }
        }
    }

    /// Chooses anew which version gets each task that waits in these queues, after their routing has changed.
    pub(crate) fn reroute(&self, queues: &[RoutedQueue], now: Timestamp) {
        if queues.is_empty() {
            return;
        }

        let mut inner = lock(&self.inner);
        let mut affected: Vec<TaskId> = inner
            .tasks
            .offered
            .iter()
            .filter(|(_, offered)| offered.is_routed_by(queues))
            .map(|(id, _)| *id)
            .collect();
        // The index is a hash map, whose order must not decide anything.
        affected.sort_unstable();

        for id in affected {
            self.reroute_task(&mut inner, id, now);
        }
    }

    /// Queues a task anew, under the same id, if it is now for another version's workers.
    fn reroute_task(&self, inner: &mut Inner, id: TaskId, now: Timestamp) {
        let Some(offered) = inner.tasks.offered.get_mut(&id) else {
            return;
        };
        let choice = choose(
            &self.deployments,
            &offered.queue,
            &offered.matched,
            offered.sticky,
        );
        if let Some(choice) = choice
            && choice.version == offered.version
        {
            offered.matched.set_target(choice.target);
            return;
        }

        let Some(offered) = inner.tasks.forget(id) else {
            return;
        };
        let outputs = inner.matching.handle(Event::Retract { task: id }, now);
        self.carry_out(inner, outputs, now);
        self.enqueue_as(
            inner,
            id,
            offered.matched,
            offered.queue,
            offered.sticky,
            now,
        );
    }
}

impl OfferedTask {
    /// Whether the routing of one of these queues decides which workers get the task.
    fn is_routed_by(&self, queues: &[RoutedQueue]) -> bool {
        let queue_type = type_of(&self.queue);
        let name = self
            .matched
            .of_task(&self.queue)
            .map(|task| task.task_queue);
        queues.iter().any(|queue| {
            name == Some(queue.name.as_str())
                && queue.queue_type == queue_type
                && queue.namespace_id == self.queue.namespace_id
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures_util::FutureExt;
    use mainstay_api::record::{
        DeploymentQueue, DeploymentRecord, DeploymentRouting, DeploymentVersionRecord, TaskRow,
        task_row,
    };
    use mainstay_matching::{Poller, WorkerDeployment};

    use super::*;
    use crate::metrics::Queues;

    const WORKFLOW: i32 = TaskQueueType::Workflow as i32;
    const ACTIVITY: i32 = TaskQueueType::Activity as i32;

    /// Build 1 works on workflows and activities, build 2 on workflows alone.
    fn deployment(current: &str, revision: u64) -> DeploymentRecord {
        let version = |build: &str, types: &[i32]| DeploymentVersionRecord {
            build_id: build.into(),
            queues: vec![DeploymentQueue {
                name: "q".into(),
                types: types.to_vec(),
            }],
            ..DeploymentVersionRecord::default()
        };
        DeploymentRecord {
            namespace_id: "n".into(),
            name: "d".into(),
            versions: vec![
                version("1", &[WORKFLOW, ACTIVITY]),
                version("2", &[WORKFLOW]),
            ],
            routing: Some(DeploymentRouting {
                current_build_id: current.into(),
                current_changed_ns: revision as i64,
                revision,
                ..DeploymentRouting::default()
            }),
            ..DeploymentRecord::default()
        }
    }

    fn row(kind: task_row::Kind, sequence: u64, versioning: Option<TaskVersioning>) -> TaskRow {
        let (namespace_id, task_queue) = ("n".into(), "q".into());
        TaskRow {
            kind: kind as i32,
            namespace_id,
            task_queue,
            sequence,
            versioning,
            ..TaskRow::default()
        }
    }

    fn on(build: &str, pinned: bool, revision: i64) -> Option<TaskVersioning> {
        let version = Some(Version::new("d", build).message());
        Some(TaskVersioning {
            pinned,
            version,
            revision,
            ..TaskVersioning::default()
        })
    }

    struct Place {
        dispatch: Dispatch,
        known: Arc<KnownDeployments>,
    }

    impl Place {
        fn new() -> Self {
            let known = Arc::<KnownDeployments>::default();
            Self {
                dispatch: Dispatch::new(1, false, Queues::new(Arc::default()), Arc::clone(&known)),
                known,
            }
        }

        fn route(&self, current: &str, revision: u64) {
            self.dispatch
                .reroute(&self.known.put(deployment(current, revision)), now());
        }

        /// The sequence of the task that a worker of this build gets at once, and where that task is told that its queue sends it.
        fn poll(&self, queue: &str, kind: QueueKind, build: &str) -> Option<(u64, String)> {
            let poller = poller_of(build);
            let queue = QueueKey {
                namespace_id: "n".into(),
                name: queue.into(),
                kind,
            };
            match self
                .dispatch
                .poll(queue, poller, Arc::new(now))
                .matched()
                .now_or_never()
            {
                Some(Ok(Some(MatchedTask::Row { row, .. }))) => {
                    let target = row
                        .versioning
                        .and_then(|v| v.target)
                        .and_then(|target| target.version);
                    Some((
                        row.sequence,
                        target.map(|version| version.build_id).unwrap_or_default(),
                    ))
                }
                _ => None,
            }
        }
    }

    fn poller_of(build: &str) -> Poller {
        let deployed = WorkerDeployment {
            deployment: "d".into(),
            build: build.into(),
            is_versioned: !build.is_empty(),
        };
        Poller {
            deployed: Some(deployed),
            ..Poller::default()
        }
    }

    fn now() -> Timestamp {
        Timestamp::from_nanos(1)
    }

    #[test]
    fn what_waits_goes_where_the_routing_says_now() {
        use QueueKind::Workflow;
        let place = Place::new();
        for sequence in 1..=3 {
            place
                .dispatch
                .offer_row(1, row(task_row::Kind::Workflow, sequence, None), now());
        }
        let waits = place.dispatch.poll(
            QueueKey {
                namespace_id: "n".into(),
                name: "r".into(),
                kind: Workflow,
            },
            poller_of("1"),
            Arc::new(now),
        );
        assert_eq!(place.dispatch.waiting_builds("n", "d"), ["1"]);
        assert!(place.dispatch.waiting_builds("n", "e").is_empty());
        drop(waits);
        assert_eq!(place.poll("q", Workflow, "1"), None);
        assert_eq!(place.poll("q", Workflow, ""), Some((1, String::new())));
        assert!(place.dispatch.waiting_builds("n", "d").is_empty());
        place.route("1", 1);
        assert_eq!(place.poll("q", Workflow, ""), None);
        assert_eq!(place.poll("q", Workflow, "1"), Some((2, "1".into())));
        place.route("2", 2);
        assert_eq!(place.poll("q", Workflow, "1"), None);
        assert_eq!(place.poll("q", Workflow, "2"), Some((3, "2".into())));
        place.dispatch.offer_row(
            1,
            row(task_row::Kind::Workflow, 4, on("3", false, 5)),
            now(),
        );
        assert_eq!(
            place.poll("q", Workflow, "2"),
            None,
            "the workflow has moved by a later revision"
        );
        assert_eq!(place.poll("q", Workflow, "3"), Some((4, "3".into())));
    }

    #[test]
    fn pinned_tasks_wait_for_their_version_where_it_works() {
        let place = Place::new();
        place.route("1", 1);
        place
            .dispatch
            .offer_row(1, row(task_row::Kind::Workflow, 1, on("2", true, 0)), now());
        place
            .dispatch
            .offer_row(1, row(task_row::Kind::Activity, 2, on("2", true, 0)), now());
        assert_eq!(place.poll("q", QueueKind::Workflow, "1"), None);
        assert_eq!(
            place.poll("q", QueueKind::Workflow, "2"),
            Some((1, "1".into()))
        );
        assert_eq!(place.poll("q", QueueKind::Activity, "2"), None);
        assert_eq!(
            place.poll("q", QueueKind::Activity, "1"),
            Some((2, "1".into()))
        );
    }

    #[test]
    fn sticky_queue_with_the_normal_name_keeps_its_task() {
        let place = Place::new();
        let row = TaskRow {
            normal_queue: "q".into(),
            sticky: true,
            ..row(task_row::Kind::Workflow, 1, None)
        };
        place.dispatch.offer_row(1, row, now());
        assert_eq!(
            place.poll("q", QueueKind::Workflow, ""),
            Some((1, String::new()))
        );
    }

    #[test]
    fn a_task_leaves_its_sticky_queue_when_its_workflow_moves() {
        let place = Place::new();
        place.route("1", 1);
        let sticky = |sequence, pinned| TaskRow {
            task_queue: "sticky".into(),
            normal_queue: "q".into(),
            sticky: true,
            ..row(task_row::Kind::Workflow, sequence, on("1", pinned, 1))
        };
        // The worker of the sticky queue is there, and busy.
        assert_eq!(place.poll("sticky", QueueKind::Workflow, "1"), None);
        place.dispatch.offer_row(1, sticky(1, false), now());
        place.dispatch.offer_row(1, sticky(2, true), now());
        place.route("2", 2);
        assert_eq!(
            place.poll("q", QueueKind::Workflow, "2"),
            Some((1, "2".into()))
        );
        assert_eq!(
            place.poll("sticky", QueueKind::Workflow, "1"),
            Some((2, "2".into()))
        );
    }
}
