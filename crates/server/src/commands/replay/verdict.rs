//! The checks of one run: its replay, its activities, and the answer to a query.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use mainstay_workflow_testing::replay::{Registration, Run, Verdict};
use mainstay_workflow_testing::{difference, is_plain, shown};

use super::Check;
use super::tally::Tally;
use crate::commands::supervised::{Stop, first_line};

/// What is wrong, and a line of details.
type Defect = (String, String);

impl Check<'_> {
    pub(super) async fn judge(
        &self,
        name: String,
        run: &Run,
        tally: &RefCell<Tally>,
    ) -> Result<(), Stop> {
        let verdict = self
            .stand_in
            .check(run, self.flags.queries_only)
            .await
            .map_err(|_| self.too_slow(run))?;
        let defect = match &verdict {
            Verdict::Fails(message) if !tally.borrow().has_group(run, message) => Some((
                message.clone(),
                self.stand_in.locate(run).await.unwrap_or_default(),
            )),
            Verdict::Replays | Verdict::OtherResult(..) => {
                match self.missing_activity(run, tally).await {
                    None => self.other_answer(run, tally).await?,
                    missing => missing,
                }
            }
            _ => None,
        };
        let (verdict, details) = defect.map_or((verdict, String::new()), |(why, details)| {
            (Verdict::Fails(why), details)
        });
        tally.borrow_mut().add(name, run, verdict, details);
        Ok(())
    }

    /// One that has ended is only a warning: the code may call it in the old branch of a patch alone.
    async fn missing_activity(&self, run: &Run, tally: &RefCell<Tally>) -> Option<Defect> {
        let mut notes = BTreeSet::new();
        for (event, (queue, kind, is_pending)) in run
            .activities()
            .into_iter()
            .filter(|_| !self.flags.queries_only)
        {
            let missing = format!("the worker of task queue {queue} has no activity {kind}");
            notes.insert(
                match self
                    .stand_in
                    .registration(&queue, &kind, self.flags.probe_activities)
                    .await
                {
                    Registration::Present => continue,
                    Registration::Missing if is_pending => {
                        return Some((
                            missing,
                            format!(
                                "at: event {event} ActivityTaskScheduled ({kind}), which is pending"
                            ),
                        ));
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
                },
            );
        }
        notes
            .into_iter()
            .for_each(|(label, text)| tally.borrow_mut().note(label, text));
        None
    }

    async fn other_answer(
        &self,
        run: &Run,
        tally: &RefCell<Tally>,
    ) -> Result<Option<Defect>, Stop> {
        let (Some(query), Some(task)) = (&self.compared, run.history.completed_tasks().pop())
        else {
            return Ok(None);
        };
        let (name, seconds) = (&query.query_type, self.flags.timeout);
        let old = tokio::time::timeout(
            Duration::from_secs(seconds),
            self.source.query(run, query.clone()),
        )
        .await;
        let old = old.map_err(|_| {
            format!("no worker of the source answered the query {name} within {seconds} s")
        })?;
        let old = match old {
            Ok(old) if is_plain(old.as_ref()) => shown(old.as_ref()),
            other => {
                let why = other.map_or_else(|why| first_line(&why), |_| "it is not JSON".into());
                tally.borrow_mut().note("answer not compared", why);
                return Ok(None);
            }
        };
        tally.borrow_mut().answers += 1;
        let details = match self
            .stand_in
            .query(run, task, query.clone())
            .await
            .map_err(|_| self.too_slow(run))?
        {
            Ok(new) => difference::between(&shown(new.as_ref()), &old)
                .map(|(new, old)| format!("new: {new}, old: {old}")),
            Err(message) => Some(format!("new: failed ({})", first_line(&message))),
        };
        Ok(details.map(|details| (format!("the query {name} has another answer"), details)))
    }
}
