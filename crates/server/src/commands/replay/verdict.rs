//! The checks of one run: its replay, its activities, and the answer to a query.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use mainstay_workflow_testing::replay::{Registration, Run, Verdict};
use mainstay_workflow_testing::{difference, is_plain, shown};

use super::Check;
use super::error::ReplayError;
use super::tally::Tally;
use crate::commands::supervised::first_line;

/// Why a run fails the check.
struct Defect {
    message: String,
    /// A line that says where, or how the answers differ.
    details: String,
}

impl Check<'_> {
    /// Has the user's worker replay a recorded run, and adds the verdict to the tally under `name`.
    ///
    /// A run that replays still fails if the worker has not registered an activity that the run waits for, or if it
    /// answers the query of `--compare` differently from the source's workers. After an error, such as a worker that
    /// does not answer, the run gets no verdict.
    pub(super) async fn judge(
        &self,
        name: String,
        run: &Run,
        tally: &RefCell<Tally>,
    ) -> Result<(), ReplayError> {
        // The stand-in answers the worker's polls with tasks made from the history. With `queries_only` it sends only
        // queries, in which workflow code can have no effects.
        let verdict = self
            .stand_in
            .check(run, self.flags.queries_only)
            .await
            .map_err(|_| self.worker_timed_out(run))?;

        let defect = match &verdict {
            // Failures with the same workflow type and message, apart from ids and digits, form a group. Finding the
            // task that fails takes several replays, so that is done only for the first of a group.
            Verdict::Fails(message) if !tally.borrow().has_group(run, message) => Some(Defect {
                message: message.clone(),
                details: self.stand_in.locate(run).await.unwrap_or_default(),
            }),
            // `OtherResult` replays too, though the code would have completed the run with another result.
            Verdict::Replays | Verdict::OtherResult(..) => {
                match self.missing_activity(run, tally).await {
                    None => self.other_answer(run, tally).await?,
                    missing => missing,
                }
            }
            // A later failure of a known group, or a run that was not checked: it has no completed task, or is pinned
            // to another version.
            _ => None,
        };

        let mut tally = tally.borrow_mut();
        match defect {
            Some(Defect { message, details }) => {
                tally.add(name, run, Verdict::Fails(message), details)
            }
            None => tally.add(name, run, verdict, String::new()),
        }
        Ok(())
    }

    /// Returns a defect if the worker lacks an activity that the run waits for.
    ///
    /// A missing activity that has already ended is only a warning: the code may call it only in the old branch of a
    /// patch.
    async fn missing_activity(&self, run: &Run, tally: &RefCell<Tally>) -> Option<Defect> {
        if self.flags.queries_only {
            return None;
        }

        // A set, so that the run counts once for each note.
        let mut notes = BTreeSet::new();
        for (event, (queue, activity_type, is_pending)) in run.activities() {
            // The stand-in for the server finds out whether the worker has registered this activity type.
            let registration = self
                .stand_in
                .registration(&queue, &activity_type, self.flags.probe_activities)
                .await;
            let missing =
                format!("the worker of task queue {queue} has no activity {activity_type}");

            let note = match registration {
                Registration::Present => continue,
                Registration::Missing if is_pending => {
                    return Some(Defect {
                        message: missing,
                        details: format!(
                            "at: event {event} ActivityTaskScheduled ({activity_type}), which is pending"
                        ),
                    });
                }
                Registration::Missing => {
                    ("warning", format!("{missing}, which the code still calls"))
                }
                Registration::Unpolled => (
                    "activities not checked",
                    format!("the worker takes none of task queue {queue}"),
                ),
                Registration::Unasked => (
                    "activities not checked",
                    "this SDK needs --probe-activities".into(),
                ),
            };
            notes.insert(note);
        }

        for (label, text) in notes {
            tally.borrow_mut().note(label, text);
        }
        None
    }

    /// Returns a defect if the worker answers the query of `--compare` differently from the source's workers.
    ///
    /// Nothing is compared without that flag, before the run's first completed task, or if the source's answer is a
    /// failure or is not JSON. A source that does not answer in time is an error.
    async fn other_answer(
        &self,
        run: &Run,
        tally: &RefCell<Tally>,
    ) -> Result<Option<Defect>, ReplayError> {
        let (Some(query), Some(task)) = (&self.compared_query, run.history.completed_tasks().pop())
        else {
            return Ok(None);
        };
        let name = &query.query_type;
        let seconds = self.flags.timeout;

        let old = tokio::time::timeout(
            Duration::from_secs(seconds),
            self.source.query(run, query.clone()),
        )
        .await
        .map_err(|_| ReplayError::SourceQueryTimedOut {
            name: name.clone(),
            seconds,
        })?;
        let old = match old {
            Ok(old) if is_plain(old.as_ref()) => shown(old.as_ref()),
            other => {
                let reason = match other {
                    Ok(_) => "it is not JSON".into(),
                    Err(error) => first_line(&error.to_string()),
                };
                tally.borrow_mut().note("answer not compared", reason);
                return Ok(None);
            }
        };
        tally.borrow_mut().answers += 1;

        let new = self
            .stand_in
            .query(run, task, query.clone())
            .await
            .map_err(|_| self.worker_timed_out(run))?;
        let details = match new {
            Ok(new) => difference::between(&shown(new.as_ref()), &old)
                .map(|(new, old)| format!("new: {new}, old: {old}")),
            Err(message) => Some(format!("new: failed ({})", first_line(&message))),
        };
        Ok(details.map(|details| Defect {
            message: format!("the query {name} has another answer"),
            details,
        }))
    }
}
