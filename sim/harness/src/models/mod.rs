//! Reference models. Each is the only client and worker of its entities, takes random steps, and knows after each what the server must show.
//!
//! They use only the public API, as JSON. A change that gets no answer may take effect at any later time, so it ends an episode, and
//! the next one has new entities. `None` means that throughout.
//!
//! Two models stand apart from [`Model`] and its episodes: [`chain`] follows one workflow through any fault, and
//! [`list_filters`] predicts the rows that a filter matches.

mod activity;
mod batch;
mod calendar;
pub(crate) mod cases;
pub(crate) mod chain;
mod commands;
pub mod configuration;
pub(crate) mod episode;
mod fairness;
mod import;
pub(crate) mod list_filters;
mod nexus;
mod rules;
pub(crate) mod run_limits;
mod schedule;
mod settings;
mod successors;
mod workers;
mod workflow;

use std::time::Duration;

use mainstay_base::sometimes;
use mainstay_sim_runtime::trace;

use crate::client::namespace::Namespace;
use cases::Topic;
use episode::Episode;

/// No episode begins later.
const WORKS_FOR: Duration = Duration::from_secs(15);
const EPISODES_MAX: u32 = 5;

/// What is modelled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Model {
    /// An activity of a workflow.
    Activity,
    StandaloneActivity,
    /// Updates, signals, timers, memos and resets.
    Workflow,
    Schedule,
    /// Batch jobs, and the lists that they act on.
    Batch,
    Nexus,
    /// Those of a namespace and a task queue.
    Settings,
    /// The dynamic configuration of a namespace.
    Configuration,
    /// The order of the tasks of one fairness key.
    Fairness,
    /// The times of a schedule.
    Calendar,
    /// Pollers, heartbeats and shutdowns.
    Workers,
    /// Commands that must fail their task.
    Commands,
    /// A workflow that goes on from its history.
    Import,
    /// Workflow rules with random conditions.
    Rules,
    /// Runs that follow by cron or a retry.
    Successors,
    /// Drawn limits of runs, met by calls, commands, messages and imports.
    RunLimits,
    /// A few written cases, in place of random steps. They join `swarm` by their focus, and are not in [`Self::ALL`].
    Cases(Topic),
}

impl Model {
    pub(crate) const ALL: [Self; 16] = [
        Self::Activity,
        Self::StandaloneActivity,
        Self::Workflow,
        Self::Schedule,
        Self::Batch,
        Self::Nexus,
        Self::Settings,
        Self::Configuration,
        Self::Fairness,
        Self::Calendar,
        Self::Workers,
        Self::Commands,
        Self::Import,
        Self::Rules,
        Self::Successors,
        Self::RunLimits,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Activity => "activity-model",
            Self::StandaloneActivity => "standalone-activity-model",
            Self::Workflow => "workflow-model",
            Self::Schedule => "schedule-model",
            Self::Batch => "batch-model",
            Self::Nexus => "nexus-model",
            Self::Settings => "settings-model",
            Self::Configuration => "configuration-model",
            Self::Fairness => "fairness-model",
            Self::Calendar => "calendar-model",
            Self::Workers => "workers-model",
            Self::Commands => "commands-model",
            Self::Import => "import-model",
            Self::Rules => "rules-model",
            Self::Successors => "successors-model",
            Self::RunLimits => "run-limits-model",
            Self::Cases(topic) => topic.namespace(),
        }
    }

    pub(crate) async fn work(self, namespace: &Namespace) {
        let (until, connections) = (
            trace::now() + WORKS_FOR,
            [(); 3].map(|()| namespace.reconnected()),
        );
        // These have one namespace, or one endpoint.
        let episodes = if matches!(self, Self::Settings | Self::Nexus | Self::Cases(_)) {
            1
        } else {
            EPISODES_MAX
        };
        for number in (0..episodes).take_while(|_| trace::now() < until) {
            let episode = &Episode::new(&connections, number);
            let ended = match self {
                Self::Activity => activity::play(episode, false).await,
                Self::StandaloneActivity => activity::play(episode, true).await,
                Self::Workflow => workflow::play(episode).await,
                Self::Schedule => schedule::play(episode).await,
                Self::Batch => batch::play(episode).await,
                Self::Nexus => nexus::play(episode).await,
                Self::Settings => settings::play(episode).await,
                Self::Configuration => configuration::play(episode).await,
                Self::Fairness => fairness::play(episode).await,
                Self::Calendar => calendar::play(episode).await,
                Self::Workers => workers::play(episode).await,
                Self::Commands => commands::play(episode).await,
                Self::Import => import::play(episode).await,
                Self::Rules => rules::play(episode).await,
                Self::Successors => successors::play(episode).await,
                Self::RunLimits => run_limits::play(episode).await,
                Self::Cases(topic) => topic.play_some(&connections).await,
            };
            sometimes!(ended.is_some(), "model: episode completed");
            sometimes!(
                ended.is_none(),
                "excuse: a model gives up after a call of unknown outcome"
            );
        }
    }
}
