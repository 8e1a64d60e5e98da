//! `mainstay migrate` on the simulated network. It is killed at random moments, and repeated until it succeeds.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use mainstay_api::grpc::Frame;
use mainstay_base::Timestamp;
use mainstay_base::sync::lock;
use mainstay_base::time::NANOS_PER_SECOND;
use mainstay_migration::{Error, Finding, Host, Migration, Options, Phase, Progress, Report, Side};
use mainstay_runtime::{AsyncRuntime, Runtime};
use mainstay_sim_runtime::{SimRuntime, draw, trace};
use serde_json::{Value, json};
use tonic::{Code, Request, Status};

use crate::client::faulty_source::{DENIAL, FaultySource, PASSING_FAILURE, SourceFaults};
use crate::client::namespace::Namespace;
use crate::client::temporal::Temporal;
use crate::client::{Client, is_calm_since, passing};
use crate::violation::{Invariant, ensure};

/// The prefix of a script's step that names a method. The process's first call of it is so long on its way.
pub(super) const STALL: &str = "stall:";
const STALL_DURATION: Duration = Duration::from_secs(15);

/// The connections of one process.
pub(super) struct Connections {
    source: Client,
    target: Client,
    proxy: Arc<FaultySource>,
    /// What answers in place of the target, on the way back.
    temporal: Option<Arc<Temporal>>,
    /// The method whose next call stalls.
    stalled: Mutex<Option<String>>,
}

impl Connections {
    pub(super) fn to_temporal(
        source: &Namespace,
        target: &Namespace,
        temporal: &Arc<Temporal>,
    ) -> Self {
        Self {
            source: source.reconnected().client,
            target: target.reconnected().client,
            proxy: Arc::new(FaultySource::new(SourceFaults::default())),
            temporal: Some(Arc::clone(temporal)),
            stalled: Mutex::default(),
        }
    }

    fn to_mainstay(source: &Namespace, target: &Namespace, proxy: &Arc<FaultySource>) -> Self {
        Self {
            source: source.reconnected().client,
            target: target.reconnected().client,
            proxy: Arc::clone(proxy),
            temporal: None,
            stalled: Mutex::default(),
        }
    }

    /// Has a call stall if one of a script's `steps` says so.
    pub(super) fn stalling(self, steps: &str) -> Self {
        let method = steps.split(' ').find_map(|step| step.strip_prefix(STALL));
        Self {
            stalled: Mutex::new(method.map(str::to_owned)),
            ..self
        }
    }
}

impl Host for Connections {
    fn send(
        &self,
        side: Side,
        path: String,
        request: Request<Frame>,
    ) -> BoxFuture<'_, Result<Bytes, Status>> {
        // The simulator's clients have deadlines of their own, but a real one would wait for ever for a server that hangs.
        let has_timeout = request.metadata().contains_key("grpc-timeout");
        ensure(has_timeout, Invariant::EverythingCompletes, || {
            format!("a migration calls {path} without a timeout")
        });

        Box::pin(async move {
            let is_stalled = lock(&self.stalled)
                .take_if(|method| path.rsplit('/').next() == Some(method.as_str()))
                .is_some();
            if is_stalled {
                SimRuntime::sleep(STALL_DURATION).await;
            }

            let request = request.get_ref().message();
            match (side, &self.temporal) {
                (Side::Source, _) => self.proxy.send(&self.source, &path, request).await,
                (Side::Target, Some(temporal)) => temporal.send(&self.target, &path, request).await,
                (Side::Target, None) => self.target.send_encoded(&path, request).await,
            }
        })
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'_, ()> {
        Box::pin(SimRuntime::sleep(duration))
    }

    fn uptime(&self) -> Duration {
        trace::now()
    }

    fn now(&self) -> Timestamp {
        let behind_ns = self.proxy.faults.clock_ahead_s * NANOS_PER_SECOND;
        Timestamp::from_nanos(SimRuntime::wall_clock().as_nanos() - behind_ns)
    }

    fn random(&self) -> u128 {
        SimRuntime::random()
    }

    fn show(&self, _: Progress<'_>) {}
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Prepare,
    /// Without opening the target.
    CopyRest,
    CutOver,
    Abort,
    /// With `--accept-repeats` and `--accept-leftovers`.
    AbortAnyway,
    Finish,
    /// With `--accept-leftovers`.
    FinishAnyway,
}

