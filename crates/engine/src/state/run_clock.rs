//! The clock of a run that may skip time: its initial state, how events change it, and what the
//! next run and children inherit.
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

/// How often a run may skip by default. It is Temporal's limit, and stops a run from skipping for
/// ever through the retries of an activity that always fails.
const SKIPS_DEFAULT: i32 = 200;

/// How far a run's clock is ahead of its shard's.
#[must_use]
pub fn skipped_ns(record: &RunRecord) -> i64 {
    record.clock.as_ref().map_or(0, |clock| clock.skipped_ns)
}

/// Converts a time on a run's clock to the shard's clock.
#[must_use]
pub fn shard_ns(record: &RunRecord, run_ns: i64) -> i64 {
    run_ns.saturating_sub(skipped_ns(record))
}

/// The run's current configuration of time skipping.
pub(crate) fn config(record: &RunRecord) -> Option<TimeSkippingConfig> {
    record.clock.as_ref()?.config.clone()
}

/// Whether the run may skip time now.
pub(crate) fn is_enabled(clock: &RunClock) -> bool {
    clock.config.as_ref().is_some_and(|config| config.enabled)
}

/// Copies a configuration, and fills in a missing limit of skips: the operator's default if there
/// is one, or else Temporal's.
pub(crate) fn with_defaults(
    tx: &Transaction<'_>,
    config: Option<&TimeSkippingConfig>,
) -> Option<TimeSkippingConfig> {
    let mut config = config?.clone();
    if config.max_session_skip_count <= 0 {
        let operator_default = tx.context.limits.session_skips;
        config.max_session_skip_count = if operator_default > 0 {
            operator_default
        } else {
            SKIPS_DEFAULT
        };
    }
    Some(config)
}

/// The skipped time that a new run inherits from its predecessor or parent.
pub(crate) fn inherited_ns(started: &StartedAttributes) -> i64 {
    let Some(inherited) = &started.time_skipping_state_propagation else {
        return 0;
    };
    nanos(inherited.initial_skipped_duration.as_ref()).max(0)
}

/// The initial clock of a run whose Started event has the time `at_ns`. `None` if the run neither
/// configures time skipping nor inherits a clock.
pub(crate) fn begun(started: &StartedAttributes, at_ns: i64) -> Option<Box<RunClock>> {
    let config = &started.time_skipping_config;
    let inherited = &started.time_skipping_state_propagation;
    if config.is_none() && inherited.is_none() {
        return None;
    }

    let mut clock = RunClock {
        skipped_ns: inherited_ns(started),
        ..RunClock::default()
    };
    configure(&mut clock, config.clone(), at_ns);

    // An inherited fast-forward keeps its target, and does not count from the new run's start.
    if let Some(inherited) = inherited {
        clock.skip_count = inherited.initial_skip_count;
        clock.target_ns = time_ns(inherited.fast_forward_target_time.as_ref());
        let is_target_past = (1..=at_ns).contains(&clock.target_ns);
        clock.is_target_reached = !is_enabled(&clock) && is_target_past;
    }
    Some(Box::new(clock))
}

/// Replaces the configuration at the time `at_ns`. The count of skips and a fast-forward begin
/// anew, while the time that was already skipped stays.
fn configure(clock: &mut RunClock, config: Option<TimeSkippingConfig>, at_ns: i64) {
    let fast_forward = config
        .as_ref()
        .and_then(|config| config.fast_forward_config.as_ref());
    clock.target_ns = match fast_forward {
        Some(fast_forward) => at_ns.saturating_add(nanos(fast_forward.duration.as_ref())),
        None => 0,
    };

    clock.config = config;
    clock.skip_count = 0;
    clock.is_target_reached = false;
}

/// Applies an OptionsUpdated event to the run's clock, when it is written or replayed.
pub(crate) fn take_options(record: &mut RunRecord, event: &OptionsUpdated, at_ns: i64) {
    if event.time_skipping_config_updated {
        configure(
            record.clock.get_or_insert_default(),
            event.time_skipping_config.clone(),
            at_ns,
        );
    }
}

/// Applies a TimeSkippingTransitioned event to the run's clock, when it is written or replayed.
///
/// The event records a skip, or that real time has reached the target of a fast-forward.
pub(crate) fn take_transition(clock: &mut RunClock, event: &Transitioned, at_ns: i64) {
    let skip_ns = time_ns(event.target_time.as_ref()).saturating_sub(at_ns);
    if skip_ns > 0 {
        clock.skipped_ns = clock.skipped_ns.saturating_add(skip_ns);
        clock.skip_count = clock.skip_count.saturating_add(1);
    }

    if event.disabled_after_fast_forward {
        clock.is_target_reached = true;
    }
    if let Some(config) = &mut clock.config {
        let are_skips_used_up = clock.skip_count >= config.max_session_skip_count;
        if event.disabled_after_fast_forward || are_skips_used_up {
            config.enabled = false;
        }
    }
}

/// Passes the whole state of a run's clock to the next run of its chain.
pub(crate) fn pass_on(record: &RunRecord, next: &mut StartedAttributes) {
    let Some(clock) = &record.clock else { return };
    next.time_skipping_config.clone_from(&clock.config);
    next.time_skipping_state_propagation = Some(TimeSkippingStatePropagation {
        initial_skipped_duration: duration(clock.skipped_ns),
        fast_forward_target_time: time(clock.target_ns),
        initial_skip_count: clock.skip_count,
    });
}

/// The configuration and the clock state that a child inherits.
///
/// A child always gets its parent's skipped time. It gets the configuration only if skipping is
/// enabled and may propagate, and never a fast-forward.
pub(crate) fn of_child(
    record: &RunRecord,
) -> (
    Option<TimeSkippingConfig>,
    Option<TimeSkippingStatePropagation>,
) {
    let Some(clock) = &record.clock else {
        return (None, None);
    };

    let config = match &clock.config {
        Some(config) if config.enabled && !config.disable_propagation => Some(TimeSkippingConfig {
            fast_forward_config: None,
            ..config.clone()
        }),
        _ => None,
    };
    let state = TimeSkippingStatePropagation {
        initial_skipped_duration: duration(clock.skipped_ns),
        ..Default::default()
    };
    (config, Some(state))
}
