//! Which version gets the workflows of a task queue that are not pinned to one.

use mainstay_api::record::{DeploymentQueue, DeploymentRecord, DeploymentVersionRecord};
use mainstay_api::temporal::enums::v1::TaskQueueType;

use crate::Version;
use crate::fingerprint::fingerprint;

/// The routing of a task queue of one type, derived from all deployments that have the queue.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct QueueRouting {
    /// The current version. None: workers without a version.
    pub current: Option<Version>,
    /// The revision of the routing of the current version's deployment; 0 without one.
    pub current_revision: u64,
    /// The version that gets a share of the workflows beside the current one.
    pub ramping: Option<Ramp>,
    /// The last change of routing in any deployment that has the queue, in nanoseconds since 1970. 0 if
    /// there was none, and `None` if no deployment has the queue.
    pub changed_ns: Option<i64>,
}

/// A version that gets a share of the workflows.
#[derive(Clone, Debug, PartialEq)]
pub struct Ramp {
    /// None: workers without a version.
    pub to: Option<Version>,
    /// 0 to 100.
    pub percentage: f32,
    /// The revision of the routing of the deployment that ramps.
    pub revision: u64,
}

impl Ramp {
    /// Whether the ramp takes a workflow.
    #[must_use]
    pub fn takes(&self, workflow_id: &str) -> bool {
        self.percentage > 0.0 && place_in_ramp(workflow_id) <= f64::from(self.percentage)
    }
}

/// Where a workflow is in every ramp: from 0 to 100, always the same. A ramp that grows only adds workflows.
#[must_use]
pub fn place_in_ramp(workflow_id: &str) -> f64 {
    const ALL: f64 = (1_u64 << 32) as f64;
    100.0 * f64::from(fingerprint(workflow_id.as_bytes())) / ALL
}

impl QueueRouting {
    /// The version that a workflow goes to. None: workers without a version.
    #[must_use]
    pub fn target(&self, workflow_id: &str) -> Option<Version> {
        self.choice(workflow_id).0.cloned()
    }

    /// As [`Self::target`], without a clone. Also returns the revision of the routing that decided it.
    #[must_use]
    pub fn choice(&self, workflow_id: &str) -> (Option<&Version>, u64) {
        match self.ramping.as_ref().filter(|ramp| ramp.takes(workflow_id)) {
            Some(ramp) => (ramp.to.as_ref(), ramp.revision),
            None => (self.current.as_ref(), self.current_revision),
        }
    }
}

/// Computes the routing of a task queue. `deployments` must include all those of its namespace that have
/// the queue; others are ignored.
///
/// Of the current versions that have the queue, the one that became current last is chosen. Independently, of the
/// ramps whose version has the queue, the one that changed last is chosen. A ramp to unversioned workers applies to the
/// queues of its deployment's current version.
#[must_use]
pub fn routing_of<'a>(
    queue: &str,
    queue_type: TaskQueueType,
    deployments: impl IntoIterator<Item = &'a DeploymentRecord>,
) -> QueueRouting {
    let mut routing = QueueRouting::default();
    let mut current_since = i64::MIN;
    let mut ramp_since = i64::MIN;

    for deployment in deployments {
        let has_this_queue = deployment
            .versions
            .iter()
            .any(|version| has_queue(version, queue, queue_type));
        if !has_this_queue {
            continue;
        }

        let rules = deployment.routing.clone().unwrap_or_default();
        let with_queue = |build: &str| {
            let version = deployment
                .versions
                .iter()
                .find(|version| version.build_id == build)?;
            has_queue(version, queue, queue_type)
                .then(|| Version::new(deployment.name.clone(), build))
        };
        let changed_ns = rules.current_changed_ns.max(rules.percentage_changed_ns);
        routing.changed_ns = routing.changed_ns.max(Some(changed_ns));

        let current = with_queue(&rules.current_build_id);
        if let Some(ramp) = &rules.ramp
            && rules.percentage_changed_ns > ramp_since
        {
            let to = with_queue(&ramp.build_id);
            let ramps_to_unversioned = ramp.build_id.is_empty() && current.is_some();
            if to.is_some() || ramps_to_unversioned {
                ramp_since = rules.percentage_changed_ns;
                routing.ramping = Some(Ramp {
                    to,
                    percentage: ramp.percentage,
                    revision: rules.revision,
                });
            }
        }

        if current.is_some() && rules.current_changed_ns > current_since {
            current_since = rules.current_changed_ns;
            routing.current = current;
            routing.current_revision = rules.revision;
        }
    }
    routing
}

/// Whether workers of a version have polled for a task queue.
#[must_use]
pub fn has_queue(version: &DeploymentVersionRecord, name: &str, queue_type: TaskQueueType) -> bool {
    let position = version
        .queues
        .binary_search_by(|queue| queue.name.as_str().cmp(name));
    position.is_ok_and(|at| has_type(&version.queues[at], queue_type))
}

pub(crate) fn has_type(queue: &DeploymentQueue, queue_type: TaskQueueType) -> bool {
    queue.types.contains(&(queue_type as i32))
}

#[cfg(test)]
mod tests {
    use mainstay_api::record::{DeploymentRamp, DeploymentRouting};