/// The namespace to which a tenant or a script migrates.
pub(crate) const TARGET: &str = "migrated";

/// The workflow that the operator leaves at the source with `--skip`, if there is one.
pub(crate) const SKIPPED: &str = "staying";

/// A step cannot succeed, because the source denies a call. It has how the last process has ended.
#[derive(Debug)]
pub(crate) struct Denied(pub(crate) String);

/// Repeats a step until it succeeds, and returns its last report. That has only blockers which the operator expects.
pub(crate) async fn migrate(
    source: &Namespace,
    target: &Namespace,
    proxy: &Arc<FaultySource>,
    step: Step,
) -> Result<Report, Denied> {
    let mut was_killed = false;
    loop {
        let began = trace::now();
        let denials_before = proxy.denials();
        let Some(ended) = unless_killed(Box::pin(run(source, target, proxy, step))).await else {
            was_killed = true;
            continue;
        };

        let ending = match &ended {
            Ok(report) => format!("migrate {step:?}: {:?}", report.blockers.listed),
            Err(error) => format!("migrate {step:?}: {error:?}"),
        };
        trace::event(ending.clone());

        if let Ok(report) = &ended {
            let mut findings = report.blockers.listed.iter().chain(&report.warnings.listed);
            let mistaken = findings.find(|finding| is_mistaken_for_damage(finding, proxy));
            ensure(mistaken.is_none(), Invariant::CopiesFollowOriginals, || {
                format!("a passing failure was taken for damage: {mistaken:?}")
            });
        }

        let is_expected = |blocker: &Finding| is_expected(blocker, step, &proxy.faults);
        let is_transient = match &ended {
            Ok(report) if report.blockers.listed.iter().all(is_expected) => {
                return Ok(report.clone());
            }
            // No fault of the cluster makes the source deny a call.
            Ok(report) if report.blockers.listed.iter().any(is_denial) => false,
            // The servers' clocks may be ahead.
            Ok(_) => ending.contains("it still uses the source") || !is_calm_since(began),
            Err(error) => is_transient(error, began, was_killed),
        };
        if !is_transient && proxy.denials() > denials_before {
            return Err(Denied(ending));
        }

        ensure(is_transient, Invariant::ValidRequestsSucceed, || ending);
        SimRuntime::sleep(Duration::from_millis(500)).await;
    }
}

/// Runs one process of the command. A third of them are killed, after 8 ms to 8 s.
pub(super) async fn unless_killed<T>(process: impl Future<Output = T> + Send) -> Option<T> {
    let lifetime_ms = if draw(0..3) == 0 {
        1 << draw(3..14)
    } else {
        u64::from(u32::MAX)
    };
    let lifetime = Duration::from_millis(lifetime_ms);
    SimRuntime::timeout(lifetime, process).await.ok()
}

/// Whether the operator goes on in spite of a blocker, since no repetition would lift it.
fn is_expected(blocker: &Finding, step: Step, faults: &SourceFaults) -> bool {
    match step {
        // The later steps skip it.
        Step::Prepare => faults.damages_open_run && blocker.id == SKIPPED,
        // By a source's clock that is behind, a late start looks like a run that the target has deleted. And one activity
        // may have lost its id to another. The tenant checks that nothing else is missing.
        Step::Finish => {
            blocker.id.starts_with("late")
                && blocker.problem.contains("the target does not have it")
        }
        _ => false,
    }
}

/// Whether a blocker says that the source has denied a call.
fn is_denial(blocker: &Finding) -> bool {
    blocker.problem.contains(DENIAL)
}

/// Whether a finding says that the source cannot read a run, where it has only failed for a moment.
fn is_mistaken_for_damage(finding: &Finding, proxy: &FaultySource) -> bool {
    // The last read of a run that is damaged indeed may meet a passing failure, too.
    finding.problem.contains("cannot read")
        && finding.problem.contains(PASSING_FAILURE)
        && !proxy.is_damaged(&finding.id)
}

