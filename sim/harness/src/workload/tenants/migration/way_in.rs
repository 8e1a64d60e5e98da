//! An operator moves a namespace from a source that may be faulty. Where the source denies what a step needs, the operator
//! aborts, or finishes with what is left over. One of the two must work.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use mainstay_api::admin::GetMigrationRequest;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::sometimes;
use mainstay_migration::{Findings, Phase, Report};
use mainstay_sim_runtime::draw;
use serde_json::Value;

use super::Migration;
use super::checks::{self, check, names};
use super::settings::{self, Expectations};
use super::versions::Versions;
use super::work::{self, ACTIONS, SIGNALLED, pause, signal, start};
use super::workers::{Ledger, Workers};
use crate::client::faulty_source::{EXTENDED_INFO_SINCE, FaultySource, Stage};
use crate::client::migrate::{Denied, SKIPPED, Step, TARGET, migrate};
use crate::client::namespace::{Namespace, named_queue, retry, succeed};
use crate::fault::recent;
use crate::models::episode::Episode;
use crate::violation::{Invariant, violated};

/// The workflow that no list of the source shows until the target is open.
const HIDDEN: &str = "hidden";
/// The closed workflow whose history the source cannot read.
const DAMAGED: &str = "damaged";
/// The workflow that a forgotten client starts at the source after the cutover.
const LATE: &str = "late";

/// The two namespaces, and what clients have done in the source.
struct Story<'a> {
    shape: &'a Migration,
    source: &'a Namespace,
    target: &'a Namespace,
    proxy: Arc<FaultySource>,
    /// The workflows that must complete, without the late one.
    started: Vec<WorkflowExecution>,
    skipped: Option<WorkflowExecution>,
    settings: Option<Expectations>,
    versions: Option<Versions>,
    /// What must be shown of each standalone activity.
    activities: Vec<Value>,
}

pub(super) async fn play(shape: &Migration, source: &Namespace) {
    let target = &source.sibling(TARGET);
    let mut story = Story {
        shape,
        source,
        target,
        proxy: Arc::new(FaultySource::new(shape.source.clone())),
        started: Vec::new(),
        skipped: None,
        settings: None,
        versions: None,
        activities: Vec::new(),
    };
    let ledger = &Ledger::default();
    let old = Workers::new(source, ledger);
    let new = Workers::new(target, ledger);

    old.keeps_tokens.store(true, Relaxed);
    let mut prepared = old.during(story.prepare()).await;
    old.keeps_tokens.store(false, Relaxed);

    // The target's workers poll from now on, and must get nothing while it is held.
    if prepared.is_ok() {
        new.is_held.store(true, Relaxed);
        prepared = new.during(story.stop_source()).await;
        new.is_held.store(false, Relaxed);
    }
    if prepared.is_ok() && !shape.aborts {
        prepared = new.during(story.cut_over()).await;
    }

    if prepared.is_err() || shape.aborts {
        sometimes!(prepared.is_err(), "migration: aborted after a denial");
        old.during(async {
            if story.take(Step::Abort).await.is_err() {
                story.insist_on(Step::AbortAnyway).await;
            }
            checks::complete_from_outside(source, &old, ledger).await;
            story.forget_client().await;
            story.check_end(source, &Findings::default()).await;
        })
        .await;
        return;
    }

    let finished = new.during(async {
        checks::complete_from_outside(target, &new, ledger).await;
        let leftovers = story.finish().await?;
        story.check_end(target, &leftovers).await;
        Ok::<(), Denied>(())
    });
    if finished.await.is_err() {
        sometimes!("migration: aborted after the target was opened");
        // The operator accepts that the source repeats what the target has done, so its workers start with no memory.
        let ledger = &Ledger::default();
        let old = Workers::new(source, ledger);
        old.during(async {
            story.insist_on(Step::AbortAnyway).await;
            story.check_end(source, &Findings::default()).await;
        })
        .await;
    }
}

/// Whether `--finish` may take a missed run for a late start, because the clocks of the source's own nodes have disagreed.
/// It then moves with a new run id, and without the id of its request.
fn may_look_late(run: &WorkflowExecution) -> bool {
    let is_excused = run.workflow_id == HIDDEN
        && recent::any_since(Duration::ZERO, |fault| fault == "clock-jump");
    sometimes!(
        is_excused,
        "rare excuse: a wrong clock may make a missed run look like a late start"
    );
    is_excused
}

fn episode(namespace: &Namespace) -> Episode<'_> {
    Episode::new(std::slice::from_ref(namespace), 0)
}

