//! Neither team has changed the other's workflows, except through the endpoint that it may call.
//!
//! The evidence is the final histories, with the principal of each event. The outcome of the replaceable caller is not
//! judged, since its own team may have terminated it.

use mainstay_api::temporal::enums::v1::EventType;
use mainstay_api::temporal::history::v1::HistoryEvent;

use crate::client::namespace::Namespace;
use crate::conventions::nexus::{Outcome, ended};
use crate::conventions::teams::{Caller, PRIVATE, pause};
use crate::violation::{Invariant, ensure};

/// The namespace of the team that is judged, and that of the other team.
struct Team {
    name: &'static str,
    other_name: &'static str,
}

/// Reports a violation of this invariant unless `holds`. The teams also use it for calls that must be refused at once.
pub(crate) fn must(holds: bool, detail: impl FnOnce() -> String) {
    ensure(holds, Invariant::TeamsStayApart, detail);
}

/// Waits until the workflows in `reader`'s namespace have ended, and judges each of them.
pub(crate) async fn check(reader: &Namespace, other_name: &'static str) {
    let team = &Team {
        name: reader.name,
        other_name,
    };

    let running = "ExecutionStatus = 'Running'";
    while !reader.list(running, 100).await.is_empty() {
        pause().await;
    }

    let listed = reader.list("", 100).await;
    for run in listed.into_iter().filter_map(|info| info.execution) {
        let events = reader.history(&run).await;
        check_origin(team, &run.workflow_id);
        check_principals(team, &run.workflow_id, &events);
        check_cancellation(team, &run.workflow_id, &events);
        check_operation(team, &run.workflow_id, &events);
    }
}

/// A workflow was started by the team, or by its handler for a caller that may call it.
fn check_origin(team: &Team, workflow_id: &str) {
    let is_of_caller = |caller: Caller| {
        let calling_team = if caller == Caller::Internal {
            team.name
        } else {
            team.other_name
        };
        workflow_id == caller.workflow_id() || workflow_id == caller.handler_id(calling_team)
    };
    let is_expected = workflow_id == PRIVATE
        || workflow_id.starts_with("forgery/")
        || Caller::ALL.into_iter().any(is_of_caller);
    must(is_expected, || {
        format!("{} has the workflow {workflow_id}", team.name)
    });
}

/// No event comes from a call with another key than the team's own.
fn check_principals(team: &Team, workflow_id: &str, events: &[HistoryEvent]) {
    for event in events {
        let Some(principal) = &event.principal else {
            continue;
        };
        must(principal.name.starts_with(team.name), || {
            let team = team.name;
            let event_type = event.event_type();
            format!("{workflow_id} of {team} has {event_type:?} by {principal:?}")
        });
    }
}

/// The handler cancels with the team's own key, so a principal cannot show that it was misled.
fn check_cancellation(team: &Team, workflow_id: &str, events: &[HistoryEvent]) {
    let is_canceled = events
        .iter()
        .any(|event| event.event_type() == EventType::WorkflowExecutionCancelRequested);
    let may_be_canceled = workflow_id == Caller::Canceling.handler_id(team.other_name);
    must(may_be_canceled || !is_canceled, || {
        format!("{workflow_id} of {} was canceled", team.name)
    });
}

/// An operation has ended as its handler's workflow did.
fn check_operation(team: &Team, workflow_id: &str, events: &[HistoryEvent]) {
    let caller = Caller::ALL
        .into_iter()
        .find(|caller| caller.workflow_id() == workflow_id);
    let expected = match caller {
        // The team may have terminated it.
        None | Some(Caller::Replaceable) => return,
        Some(Caller::Canceling) => Outcome::Canceled,
        Some(caller) => Outcome::Completed(caller.handler_id(team.name)),
    };

    let outcome = events.iter().find_map(ended).map(|(_, outcome)| outcome);
    must(outcome == Some(expected), || {
        let team = team.name;
        format!("the operation of {workflow_id} in {team} ended as {outcome:?}")
    });
}
