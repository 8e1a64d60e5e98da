//! Why a run does not go on. Each module below looks for one kind of trouble, and reports it as a [`Finding`].
//!
//! Most evidence is in the run's description. The rest takes further calls, which a page can do without: if one fails
//! or is slow, its findings are left out.

pub mod activities;
pub mod calls;
mod finding;
mod holds;
mod queues;
mod watch;
mod workflow_task;

use futures_util::future::{join, join_all};
use mainstay_api::admin::{GetSuspensionsRequest, GetSuspensionsResponse};
use mainstay_api::temporal::enums::v1::WorkflowExecutionStatus as Status;
use mainstay_api::temporal::workflow::v1::PendingChildExecutionInfo;
use mainstay_api::temporal::workflowservice::v1::DescribeWorkflowExecutionResponse;
use maud::html;

use super::execution;
use super::workflow::{RunRef, is_open};
use crate::Ui;
use crate::api::{if_answered, with_timeout};
use crate::context::RequestContext;
use crate::events::{Event, Page};
pub use finding::{Finding, badge, panel};
pub use watch::Watch;

/// How many of a run's pending children are examined.
const CHILDREN_MAX: usize = 10;
/// How many queues of a run are examined, and how many of each child. Each takes up to two calls.
const QUEUES_MAX: usize = 10;
const QUEUES_OF_CHILD_MAX: usize = 1;
/// How many of the newest events are searched for the reason and the beginning of a failure.
const EVENTS_MAX: i32 = 100;

/// The run that is examined, and who asks.
pub struct Subject<'a> {
    pub ui: &'a Ui,
    pub context: &'a RequestContext,
    pub run_ref: &'a RunRef,
    pub described: &'a DescribeWorkflowExecutionResponse,
    /// Whether the findings are rendered. If only their `what` is compared, the events that explain them are not read.
    pub is_shown: bool,
}

impl Subject<'_> {
    /// Everything that keeps the run from going on. What would stop it even without the rest comes first.
    pub async fn findings(&self) -> Vec<Finding> {
        // A closed run can still have callbacks to deliver.
        if !is_open(self.status()) {
            return calls::of_run(&self.run_ref.links(self.ui), self.described);
        }

        // In a held namespace, each child would only repeat that.
        let suspensions = self.suspensions().await;
        let mut examinations = Vec::new();
        if !self.is_held(&suspensions) {
            for child in examined_children(self.described) {
                examinations.push(self.of_child(child));
            }
        }

        // These ask other nodes than the one that has described the run. A silent one must delay the page only once.
        let own = self.own_findings(&suspensions, QUEUES_MAX);
        let (mut findings, of_children) = join(own, join_all(examinations)).await;
        findings.extend(of_children.into_iter().flatten());
        findings
    }

    async fn suspensions(&self) -> GetSuspensionsResponse {
        let request = GetSuspensionsRequest {
            namespace: self.run_ref.namespace.clone(),
            workflow_id: self.run_ref.workflow_id.clone(),
        };
        let response =
            if_answered(with_timeout(self.ui.api.admin().get_suspensions(request))).await;
        response.unwrap_or_default()
    }

    /// The findings of an open run, without those of its children.
    async fn own_findings(
        &self,
        suspensions: &GetSuspensionsResponse,
        queues_max: usize,
    ) -> Vec<Finding> {
        let events = self.newest_events().await;
        let mut findings = holds::of_run(self, suspensions);

        findings.extend(workflow_task::failing(self.described, &events));
        findings.extend(workflow_task::awaiting_retry(self, &events));

        // A held or paused run hands out no task, with or without workers.
        if self.status() == Status::Running && !self.is_held(suspensions) {
            findings.extend(queues::of_run(self, queues_max).await);
        }

        findings.extend(activities::of_run(self, &events));
        findings.extend(calls::of_run(&self.run_ref.links(self.ui), self.described));
        findings
    }

    /// The first finding of a pending child, worded for the page of its parent.
    async fn of_child(&self, child: &PendingChildExecutionInfo) -> Option<Finding> {
        // Without a run id this is the child's current run, which differs from its first after a retry.
        let mut run_ref = RunRef {
            namespace: self.run_ref.namespace.clone(),
            workflow_id: child.workflow_id.clone(),
            run_id: String::new(),
        };
        let described = if_answered(run_ref.describe(self.ui)).await?;
        let info = described.workflow_execution_info.as_ref()?;

        // Another workflow may have taken the id.
        let is_own_child = info.first_run_id == child.run_id;
        if !is_own_child || !is_open(info.status()) {
            return None;
        }
        run_ref.run_id = info.execution.as_ref()?.run_id.clone();

        let subject = Subject {
            ui: self.ui,
            context: self.context,
            run_ref: &run_ref,
            described: &described,
            is_shown: self.is_shown,
        };
        let suspensions = subject.suspensions().await;
        let findings = subject
            .own_findings(&suspensions, QUEUES_OF_CHILD_MAX)
            .await;

        let first = findings.into_iter().next()?;
        let address = run_ref.address(self.ui);
        Some(Finding {
            badge: "Child stuck".into(),
            what: html! { "In the child " a.mono href=(address) { (child.workflow_id) } ": " (first.what) },
            advice: html! { a href=(address) { "Open the child" } " to act on it." },
            ..first
        })
    }

    /// The newest events, the newest first. They are read only if a finding needs them.
    async fn newest_events(&self) -> Vec<Event> {
        let pending_activities = &self.described.pending_activities;
        let has_failure = workflow_task::is_failing(self.described)
            || pending_activities.iter().any(activities::is_failing);
        // Only its first event tells whether a run that has not begun is a retry.
        let are_needed =
            workflow_task::is_delayed(self.described) || (has_failure && self.is_shown);
        if !are_needed {
            return Vec::new();
        }

        let run = execution(&self.run_ref.workflow_id, &self.run_ref.run_id);
        let page = Page::newest(&self.ui.api, &self.run_ref.namespace, run, EVENTS_MAX);
        if_answered(page).await.unwrap_or_default().events
    }

    fn status(&self) -> Status {
        let info = self.described.workflow_execution_info.as_ref();
        info.map_or(Status::Unspecified, |info| info.status())
    }

    /// Whether nothing runs in the whole cluster or namespace.
    fn is_held(&self, suspensions: &GetSuspensionsResponse) -> bool {
        self.ui.api.is_held() || !suspensions.hold.is_empty()
    }
}

/// The pending children of a run that are examined with it.
fn examined_children(
    described: &DescribeWorkflowExecutionResponse,
) -> &[PendingChildExecutionInfo] {
    let children = &described.pending_children;
    &children[..children.len().min(CHILDREN_MAX)]
}
