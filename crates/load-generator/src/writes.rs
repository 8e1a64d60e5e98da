//! Measures what the nodes write during the load, from their metrics: log entries, bytes and fsyncs.

use std::fmt;
use std::sync::Arc;

use crate::reach::{Reach, page};

/// Counters of one node, or their growth.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Counters {
    entries: f64,
    bytes: f64,
    fsyncs: f64,
}

/// What each node wrote, by the address of its metrics.
#[derive(Debug, Default)]
pub struct Writes {
    nodes: Vec<(String, Counters)>,
    /// The number of workflows that completed meanwhile.
    workflows: usize,
}

/// The counters of all nodes at the start of the measurement.
pub(crate) struct Before(Vec<(String, Counters)>);

/// Reads the counters of the nodes whose metrics are at these addresses.
///
/// # Errors
/// A sentence for the user, if a node does not respond.
pub(crate) async fn begin(reach: &Arc<dyn Reach>, addresses: &[String]) -> Result<Before, String> {
    let mut nodes = Vec::new();
    for address in addresses {
        let metrics = page(reach.as_ref(), address, "/metrics").await?;
        nodes.push((address.clone(), counters(&metrics)));
    }
    Ok(Before(nodes))
}

/// How far the counters have grown since [`begin`], with the number of workflows that ran meanwhile.
///
/// # Errors
/// As [`begin`].
pub(crate) async fn end(
    reach: &Arc<dyn Reach>,
    before: Before,
    workflows: usize,
) -> Result<Writes, String> {
    let mut nodes = Vec::new();
    for (address, before) in before.0 {
        let now = counters(&page(reach.as_ref(), &address, "/metrics").await?);
        let grown = Counters {
            entries: now.entries - before.entries,
            bytes: now.bytes - before.bytes,
            fsyncs: now.fsyncs - before.fsyncs,
        };
        nodes.push((address, grown));
    }
    Ok(Writes { nodes, workflows })
}

fn counters(text: &str) -> Counters {
    Counters {
        entries: sum(text, "mainstay_apply_entries_total"),
        bytes: sum(text, "mainstay_log_written_bytes_total"),
        fsyncs: sum(text, "mainstay_log_fsyncs_total"),
    }
}

/// Sums a counter over all of its labels, in Prometheus's text format.
fn sum(text: &str, name: &str) -> f64 {
    let values = text.lines().filter_map(|line| {
        let rest = line.strip_prefix(name)?;
        // Another metric's name may begin with this one.
        if !rest.starts_with(['{', ' ']) {
            return None;
        }

        let labels_end = rest.rfind('}').map_or(0, |at| at + 1);
        let value = rest[labels_end..].split_whitespace().next()?;
        value.parse::<f64>().ok()
    });
    values.sum()
}

impl fmt::Display for Writes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let workflows = self.workflows.max(1) as f64;
        for (address, counters) in &self.nodes {
            let entries = counters.entries / workflows;
            let bytes = counters.bytes / workflows;
            let fsyncs = counters.fsyncs / workflows;
            writeln!(
                f,
                "log        {entries:.2} entries, {bytes:.0} bytes, {fsyncs:.3} fsyncs per workflow: {address}"
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_are_summed_over_their_labels() {
        let text = "# TYPE mainstay_apply_entries_total counter\n\
                    mainstay_apply_entries_total 7\n\
                    mainstay_log_written_bytes_total{disk=\"a} b\"} 5\n\
                    mainstay_log_written_bytes_total{disk=\"c\"} 6.5 1700000000\n\
                    mainstay_log_fsyncs_total_of_others 9\n";
        assert_eq!(
            counters(text),
            Counters {
                entries: 7.0,
                bytes: 11.5,
                fsyncs: 0.0
            }
        );
    }

    #[test]
    fn what_was_written_is_told_by_workflow() {
        let grown = Counters {
            entries: 30.0,
            bytes: 2_000.0,
            fsyncs: 5.0,
        };
        let writes = Writes {
            nodes: vec![("a:1".into(), grown)],
            workflows: 10,
        };
        assert_eq!(
            writes.to_string(),
            "log        3.00 entries, 200 bytes, 0.500 fsyncs per workflow: a:1\n"
        );
    }
}
