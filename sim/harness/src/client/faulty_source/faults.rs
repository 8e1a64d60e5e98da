//! What is wrong with the source of a migration. It is part of a run's shape.

use mainstay_base::Prng;

/// The methods of which a source may deny one. Without `DescribeNamespace` the command could not even tell the source.
const DENIED_METHODS: [&str; 16] = [
    "CountWorkflowExecutions",
    "DeleteWorkflowExecution",
    "DeprecateNamespace",
    "DescribeSchedule",
    "DescribeTaskQueue",
    "DescribeWorkflowExecution",
    "GetClusterInfo",
    "GetWorkflowExecutionHistory",
    "ListBatchOperations",
    "ListSchedules",
    "ListWorkerDeployments",
    "ListWorkflowExecutions",
    "PatchSchedule",
    "StartWorkflowExecution",
    "TerminateWorkflowExecution",
    "UpdateTaskQueueConfig",
];

/// How far the operator has come.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    serde::Serialize,
    serde::Deserialize,
)]
pub enum Stage {
    /// The source works, and is copied ahead.
    #[default]
    Prepare,
    /// The source's workers are stopped.
    CutOver,
    /// The target is open.
    Finish,
}

/// A method that the source denies for good.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Denial {
    /// Its name, without the service.
    pub method: String,
    /// Until then it is allowed, so no earlier check can tell.
    pub from: Stage,
}

/// The faults of a source. The default has none.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct SourceFaults {
    /// Lists and counts show a client's start and a termination so much later, and no worker deployment until the cutover.
    pub list_lag_ms: u64,
    /// One workflow is in no list until the target is open.
    pub hides_run: bool,
    /// So many rows of open runs never change again.
    pub stale_rows: u32,
    /// A call waits up to so long, and now and then its answer is lost, or a read of a run fails once.
    pub delay_ms: u64,
    /// Further calls within a second are refused. Zero: there is no limit.
    pub calls_per_second: u32,
    /// A method that is denied.
    pub denial: Option<Denial>,
    /// The history of a closed run cannot be read.
    pub damages_closed_run: bool,
    /// The history of an open run cannot be read.
    pub damages_open_run: bool,
    /// Histories come as encoded batches, as with Temporal's `frontend.sendRawWorkflowHistory`.
    pub sends_raw_history: bool,
    /// It answers as Temporal with this minor version of 1, from before activities could be fenced.
    pub old_version: Option<u32>,
    /// Its clock is so far ahead of that of the machine which runs the command, or behind if this is negative.
    pub clock_ahead_s: i64,
}

impl SourceFaults {
    /// Draws each fault on its own.
    pub(crate) fn draw(prng: &mut Prng) -> Self {
        let denial = Denial {
            method: DENIED_METHODS[prng.below(DENIED_METHODS.len() as u64) as usize].into(),
            from: [Stage::Prepare, Stage::CutOver, Stage::Finish][prng.below(3) as usize],
        };
        let list_lag_ms = 4_000 + prng.below(6_000);
        let stale_rows = 1 + prng.below(3) as u32;
        let delay_ms = 10 + prng.below(200);
        let calls_per_second = 15 + prng.below(40) as u32;
        let old_version = 25 + prng.below(4) as u32;

        // It has a generator of its own, so that stored seeds keep their other faults, and it is independent of them.
        let mut of_clock = Prng::new(prng.clone().next_u64().into());
        let clock_ahead_s = [-3_600, -20, 20, 3_600, 0, 0][of_clock.below(6) as usize];

        let mut one_in = |seeds| prng.below(seeds) == 0;
        let mut faults = Self {
            list_lag_ms: if one_in(4) { list_lag_ms } else { 0 },
            hides_run: one_in(4),
            stale_rows: if one_in(4) { stale_rows } else { 0 },
            delay_ms: if one_in(4) { delay_ms } else { 0 },
            calls_per_second: if one_in(5) { calls_per_second } else { 0 },
            denial: one_in(2).then_some(denial),
            damages_closed_run: one_in(4),
            damages_open_run: one_in(6),
            sends_raw_history: one_in(6),
            old_version: one_in(4).then_some(old_version),
            clock_ahead_s,
        };

        // Only a workflow that the command starts shows the source's clock.
        if faults.denies("StartWorkflowExecution") {
            faults.clock_ahead_s = 0;
        }
        faults
    }

    /// Whether the source denies this method at any stage.
    pub(crate) fn denies(&self, method: &str) -> bool {
        self.denial
            .as_ref()
            .is_some_and(|denial| denial.method == method)
    }
}
