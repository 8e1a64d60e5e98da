//! Keys of Temporal's dynamic configuration that cannot be set here, but that somebody who relied on them must hear of.

use mainstay_base::limits::{
    HISTORY_COUNT_MAX, ID_LENGTH_MAX, MEMO_SIZE_MAX, PENDING_MAX, SIGNALS_MAX, UPDATES_IN_FLIGHT_MAX, UPDATES_MAX,
};

/// Limits that are constants here.
const FIXED: [(&str, u64); 10] = [
    ("limit.memoSize.error", MEMO_SIZE_MAX as u64),
    ("limit.maxIDLength", ID_LENGTH_MAX as u64),
    ("limit.historyCount.error", HISTORY_COUNT_MAX.unsigned_abs()),
    ("limit.numPendingActivities.error", PENDING_MAX as u64),
    ("limit.numPendingChildExecutions.error", PENDING_MAX as u64),
    ("limit.numPendingSignals.error", PENDING_MAX as u64),
    ("limit.numPendingCancelRequests.error", PENDING_MAX as u64),
    ("history.maximumSignalsPerExecution", SIGNALS_MAX.unsigned_abs()),
    ("history.maxInFlightUpdates", UPDATES_IN_FLIGHT_MAX as u64),
    ("history.maxTotalUpdates", UPDATES_MAX as u64),
];

const QUEUE_RATE: &str = "limit a task queue with: temporal task-queue config set --queue-rps-limit";
const NAMESPACE_RATE: &str =
    "rates are limited for each namespace, by frontend.globalNamespaceRPS, and for each API key";
const RETRY_POLICY: &str = "the default retry policy is fixed; set one in the code that needs another";

/// What is done in another way here.
const ALTERNATIVES: [(&str, &str); 11] = [
    ("history.maximumBufferedEventsSizeInBytes", "this size follows limit.blobSize.error"),
    ("frontend.httpAllowedHosts", "set --http-allowed-hosts instead, which needs a restart"),
    ("rpc.slowRequestLoggingThreshold", "set --log-slow-ms instead"),
    ("admin.matchingNamespaceToPartitionDispatchRate", QUEUE_RATE),
    ("admin.matchingNamespaceTaskqueueToPartitionDispatchRate", QUEUE_RATE),
    ("frontend.rps", NAMESPACE_RATE),
    ("frontend.globalRPS", NAMESPACE_RATE),
    ("history.defaultActivityRetryPolicy", RETRY_POLICY),
    ("history.defaultWorkflowRetryPolicy", RETRY_POLICY),
    (
        "history.outboundQueue.circuitBreakerSettings",
        "a circuit breaker opens after six failures in a row, for 5 to 60 seconds",
    ),
    (
        "component.nexusoperations.request.timeout",
        "a call to a Nexus handler has 10 seconds; make longer operations asynchronous",
    ),
];

/// The value of a limit that cannot be changed.
pub fn fixed(key: &str) -> Option<u64> {
    FIXED.iter().find(|(known, _)| key.eq_ignore_ascii_case(known)).map(|(_, value)| *value)
}

/// What to do instead of setting a key.
pub fn alternative(key: &str) -> Option<&'static str> {
    ALTERNATIVES.iter().find(|(known, _)| key.eq_ignore_ascii_case(known)).map(|(_, advice)| *advice)
}
