//! What the report says about values that look obeyed or harmless and are not, and the reverse.

use super::DynamicFile;

fn file(text: &str) -> DynamicFile {
    DynamicFile::parse(text.as_bytes()).expect("is fine")
}

#[test]
fn values_that_do_something_else_here_are_not_called_obeyed() {
    for (text, why) in [
        (
            "frontend.WorkerCommandsEnabled: [{value: true}]\nsystem.enableCancelActivityWorkerCommand: [{value: false}]",
            "line 2 replaces it",
        ),
        ("limit.historySize.error: [{value: 0}]", "the default here"),
        (
            "system.enableReadFromHistoryArchival: [{value: false}]",
            "Archival",
        ),
        (
            "frontend.workerVersioningWorkflowAPIs: [{value: true}]",
            "as if it had no version",
        ),
        (
            "system.chasmSchedulerTimeSkippingEnabled: [{value: true}]",
            "cannot be changed",
        ),
        (
            "history.enableResetWorkflowRequestIdDeduplication: [{value: false}]",
            "fixed at true",
        ),
        (
            "history.defaultActivityRetryPolicy: [{value: {MaximumAttempts: 3}}]",
            "fixed at {",
        ),
        (
            "history.defaultActivityRetryPolicy: [{value: {Jitter: 0}}]",
            "fixed at {",
        ),
        (
            "history.archivalProcessorArchiveDelay: [{value: 1s}]",
            "retention ends",
        ),
        (
            "matching.workerRegistryMaxEntries: [{value: 5}]",
            "cannot be changed",
        ),
    ] {
        let report = file(text).report(&[]);
        assert!(report.not_obeyed.concat().contains(why), "{report:?}");
    }
}

#[test]
fn both_names_of_a_setting_are_obeyed_if_they_agree() {
    let text = "frontend.WorkflowTimeSkippingEnabled: [{value: false}]\nsystem.workflowTimeSkippingEnabled: [{value: false}]";
    assert_eq!(file(text).report(&[]).obeyed.len(), 2);
}

/// The keys that Airbyte, PeerDB, Postiz, iWF and Zigflow set.
#[test]
fn files_of_applications_get_no_false_alarm() {
    let policy = "{InitialIntervalInSeconds: 1, MaximumIntervalCoefficient: 100.0, BackoffCoefficient: 2.0, MaximumAttempts: 0}";
    let verdicts = |settings: &[(&str, &str)]| {
        let lines: Vec<_> = settings
            .iter()
            .map(|(key, value)| format!("{key}: [{{value: {value}, constraints: {{}}}}]"))
            .collect();
        let report = file(&lines.join("\n")).report(&[]);
        [report.obeyed, report.not_obeyed, report.meaningless].map(|lines| lines.len())
    };

    let obeyed = [
        ("frontend.enableUpdateWorkflowExecution", "true"),
        (
            "frontend.enableUpdateWorkflowExecutionAsyncAccepted",
            "true",
        ),
        ("history.defaultActivityRetryPolicy", policy),
        ("history.defaultWorkflowRetryPolicy", policy),
        ("limit.blobSize.error", "15728640"),
        ("matching.enableFairness", "true"),
        ("matching.useNewMatcher", "true"),
    ];
    assert_eq!(verdicts(&obeyed), [obeyed.len(), 0, 0]);

    let meaningless = [
        ("frontend.enableClientVersionCheck", "true"),
        ("frontend.enableQueryAttributeValidation", "false"),
        ("frontend.historyMgrNumConns", "30"),
        ("frontend.throttledLogRPS", "20"),
        ("history.persistenceMaxQPS", "3000"),
        ("matching.enableMigration", "true"),
        ("system.advancedVisibilityWritingMode", "\"off\""),
        ("system.forceSearchAttributesCacheRefreshOnRead", "true"),
    ];
    assert_eq!(verdicts(&meaningless), [0, 0, meaningless.len()]);
    assert_eq!(verdicts(&[("limit.blobSize.warn", "10485760")]), [0, 1, 0]);
}