    use super::*;

    const WORKFLOWS: TaskQueueType = TaskQueueType::Workflow;

    /// A version whose workers poll "q" for workflow tasks, and one that does not.
    fn deployment(name: &str, current: &str, since: i64) -> DeploymentRecord {
        let queues = vec![DeploymentQueue {
            name: "q".into(),
            types: vec![WORKFLOWS as i32],
        }];
        let version = |build: &str, queues: &[DeploymentQueue]| DeploymentVersionRecord {
            build_id: build.into(),
            queues: queues.to_vec(),
            ..DeploymentVersionRecord::default()
        };
        DeploymentRecord {
            name: name.into(),
            versions: vec![
                version("1", &queues),
                version("2", &queues),
                version("elsewhere", &[]),
            ],
            routing: Some(DeploymentRouting {
                current_build_id: current.into(),
                current_changed_ns: since,
                revision: since as u64,
                ..DeploymentRouting::default()
            }),
            ..DeploymentRecord::default()
        }
    }

    fn with_ramp(
        mut deployment: DeploymentRecord,
        build: &str,
        percentage: f32,
        since: i64,
    ) -> DeploymentRecord {
        let routing = deployment.routing.get_or_insert_default();
        routing.ramp = Some(DeploymentRamp {
            build_id: build.into(),
            percentage,
        });
        routing.percentage_changed_ns = since;
        deployment
    }

    fn current(deployments: &[DeploymentRecord]) -> Option<String> {
        routing_of("q", WORKFLOWS, deployments)
            .current
            .map(|version| version.to_string())
    }

    #[test]
    fn workflows_have_the_places_in_ramps_that_they_have_in_temporal() {
        let places = [
            ("a", 23.668),
            ("wf", 87.569),
            ("order-1", 35.987),
            ("order-12345", 87.023),
            ("naïve", 75.182),
        ];
        for (id, place) in places {
            assert!(
                (place_in_ramp(id) - place).abs() < 0.001,
                "{id} is at {}",
                place_in_ramp(id)
            );
        }
    }

    #[test]
    fn a_ramp_takes_its_share() {
        let to = Some(Version::new("d", "2"));
        let ramp = |percentage| Ramp {
            to: to.clone(),
            percentage,
            revision: 2,
        };
        let routing = |percentage| QueueRouting {
            current: Some(Version::new("d", "1")),
            current_revision: 1,
            ramping: Some(ramp(percentage)),
            changed_ns: Some(0),
        };
        let target = |percentage, id| routing(percentage).target(id).map(|version| version.build);
        assert_eq!(target(23.0, "a").as_deref(), Some("1"));
        assert_eq!(target(24.0, "a").as_deref(), Some("2"));
        assert_eq!(target(24.0, "wf").as_deref(), Some("1"));
        assert!(
            (0..1_000)
                .all(|n| !ramp(0.0).takes(&n.to_string()) && ramp(100.0).takes(&n.to_string()))
        );
        assert_eq!(
            (routing(24.0).choice("a").1, routing(24.0).choice("wf").1),
            (2, 1)
        );
    }

    #[test]
    fn a_queue_belongs_to_whoever_became_current_last() {
        assert_eq!(routing_of("q", WORKFLOWS, &[]), QueueRouting::default());
        let never = routing_of("q", WORKFLOWS, &[deployment("a", "", 0)]);
        assert_eq!((never.current, never.changed_ns), (None, Some(0)));
        let (a, b) = (deployment("a", "1", 5), deployment("b", "2", 6));
        assert_eq!(current(&[a.clone(), b.clone()]).as_deref(), Some("b:2"));
        assert_eq!(current(&[b, a.clone()]).as_deref(), Some("b:2"));
        assert_eq!(
            current(&[a.clone(), deployment("b", "", 7)]).as_deref(),
            Some("a:1"),
            "it comes back"
        );
        assert_eq!(
            current(&[a.clone(), deployment("b", "elsewhere", 7)]).as_deref(),
            Some("a:1")
        );
        assert_eq!(
            routing_of("q", TaskQueueType::Activity, &[a]).current,
            None,
            "each type by itself"
        );
    }

    #[test]
    fn ramps_go_by_their_own_times() {
        let ramp = |deployments: &[DeploymentRecord]| {
            let ramp = routing_of("q", WORKFLOWS, deployments).ramping?;
            Some((ramp.to.map(|version| version.to_string()), ramp.percentage))
        };
        let a = with_ramp(deployment("a", "1", 5), "2", 10.0, 9);
        let b = with_ramp(deployment("b", "1", 7), "2", 20.0, 8);
        assert_eq!(ramp(&[a, b.clone()]), Some((Some("a:2".into()), 10.0)));
        assert_eq!(
            ramp(&[with_ramp(deployment("a", "1", 5), "", 10.0, 9)]),
            Some((None, 10.0))
        );
        assert_eq!(
            ramp(&[with_ramp(deployment("a", "elsewhere", 5), "", 10.0, 9)]),
            None,
            "not one of its queues"
        );
        assert_eq!(
            ramp(&[with_ramp(deployment("a", "1", 5), "elsewhere", 10.0, 9), b]),
            Some((Some("b:2".into()), 20.0))
        );
    }
}