/// Whether a fault of the cluster, or a late call of a killed process, explains why a process has failed.
pub(super) fn is_transient(error: &Error, began: Duration, was_killed: bool) -> bool {
    let (method, status) = match error {
        Error::Call { method, status, .. } => (method, status),
        Error::Overtaken => return was_killed || !is_calm_since(began),
        Error::Refused(_) => return false,
    };
    // Only the faulty source answers so.
    if [Code::DataLoss, Code::Unimplemented].contains(&status.code()) {
        return false;
    }
    if status.message().contains(PASSING_FAILURE) {
        return true;
    }

    let is_overtaken = status.message().contains("has another");
    if was_killed && (is_overtaken || status.message().contains("deleted meanwhile")) {
        return true;
    }
    !is_calm_since(began) && (passing(method, status) || is_overtaken)
}

/// The options of either direction.
pub(super) fn options(source: &Namespace, target: &Namespace, is_dry_run: bool) -> Options {
    Options {
        source: source.name.into(),
        target: target.name.into(),
        namespaces: vec![source.name.into()],
        rate: 200.try_into().expect("not 0"),
        closed_since: Some(Timestamp::from_nanos(1)),
        is_dry_run,
    }
}

/// One process that takes the steps which a script names. Answers its report.
pub(crate) async fn try_steps(source: &Namespace, steps: &str) -> Value {
    let played = async {
        let target = &source.sibling(TARGET);
        let proxy = &Arc::new(FaultySource::new(SourceFaults::default()));
        let host = Connections::to_mainstay(source, target, proxy).stalling(steps);
        let options = options(source, target, steps.starts_with("dry-run"));
        let mut migration = Migration::load(Arc::new(host), options).await?;

        for step in steps.split(' ') {
            match step {
                "dry-run" | "status" => {}
                "examine" => migration.examine().await?,
                "begin" => migration.begin().await?,
                "prepare" => migration.prepare().await?,
                "pollers" => migration.name_pollers().await?,
                "copy-rest" => migration.copy_rest().await?,
                "open" => migration.open().await?,
                "check-abort" => migration.check_abort(false)?,
                "abort" | "abort-anyway" => migration.abort(step != "abort").await?,
                "accept-leftovers" => migration.accept_leftovers(),
                "check-finish" => migration.check_finish()?,
                "finish" => migration.finish().await?,
                stall if stall.starts_with(STALL) => {}
                moved if moved.starts_with("move:") => {
                    migration
                        .move_anyway(moved.trim_start_matches("move:"))
                        .await?;
                }
                skipped => drop(migration.skip(skipped.trim_start_matches("skip:")).await?),
            }
        }
        let Report {
            estimated_pause_seconds,
            pause_seconds,
            ..
        } = migration.report();
        let [estimated_pause_seconds, pause_seconds] =
            [estimated_pause_seconds, pause_seconds].map(|it| it.map(f64::ceil));
        Ok(json!(Report {
            estimated_pause_seconds,
            pause_seconds,
            ..migration.report()
        }))
    };
    played.await.unwrap_or_else(refused)
}

/// The answer to a script's line whose process has failed.
pub(super) fn refused(error: Error) -> Value {
    json!({"refused": "FailedPrecondition", "message": error.to_string()})
}

async fn run(
    source: &Namespace,
    target: &Namespace,
    proxy: &Arc<FaultySource>,
    step: Step,
) -> Result<Report, Error> {
    let host = Connections::to_mainstay(source, target, proxy);
    let mut migration = Migration::load(Arc::new(host), options(source, target, false)).await?;
    match step {
        Step::Abort => migration.abort(false).await?,
        Step::AbortAnyway => {
            migration.accept_leftovers();
            migration.abort(true).await?;
        }
        Step::Finish => migration.finish().await?,
        Step::FinishAnyway => {
            migration.accept_leftovers();
            migration.finish().await?;
        }
        _ if migration.phase() == Phase::Open => {}
        _ => {
            if step != Step::Prepare {
                migration.skip(SKIPPED).await?;
            }
            if step == Step::Prepare {
                migration.examine().await?;
                if migration.is_blocked() {
                    return Ok(migration.report());
                }
            }

            migration.begin().await?;
            if step == Step::Prepare {
                migration.prepare().await?
            } else {
                migration.copy_rest().await?
            }
            if step == Step::CutOver && !migration.is_blocked() {
                migration.open().await?;
            }
        }
    }
    Ok(migration.report())
}
