//! The clock of a run that may skip time: how it begins, what events mean for it, and what other runs inherit of it.
//!
//! (Rules: docs/internals/testing-workflows.md, "A clock for each workflow".)

use mainstay_api::record::{RunClock, RunRecord};
use mainstay_api::temporal::common::v1::{TimeSkippingConfig, TimeSkippingStatePropagation};
use mainstay_api::temporal::history::v1::{
    WorkflowExecutionOptionsUpdatedEventAttributes as OptionsUpdated,
    WorkflowExecutionStartedEventAttributes as StartedAttributes,
    WorkflowExecutionTimeSkippingTransitionedEventAttributes as Transitioned,
};

use crate::state::convert::{duration, nanos, time, time_ns};
use crate::state::transaction::Transaction;

/// Temporal's limit, which ends the endless retries of an activity that always fails.
const SKIPS_DEFAULT: i32 = 200;

/// How far a run's times are ahead of its shard's.
#[must_use]
pub fn skipped_ns(record: &RunRecord) -> i64 {
    record.clock.as_ref().map_or(0, |clock| clock.skipped_ns)
}

/// What the shard's clock shows at this time of a run.
#[must_use]
pub fn shard_ns(record: &RunRecord, run_ns: i64) -> i64 {
    run_ns.saturating_sub(skipped_ns(record))
}

/// The configuration in force.
pub(crate) fn config(record: &RunRecord) -> Option<TimeSkippingConfig> {
    record.clock.as_ref()?.config.clone()
}

pub(crate) fn is_enabled(clock: &RunClock) -> bool {
    clock.config.as_ref().is_some_and(|config| config.enabled)
}

pub(crate) fn with_defaults(
    tx: &Transaction<'_>,
    config: Option<&TimeSkippingConfig>,
) -> Option<TimeSkippingConfig> {
    let mut config = config?.clone();
    if config.max_session_skip_count <= 0 {
        config.max_session_skip_count = Some(tx.context.limits.session_skips)
            .filter(|set| *set > 0)
            .unwrap_or(SKIPS_DEFAULT);
    }
    Some(config)
}

/// What a new run has inherited.
pub(crate) fn inherited_ns(started: &StartedAttributes) -> i64 {
    nanos(
        started
            .time_skipping_state_propagation
            .as_ref()
            .and_then(|it| it.initial_skipped_duration.as_ref()),
    )
    .max(0)
}

/// The clock of a run whose first event is of this time.
pub(crate) fn begun(started: &StartedAttributes, at_ns: i64) -> Option<Box<RunClock>> {
    let (config, inherited) = (
        &started.time_skipping_config,
        &started.time_skipping_state_propagation,
    );
    if config.is_none() && inherited.is_none() {
        return None;
    }
    let mut clock = RunClock {
        skipped_ns: inherited_ns(started),
        ..RunClock::default()
    };
    configure(&mut clock, config.clone(), at_ns);
    if let Some(inherited) = inherited {
        clock.skip_count = inherited.initial_skip_count;
        clock.target_ns = time_ns(inherited.fast_forward_target_time.as_ref());
        clock.is_target_reached = !is_enabled(&clock) && (1..=at_ns).contains(&clock.target_ns);
    }
    Some(Box::new(clock))
}

fn configure(clock: &mut RunClock, config: Option<TimeSkippingConfig>, at_ns: i64) {
    let forward = config
        .as_ref()
        .and_then(|config| config.fast_forward_config.as_ref());
    clock.target_ns = forward.map_or(0, |forward| {
        at_ns.saturating_add(nanos(forward.duration.as_ref()))
    });
    (clock.config, clock.skip_count, clock.is_target_reached) = (config, 0, false);
}

/// What the event means for the run; also when a history is read again.
pub(crate) fn take_options(record: &mut RunRecord, event: &OptionsUpdated, at_ns: i64) {
    if event.time_skipping_config_updated {
        configure(
            record.clock.get_or_insert_default(),
            event.time_skipping_config.clone(),
            at_ns,
        );
    }
}

/// The same for a skip, or for a target that real time has reached.
pub(crate) fn take_transition(clock: &mut RunClock, event: &Transitioned, at_ns: i64) {
    let skip_ns = time_ns(event.target_time.as_ref())
        .saturating_sub(at_ns)
        .max(0);
    clock.skipped_ns = clock.skipped_ns.saturating_add(skip_ns);
    clock.skip_count = clock.skip_count.saturating_add(i32::from(skip_ns > 0));
    clock.is_target_reached |= event.disabled_after_fast_forward;
    if let Some(config) = &mut clock.config {
        config.enabled &=
            !event.disabled_after_fast_forward && clock.skip_count < config.max_session_skip_count;
    }
}

/// The next run of a chain goes on with all of it.
pub(crate) fn pass_on(record: &RunRecord, next: &mut StartedAttributes) {
    let Some(clock) = &record.clock else { return };
    next.time_skipping_config.clone_from(&clock.config);
    next.time_skipping_state_propagation = Some(TimeSkippingStatePropagation {
        initial_skipped_duration: duration(clock.skipped_ns),
        fast_forward_target_time: time(clock.target_ns),
        initial_skip_count: clock.skip_count,
    });
}

/// A child gets the time and the switch, but no target.
pub(crate) fn of_child(
    record: &RunRecord,
) -> (
    Option<TimeSkippingConfig>,
    Option<TimeSkippingStatePropagation>,
) {
    let Some(clock) = &record.clock else {
        return (None, None);
    };
    let config = clock
        .config
        .as_ref()
        .filter(|config| config.enabled && !config.disable_propagation);
    let time = TimeSkippingStatePropagation {
        initial_skipped_duration: duration(clock.skipped_ns),
        ..Default::default()
    };
    (
        config.map(|config| TimeSkippingConfig {
            fast_forward_config: None,
            ..config.clone()
        }),
        Some(time),
    )
}
