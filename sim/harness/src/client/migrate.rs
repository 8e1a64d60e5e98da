//! `mainstay migrate` on the simulated network. It is killed at random moments, and repeated until it succeeds.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use mainstay_api::grpc::Frame;
use mainstay_base::Timestamp;
use mainstay_migration::{Error, Host, Migration, Options, Phase, Progress, Report, Side};
use mainstay_runtime::{AsyncRuntime, Runtime};
use mainstay_sim_runtime::{SimRuntime, draw, trace};
use serde_json::{Value, json};
use tonic::{Request, Status};

use crate::client::namespace::Namespace;
use crate::client::{CALL_TIMEOUT, Client, call, is_calm_since, passing};
use crate::violation::{Invariant, ensure};

struct Connections([Client; 2]);

impl Host for Connections {
    fn send(
        &self,
        side: Side,
        path: String,
        request: Request<Frame>,
    ) -> BoxFuture<'_, Result<Bytes, Status>> {
        let client = &self.0[usize::from(side == Side::Target)];
        Box::pin(async move {
            call(CALL_TIMEOUT, request.into_inner(), |request| {
                client.send(&path, request)
            })
            .await
        })
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'_, ()> {
        Box::pin(SimRuntime::sleep(duration))
    }

    fn uptime(&self) -> Duration {
        trace::now()
    }

    fn now(&self) -> Timestamp {
        SimRuntime::wall_clock()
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
    Finish,
}

/// The namespace to which a tenant or a script migrates.
pub(crate) const TARGET: &str = "migrated";

/// Returns the blockers of `--finish`, which do not pass.
pub(crate) async fn migrate(source: &Namespace, target: &Namespace, step: Step) -> String {
    let mut was_killed = false;
    loop {
        let (began, lifetime) = (
            trace::now(),
            if draw(0..3) == 0 {
                1 << draw(3..13)
            } else {
                u64::from(u32::MAX)
            },
        );
        let Ok(ended) = SimRuntime::timeout(
            Duration::from_millis(lifetime),
            Box::pin(run(source, target, step)),
        )
        .await
        else {
            was_killed = true;
            continue;
        };
        trace::event(format!("migrate {step:?}: {ended:?}"));
        let is_explained = match &ended {
            Ok(blockers)
                if blockers.is_empty()
                    || (step == Step::Finish && !blockers.contains("still lists")) =>
            {
                return blockers.clone();
            }
            // The servers' clocks may be ahead.
            Ok(blockers) => blockers.contains("it still uses the source") || !is_calm_since(began),
            Err(Error::Call { status, .. })
                if was_killed
                    && ["has another", "deleted meanwhile"]
                        .iter()
                        .any(|it| status.message().contains(it)) =>
            {
                true
            }
            Err(Error::Call { method, status, .. }) => {
                !is_calm_since(began)
                    && (passing(method, status) || status.message().contains("has another"))
            }
            Err(Error::Refused(_)) => false,
        };
        ensure(is_explained, Invariant::ValidRequestsSucceed, || {
            format!("migrate {step:?}: {ended:?}")
        });
        SimRuntime::sleep(Duration::from_millis(500)).await;
    }
}

async fn load(
    source: &Namespace,
    target: &Namespace,
    is_dry_run: bool,
) -> Result<Migration, Error> {
    let options = Options {
        source: source.name.into(),
        target: target.name.into(),
        namespaces: vec![source.name.into()],
        rate: 200.try_into().expect("not 0"),
        closed_since: Some(Timestamp::from_nanos(1)),
        is_dry_run,
    };
    Migration::load(
        Arc::new(Connections(
            [source, target].map(|it| it.reconnected().client),
        )),
        options,
    )
    .await
}

/// One process that takes the steps which a script names. Answers its report.
pub(crate) async fn try_steps(source: &Namespace, steps: &str) -> Value {
    let played = async {
        let mut migration = load(
            source,
            &source.sibling(TARGET),
            steps.starts_with("dry-run"),
        )
        .await?;
        for step in steps.split(' ') {
            match step {
                "dry-run" | "status" => {}
                "begin" => migration.begin().await?,
                "prepare" => migration.prepare().await?,
                "pollers" => migration.name_pollers().await?,
                "copy-rest" => migration.copy_rest().await?,
                "open" => migration.open().await?,
                "check-abort" => migration.check_abort(false)?,
                "abort" | "abort-anyway" => migration.abort(step != "abort").await?,
                "check-finish" => migration.check_finish()?,
                "finish" => migration.finish().await?,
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
    played.await.unwrap_or_else(
        |error: Error| json!({"refused": "FailedPrecondition", "message": error.to_string()}),
    )
}

async fn run(source: &Namespace, target: &Namespace, step: Step) -> Result<String, Error> {
    let mut migration = load(source, target, false).await?;
    match step {
        Step::Abort => migration.abort(false).await?,
        Step::Finish => migration.finish().await?,
        _ if migration.phase() == Phase::Open => {}
        _ => {
            if step != Step::Prepare {
                migration.skip("staying").await?;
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
    Ok(migration
        .report()
        .blockers
        .listed
        .iter()
        .map(|blocker| format!("{blocker:?}"))
        .collect::<Vec<_>>()
        .concat())
}