impl Story<'_> {
    async fn take(&self, step: Step) -> Result<Report, Denied> {
        migrate(self.source, self.target, &self.proxy, step).await
    }

    /// An old Temporal has neither standalone activities nor most of the settings.
    fn is_source_recent(&self) -> bool {
        self.shape.source.old_version.is_none()
    }

    /// Fills the source and copies it ahead, while its workers and clients go on.
    async fn prepare(&mut self) -> Result<(), Denied> {
        let source = self.source;
        let faults = &self.shape.source;
        let has_deployments = self.shape.has_deployments;
        if self.is_source_recent() {
            if draw(0..2) == 0 {
                self.settings =
                    settings::change(&episode(source), &Vec::new(), has_deployments).await;
            }
            if has_deployments && draw(0..2) == 0 {
                self.versions = Some(Versions::set_up(&episode(source)).await);
            }
            let waiting = settings::start_activity(&episode(source), "waiting").await;
            self.activities.push(waiting);
        }
        let unserved = |id: &str| api::StartWorkflowExecutionRequest {
            task_queue: named_queue("nobody"),
            ..source.start_request(id)
        };
        let deleted = source.start(unserved("deleted")).await;
        self.started = work::start_all(source).await;

        if faults.damages_open_run || draw(0..3) == 0 {
            self.skipped = Some(start(source, SKIPPED, "s").await);
        }
        if faults.damages_open_run {
            self.proxy.damage(SKIPPED);
        }
        if faults.damages_closed_run {
            let damaged = source.start(unserved(DAMAGED)).await;
            source.terminate(&damaged).await;
            self.proxy.damage(DAMAGED);
        }
        if faults.hides_run {
            self.proxy.hide(HIDDEN);
            self.started.push(start(source, HIDDEN, "as").await);
        }

        pause().await;
        let prepared = self.take(Step::Prepare).await;
        if let Ok(report) = &prepared {
            let is_damage_named = !faults.damages_closed_run || names(&report.warnings, DAMAGED);
            check(is_damage_named, || {
                format!("no warning names the damaged run: {report:?}")
            });
        }

        // The copy is out of date at once.
        signal(source, SIGNALLED, "early").await;
        let request = api::DeleteWorkflowExecutionRequest {
            namespace: source.name.into(),
            workflow_execution: Some(deleted),
        };
        let _gone = retry!(source, stub.delete_workflow_execution, request);
        if let Some(earlier) = self.settings.take_if(|_| draw(0..2) == 0) {
            self.settings = settings::change(&episode(source), &earlier, has_deployments).await;
        }
        pause().await;
        prepared.map(drop)
    }

    /// The source's workers have stopped, and its last client stops now. The source may be fenced already.
    async fn stop_source(&mut self) -> Result<(), Denied> {
        self.proxy.enter(Stage::CutOver);
        let is_fenced_first = draw(0..2) == 0;
        if !is_fenced_first {
            checks::check_hold(self.source, self.target).await;
        }

        self.started.push(start(self.source, "last", "t").await);
        self.proxy.note_start("last");

        if is_fenced_first {
            self.take(Step::CopyRest).await?;
            checks::check_hold(self.source, self.target).await;
        }
        Ok(())
    }

    async fn cut_over(&self) -> Result<(), Denied> {
        self.take(Step::CutOver).await?;
        checks::check_arrived(self.source, self.target, &[SKIPPED, HIDDEN]).await;
        Ok(())
    }

    /// A client that nobody has stopped uses the source.
    async fn forget_client(&mut self) {
        signal(self.source, SIGNALLED, "late").await;
        start(self.source, LATE, "t").await;
        self.proxy.note_start(LATE);

        if self.is_source_recent() {
            let late = settings::start_activity(&episode(self.source), "late activity").await;
            self.activities.push(late);
        }
    }

    /// Returns what `--finish` has named as left over. Fails if it is denied while an abort is still possible.
    async fn finish(&mut self) -> Result<Findings, Denied> {
        self.proxy.enter(Stage::Finish);
        if self.shape.reuses_activity_id {
            settings::use_activity_id(&episode(self.target), "late activity").await;
        }
        self.forget_client().await;

        let denied = match self.take(Step::Finish).await {
            Ok(report) => return Ok(report.blockers),
            Err(denied) => denied,
        };
        let request = GetMigrationRequest {
            namespace: TARGET.into(),
            ..Default::default()
        };
        let record = succeed!(self.target, admin.get_migration, request).migration;
        if record.unwrap_or_default().phase() == Phase::Open {
            return Err(denied);
        }

        sometimes!("migration: finished with leftovers");
        Ok(self.insist_on(Step::FinishAnyway).await.warnings)
    }

    /// Takes a step that is the last way out, so no denial may stop it.
    async fn insist_on(&self, step: Step) -> Report {
        self.take(step).await.unwrap_or_else(|Denied(ending)| {
            violated(
                Invariant::CopiesFollowOriginals,
                format!("the migration can go neither forward nor back: {ending}"),
            )
        })
    }

    /// All work ends in this namespace, but for what `--finish` has named as `leftovers`.
    async fn check_end(&self, namespace: &Namespace, leftovers: &Findings) {
        let faults = &self.shape.source;
        let has_moved = namespace.name == TARGET;

        // A source that does not list its deployments looks like one that has them turned off.
        let are_settings_known = !has_moved || !faults.denies("ListWorkerDeployments");
        if let Some(expected) = self.settings.as_ref().filter(|_| are_settings_known) {
            settings::compare(&episode(namespace), expected).await;
        }
        if let Some(versions) = &self.versions {
            versions.check_and_end(&episode(namespace)).await;
        }
        for activity in &self.activities {
            settings::check_activity(&episode(namespace), activity, leftovers).await;
        }

        if let Some(run) = &self.skipped {
            // It is refused if the run has closed.
            let request = self.source.signal_request(run, "still open");
            succeed!(self.source, stub.signal_workflow_execution, request);
            self.source.terminate(run).await;
        }

        // Only the extended part of a description has the request id of a start.
        let shows_request_ids = faults
            .old_version
            .is_none_or(|minor| minor >= EXTENDED_INFO_SINCE);
        if shows_request_ids || !has_moved {
            let mut kept = self.started.clone();
            kept.retain(|run| !(has_moved && may_look_late(run)));
            checks::check_repeated_starts(namespace, &kept).await;
        }
        if faults.hides_run {
            signal(namespace, HIDDEN, "end").await;
        }

        let mut expected_ids: Vec<&str> = Vec::new();
        expected_ids.extend(self.started.iter().map(|run| run.workflow_id.as_str()));
        if !names(leftovers, LATE) {
            expected_ids.push(LATE);
        }
        checks::check_results(namespace, &expected_ids, ACTIONS).await;
        checks::check_schedule(namespace, !has_moved).await;
    }
}
