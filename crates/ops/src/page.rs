//! Generates `docs/using/metrics.md` from the registry.

use std::fmt::Write;

use crate::absent::{ABSENT, Absent};
use crate::registry::{METRICS, Metric, Origin};

/// The text of the page before its tables of metrics.
const INTRODUCTION: &str = "# Prometheus metrics and health probes

This page is generated from `crates/ops/src` by `MAINSTAY_WRITE=1 cargo test -p mainstay-ops`. A test checks
it against what a server exports under load. See also the ready-made
[alerts and Grafana dashboard](containers.md#prometheus-alerts-and-grafana-dashboard), and
[OpenTelemetry tracing and logs](tracing.md).

## Scrape with Prometheus

`--metrics-port PORT` serves `/metrics` in the Prometheus text format, on the address of the gRPC API. If the server has
TLS certificates, scrape with `scheme: https`. If it requires authentication, send an
[API key](security.md#manage-api-keys) with the role `cluster:read` as the bearer token.

Where a metric means the same as one of Temporal's, it has Temporal's name and unit: counters have no `_total` suffix, and
times are in seconds. One node plays the roles `frontend`, `history` and `matching`, which the label `service_name`
distinguishes. Mainstay's own metrics start with `mainstay_` and follow Prometheus naming conventions.

What a shard's leader counts (the ends of workflows, activities and workflow tasks, state transitions, timeouts, schedule
actions) is counted on one node only, so sum it over the cluster. No end is counted twice. One that is committed just
as its leader changes may not be counted, and runs that a [migration](migrating.md) copies are not counted as closed.

## Keep the alerts and dashboards of Temporal

Start every node with `--metrics-labels temporal`. It changes only the metrics that have Temporal's names:

| | `--metrics-labels mainstay`, the default | `--metrics-labels temporal` |
|---|---|---|
| label values | as they are: `night-jobs` | as tally, Temporal's default exporter, writes them. Each character other than an ASCII letter or digit becomes `_`: `night_jobs` |
| `namespace` of `service_*` in the role `history` | `all` | the namespace |
| `namespace` of `persistence_*`, `task_requests`, `task_errors`, `task_attempt` and `task_latency*` | no such label | the namespace; `all` for reads, and for writes of a whole shard |
| `operation` of a read of a history that waits | `GetWorkflowExecutionHistory` | `PollWorkflowExecutionHistory`, so that `operation!~\"Poll.*\"` leaves out its latency |
| `operation` of `poll_*`, `no_poller_tasks`, `syncmatch_latency` and `asyncmatch_latency` | the name of the poll in `poll_*`, and `TaskQueueMgr` in the others | as in Temporal 1.28 |
| buckets of times, `le` | 0.1 ms to 300 s, mostly in steps of 1, 2.5 and 5 | Temporal's defaults: 1 ms to 1,000 s, in steps of 1, 2 and 5. Sizes and counts have its buckets too |
| `service_name` of `restarts` | `server` | `frontend`, `history`, `matching` and `worker` |

Names that are then spelled alike share one series: their counts add up, and the age of their backlog is the greatest.
The [image that replaces `auto-setup`](auto-setup.md) sets the flag.

Alerts on workflows, activities, task queues, schedules and the API then find their series. Check the others against the
[metrics that do not exist](#temporal-metrics-that-do-not-exist): an alert on one of those never fires, and nor does
one that adds it to other terms. These queries find less than on Temporal, too:

| a query that selects | finds | use instead |
|---|---|---|
| `service_latency` or `service_errors*` of the role `matching` | nothing: task queues are no service of their own | the role `frontend`, `task_dispatch_latency` |
| `persistence_*` of the roles `frontend` and `matching`, or of operations on task tables such as `CreateTasks` | nothing: a task is written with its workflow | the role `history` |
| `persistence_error_with_type` | only failures of the server. Temporal also counts a row that is not found | |
| `client_*` | calls between nodes, with operations of their own and `service_name` `frontend`; nothing on a single node | `service_*` |
| `partition` of a task queue, other than `0` | nothing. Sticky queues have the `taskqueue` `__sticky__` | |
| `service_requests` of `RecordWorkflowTaskStarted` or `RecordActivityTaskStarted` | too few: a task for a waiting poll often starts in the write that creates it | `task_schedule_to_start_latency_count` |
| `task_*` of `Visibility…`, `TransferActiveTaskActivity` or `TransferActiveTaskWorkflowTask` | nothing: that work needs no background task | `visibility_persistence_*`, `task_dispatch_latency` |
| `task_latency_queue` of `Transfer…` | no samples: a message has no due time | `task_latency` |
| a label that the tables below do not list, such as `worker_build_id`, `versioning_behavior`, or `namespace` of `command` | nothing | |

If your scrape configuration adds its own `namespace` label, keep the server's as `temporal_namespace`, which Temporal's
dashboards group by:

```yaml
metric_relabel_configs:
  - source_labels: [exported_namespace]
    target_label: temporal_namespace
```

Prometheus renames the colliding label to `exported_namespace`. Without a collision, or with `honor_labels`, use
`namespace` as the source label.

### Which published queries find their series

Prometheus 2.42 evaluated each distinct query after the same small load on Temporal 1.28.1 (SQLite) and on three nodes with
`--metrics-labels temporal`. The load is that of `test_metrics.py` and `test_temporal_metrics.py` in `tests/python`. A query
counts here if it has a result, and each of its selectors that found series on Temporal finds some. Those that have a
result only on Temporal ask for its internals, and the tables of this page explain each. A query has no result on Temporal
if the load has no such fault, or if its metric or label is gone. `crates/ops/temporal-metrics.txt` names the sources' commits.

| source | queries | with a result on Temporal | of those, here |
|---|---|---|---|
| temporalio/dashboards: `server-general` | 57 | 44 | 43 |
| `frontend-service-specific` | 22 | 16 | 13 |
| `history-service-specific` | 82 | 41 | 25 |
| `matching-service-specific` | 34 | 22 | 7 |
| `worker-service-specific` | 26 | 1 | 1 |
| `advanced-visibility-specific` | 60 | 11 | 0 |
| the six on the branch `helm` | 294 | 84 | 51 |
| the examples in Temporal's reference of metrics | 21 | 16 | 14 |
| tsurdilo/my-temporal-dockercompose: dashboard | 125 | 57 | 40 |
| its alerts | 14 | 5 | 4 |
| canonical/temporal-k8s-operator: dashboard and alerts | 58 | 44 | 41 |

## Health probes

The metrics port also serves these paths, which need no credentials:

| path | response |
|---|---|
| `/livez` | liveness: 200 as long as the process responds |
| `/readyz`, `/healthz` | [readiness](failures.md#readiness), for load balancers: 200 if the node can route and serve requests, otherwise 503 with the reasons. `?verbose` lists every check, and marks an unavailable shard with `[!]` |
| `/readyz/shards` | the same, and 503 also if any shard is unavailable. For monitoring and scripts |
| `/version` | the versions of Mainstay and of the Temporal API, as JSON |

## Label cardinality

Label values are capped to keep scrapes small. Histograms have a lower cap, because each takes about twenty series.

| label | values with their own series | of those, with their own histograms |
|---|---|---|
| namespace | the first 100 | the first 20 |
| workflow type | the first 200 | the first 50 |
| activity type with its workflow type | the first 300 | the first 25 |
| task queue | the first 200 | the first 20; 60 in `task_schedule_to_start_latency`, where each kind of task counts |

Later values are reported as `__other__`, sticky task queues as `__sticky__`, and nonexistent namespaces as `_unknown_`.
In `workflow_*` and `activity_*`, the bounds of the types also hold for pairs of a type and a task queue. Beyond them only
`taskqueue` becomes `__other__`, so a task queue for each worker takes no type's name.

## When a metric appears

| *exported* column | the metric appears |
|---|---|
| always | at startup |
| when it happens | after the first such event |
| when something fails | after the first such failure |
| in a cluster | if there are other nodes |
| with TLS | if the server has certificates |
| on a standby | at the `--metrics-address` of `mainstay standby follow` |
";

/// The text before the rows of the metrics that do not exist.
const ABSENT_HEAD: &str = "
## Temporal metrics that do not exist

Each metric that the servers of Temporal 1.28.1 and 1.33.0 define, or that its reference and its server dashboards name, is
either above or here. A test checks that against the names in `crates/ops/temporal-metrics.txt`. A `*` stands for any text.

| names | reason | use instead |
|---|---|---|
";

/// The whole page, as Markdown.
#[must_use]
pub fn page() -> String {
    let mut text = INTRODUCTION.to_owned();

    for (title, origin) in [
        ("Temporal-compatible metrics", Origin::Temporal),
        ("Mainstay metrics", Origin::Own),
        ("Process metrics", Origin::Process),
    ] {
        let _ = write!(
            text,
            "\n## {title}\n\n| name | type | labels | exported | description |\n|---|---|---|---|---|\n"
        );
        for metric in METRICS.iter().filter(|metric| metric.origin() == origin) {
            text += &row(metric);
        }
    }

    text += ABSENT_HEAD;
    for absent in ABSENT {
        text += &absent_row(absent);
    }
    text
}

/// The row of metrics that do not exist.
fn absent_row(absent: &Absent) -> String {
    let names = absent.names.replace(' ', "`, `");
    format!("| `{names}` | {} | {} |\n", absent.reason, absent.instead)
}

/// A metric's row in a Markdown table.
fn row(metric: &Metric) -> String {
    let labels = metric
        .labels
        .iter()
        .map(|label| format!("`{label}`"))
        .collect::<Vec<_>>()
        .join(" ");
    let Metric {
        name,
        kind,
        when,
        help,
        ..
    } = metric;

    format!(
        "| `{name}` | {} | {labels} | {} | {help} |\n",
        kind.label(),
        when.label()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Where the page is. Asked for when the test runs: a build may be kept while its checkout moves.
    fn path() -> std::path::PathBuf {
        let folder = std::env::var_os("CARGO_MANIFEST_DIR").expect("cargo says where the crate is");
        std::path::Path::new(&folder).join("../../docs/using/metrics.md")
    }

    #[test]
    fn the_page_is_what_the_registry_says() {
        if std::env::var_os("MAINSTAY_WRITE").is_some() {
            std::fs::write(path(), page()).expect("the page can be written");
        }
        let written = std::fs::read_to_string(path()).expect("docs/using/metrics.md is there");
        assert!(
            written == page(),
            "docs/using/metrics.md is old: run with MAINSTAY_WRITE=1"
        );
    }

    #[test]
    fn no_metric_is_listed_twice() {
        let mut names: Vec<_> = METRICS.iter().map(|metric| metric.name).collect();
        names.sort_unstable();
        let count = names.len();
        names.dedup();
        assert_eq!(names.len(), count);
    }
}
