//! Generates `docs/using/metrics.md` from the registry.

use std::fmt::Write;

use crate::registry::{ABSENT, METRICS, Metric, Origin};

/// The text of the page before its tables of metrics.
const INTRODUCTION: &str = "# Prometheus metrics and health probes

This page is generated from `crates/ops/src/registry.rs` by `MAINSTAY_WRITE=1 cargo test -p mainstay-ops`. A test checks
it against what a server exports under load. See also the ready-made
[alerts and Grafana dashboard](containers.md#prometheus-alerts-and-grafana-dashboard), and
[OpenTelemetry tracing and logs](tracing.md).

## Scrape with Prometheus

`--metrics-port PORT` serves `/metrics` in the Prometheus text format, on the address of the gRPC API. If the server has
TLS certificates, scrape with `scheme: https`. If it requires authentication, send an
[API key](security.md#manage-api-keys) with the role `cluster:read` as the bearer token.

Where a metric means the same as one of Temporal's, it has Temporal's name, labels and unit, so that existing dashboards
work: counters have no `_total` suffix, and times are in seconds. One node plays the roles `frontend`, `history` and
`matching`, which the label `service_name` distinguishes. Mainstay's own metrics start with `mainstay_` and follow
Prometheus naming conventions.

If your scrape configuration adds its own `namespace` label, keep the server's as `temporal_namespace`, which Temporal's
dashboards group by:

```yaml
metric_relabel_configs:
  - source_labels: [exported_namespace]
    target_label: temporal_namespace
```

Prometheus renames the colliding label to `exported_namespace`. Without a collision, or with `honor_labels`, use
`namespace` as the source label.

Events that a shard's leader counts (workflow outcomes, state transitions, timeouts, schedule actions) are counted on
one node only, so sum them over the cluster.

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
| task queue | the first 200 | the first 20 |

Later values are reported as `__other__`, sticky task queues as `__sticky__`, and nonexistent namespaces as `_unknown_`.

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

    text += "\n## Temporal metrics that do not exist\n\n| name | reason |\n|---|---|\n";
    for (name, reason) in ABSENT {
        let _ = writeln!(text, "| `{name}` | {reason} |");
    }
    text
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
