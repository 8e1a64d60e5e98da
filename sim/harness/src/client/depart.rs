//! `mainstay migrate --to` on the simulated network. It is killed at random moments, and repeated until it succeeds.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use mainstay_base::sync::lock;
use mainstay_migration::{Departure, DepartureOptions, Error, Finding, Findings, Phase};
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, trace};
use serde_json::{Value, json};

use crate::client::is_calm_since;
use crate::client::migrate::{
    Connections, STALL, Step, TARGET, is_transient, options, refused, unless_killed,
};
use crate::client::namespace::Namespace;
use crate::client::temporal::Temporal;
use crate::violation::{Invariant, ensure};

/// What the command says when it has read back an import that has stored nothing. A repetition imports again.
const IGNORED_IMPORT: &str = "has accepted its import, and does not have it";

/// The command, with the flags that all its steps have.
pub(crate) struct WayBackCommand<'a> {
    pub(crate) source: &'a Namespace,
    pub(crate) target: &'a Namespace,
    pub(crate) temporal: Arc<Temporal>,
    /// `--replace`.
    pub(crate) replaces: bool,
    /// All that its processes have printed as being in the way.
    pub(crate) announced: Arc<Mutex<Vec<Finding>>>,
}

impl WayBackCommand<'_> {
    /// Repeats a step until it succeeds.
    pub(crate) async fn take(&self, step: Step) {
        self.take_until(step, Findings::is_empty).await;
    }

    /// Repeats a step until it ends with the expected blockers.
    pub(crate) async fn take_until(&self, step: Step, is_expected: fn(&Findings) -> bool) {
        let mut was_killed = false;
        loop {
            let began = trace::now();
            let Some(ended) = unless_killed(Box::pin(self.run(step))).await else {
                was_killed = true;
                continue;
            };
            let ending = format!("migrate --to {step:?}: {ended:?}");
            trace::event(ending.clone());

            let may_repeat = match &ended {
                Ok(blockers) if is_expected(blockers) => return,
                Ok(blockers) if blockers.is_empty() => false,
                Ok(_) => ending.contains(IGNORED_IMPORT) || !is_calm_since(began),
                Err(error) => is_transient(error, began, was_killed),
            };
            ensure(may_repeat, Invariant::ValidRequestsSucceed, || ending);
            SimRuntime::sleep(Duration::from_millis(500)).await;
        }
    }

    /// One process. Returns its blockers.
    async fn run(&self, step: Step) -> Result<Findings, Error> {
        let announced = Arc::clone(&self.announced);
        let flags = DepartureOptions {
            options: options(self.source, self.target, false),
            replaces: self.replaces,
            accepts_repeats: step == Step::AbortAnyway,
            announce: Arc::new(move |finding: &Finding| lock(&announced).push(finding.clone())),
        };
        let host = Connections::to_temporal(self.source, self.target, &self.temporal);
        let mut departure = Departure::load(Arc::new(host), flags).await?;

        match step {
            Step::Abort | Step::AbortAnyway => departure.abort().await?,
            Step::Finish | Step::FinishAnyway => departure.finish().await?,
            Step::CutOver if departure.phase() == Phase::Open => departure.open().await?,
            Step::Prepare | Step::CopyRest | Step::CutOver => {
                departure.begin().await?;
                if departure.phase() != Phase::Fenced {
                    departure.prepare().await?;
                }
                if step != Step::Prepare && !departure.is_blocked() {
                    departure.copy_rest().await?;
                }
                if step == Step::CutOver && !departure.is_blocked() {
                    departure.open().await?;
                }
            }
        }
        Ok(departure.report().report.blockers)
    }
}

/// One process that takes the steps which a script names. Answers its report.
pub(crate) async fn try_steps(source: &Namespace, temporal: &Arc<Temporal>, steps: &str) -> Value {
    let played = async {
        let target = &source.sibling(TARGET);
        let flags = DepartureOptions {
            options: options(source, target, false),
            replaces: steps.contains("replace"),
            accepts_repeats: steps.contains("abort-anyway"),
            announce: Arc::new(|_: &Finding| {}),
        };
        let host = Connections::to_temporal(source, target, temporal).stalling(steps);
        let mut departure = Departure::load(Arc::new(host), flags).await?;

        for step in steps.split(' ') {
            match step {
                "replace" => {}
                "begin" => departure.begin().await?,
                "prepare" => departure.prepare().await?,
                "copy-rest" => departure.copy_rest().await?,
                "open" => departure.open().await?,
                "abort" | "abort-anyway" => departure.abort().await?,
                "finish" => departure.finish().await?,
                stall if stall.starts_with(STALL) => {}
                unknown => return Err(Error::Refused(format!("there is no step {unknown}"))),
            }
        }
        Ok(json!(departure.report()))
    };
    played.await.unwrap_or_else(refused)
}
