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

use futures_util::future::join_all;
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
/// How many of the newest events are searched for the reason and the beginning of a failure.
const EVENTS_MAX: i32 = 100;

/// The run that is examined, and who asks.
pub struct Subject<'a> {
    pub ui: &'a Ui,
    pub context: &'a RequestContext,
    pub run_ref: &'a RunRef,
    pub described: &'a DescribeWorkflowExecutionResponse,
}

impl Subject<'_> {
    /// Everything that keeps the run from going on. What would stop it even without the rest comes first.
    pub async fn findings(&self) -> Vec<Finding> {
        // A closed run can still have callbacks to deliver.
        if !is_open(self.status()) {
            return calls::of_run(self.described);
        }

        let request = GetSuspensionsRequest {
            namespace: self.run_ref.namespace.clone(),
        };
        let suspensions =
            if_answered(with_timeout(self.ui.api.admin().get_suspensions(request))).await;
        let suspensions = suspensions.unwrap_or_default();

        let mut findings = self.own_findings(&suspensions).await;
        if !self.is_held(&suspensions) {
            let mut examinations = Vec::new();
            for child in self.described.pending_children.iter().take(CHILDREN_MAX) {
                examinations.push(self.of_child(child, &suspensions));
            }
            findings.extend(join_all(examinations).await.into_iter().flatten());
        }
        findings
    }

    /// The findings of an open run, without those of its children.
    async fn own_findings(&self, suspensions: &GetSuspensionsResponse) -> Vec<Finding> {
        let events = self.newest_events().await;
        let mut findings = holds::of_run(self, suspensions);

        findings.extend(workflow_task::failing(self.described, &events));
        findings.extend(workflow_task::awaiting_retry(self, &events));

        // A held or paused run hands out no task, with or without workers.
        if self.status() == Status::Running && !self.is_held(suspensions) {
            findings.extend(queues::of_run(self).await);
        }

        findings.extend(activities::of_run(self, &events));
        findings.extend(calls::of_run(self.described));
        findings
    }

    /// The first finding of a pending child, worded for the page of its parent.
    async fn of_child(
        &self,
        child: &PendingChildExecutionInfo,
        suspensions: &GetSuspensionsResponse,
    ) -> Option<Finding> {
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
        };
        let first = subject.own_findings(suspensions).await.into_iter().next()?;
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
        let are_needed = workflow_task::needs_events(self.described)
            || self
                .described
                .pending_activities
                .iter()
                .any(activities::is_failing);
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
