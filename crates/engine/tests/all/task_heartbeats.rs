//! A worker keeps a workflow task alive with heartbeats, for 30 minutes at most.

use mainstay_base::features;

use crate::support;

const HEARTBEAT: &str =
    "> complete force_create_new_workflow_task: true return_new_workflow_task: true\n";
const MARKER: &str = ">   record_marker_command_attributes { marker_name: \"local\" }\n";

/// The output of a completion with these commands, which comes just over 30 minutes after a streak of heartbeats began.
fn late_completion(level: u32, commands: &str) -> String {
    let streak = format!("> advance 100s\n{HEARTBEAT}").repeat(18);
    let script = format!(
        "> start workflow_task_timeout: 120s\n> poll\n{streak}> advance 1s\n{HEARTBEAT}{commands}"
    );

    let output = support::script::run(level, &script);
    let (before, last) = output.rsplit_once(HEARTBEAT).unwrap();
    assert!(!before.contains("TIMED_OUT"), "{before}");
    last.to_owned()
}

#[test]
fn an_empty_heartbeat_after_30_minutes_is_timed_out() {
    let output = late_completion(features::NEWEST, "");
    assert!(output.contains("WORKFLOW_TASK_TIMED_OUT"), "{output}");
}

#[test]
fn the_result_of_a_local_activity_is_recorded_however_long_the_streak() {
    let output = late_completion(features::NEWEST, MARKER);
    assert!(output.contains("MARKER_RECORDED"), "{output}");
    assert!(!output.contains("WORKFLOW_TASK_TIMED_OUT"), "{output}");
}

#[test]
fn logs_of_earlier_levels_replay_as_they_were_applied() {
    let output = late_completion(features::PROGRESS_ENDS_HEARTBEATS - 1, MARKER);
    assert!(output.contains("WORKFLOW_TASK_TIMED_OUT"), "{output}");
    assert!(!output.contains("MARKER_RECORDED"), "{output}");
}
