//! What the nodes of a simulated cluster have sent, received and logged.

use mainstay_sim_node::SimNode;
use mainstay_sim_runtime::metrics::{self, Scrape};
use mainstay_sim_runtime::net::{self, Traffic};

/// An amount of work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Work {
    /// Socket writes.
    pub messages: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Log entries.
    pub entries: u64,
}

impl Work {
    fn add(&mut self, traffic: Traffic) {
        self.messages += traffic.writes;
        self.bytes += traffic.bytes;
    }

    fn since(self, earlier: Self) -> Self {
        Self {
            messages: self.messages - earlier.messages,
            bytes: self.bytes - earlier.bytes,
            entries: self.entries.saturating_sub(earlier.entries),
        }
    }
}

/// The work of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Traffic between nodes, and entries, each counted once.
    pub cluster: Work,
    /// For each node: what it sent and received, with clients too, and the entries of its replicas.
    pub nodes: Vec<Work>,
    /// What happens inside the machines, by name.
    pub inner: Vec<(&'static str, u64)>,
}

impl Counts {
    /// Since the start of the run.
    pub(super) fn read(nodes: &[SimNode], groups: u32) -> Self {
        let mut counts = Self {
            cluster: Work::default(),
            nodes: vec![Work::default(); nodes.len()],
            inner: inner(),
        };
        for ((from, to), traffic) in net::traffic() {
            let ends =
                [from, to].map(|machine| nodes.iter().position(|node| node.handle.id() == machine));
            ends.into_iter()
                .flatten()
                .for_each(|node| counts.nodes[node].add(traffic));
            if ends.iter().all(Option::is_some) {
                counts.cluster.add(traffic);
            }
        }
        for group in 0..groups {
            let last = |node: &SimNode| {
                node.disk
                    .log()
                    .bounds(group)
                    .ok()
                    .and_then(|bounds| bounds.last)
                    .unwrap_or(0)
            };
            counts.cluster.entries += nodes.iter().map(last).max().unwrap_or(0);
            counts
                .nodes
                .iter_mut()
                .zip(nodes)
                .for_each(|(work, node)| work.entries += last(node));
        }
        counts
    }

    pub(super) fn since(&self, earlier: &Self) -> Self {
        let nodes = self
            .nodes
            .iter()
            .zip(&earlier.nodes)
            .map(|(now, then)| now.since(*then))
            .collect();
        let inner = self
            .inner
            .iter()
            .zip(&earlier.inner)
            .map(|((name, now), (_, then))| (*name, now - then))
            .collect();
        Self {
            cluster: self.cluster.since(earlier.cluster),
            nodes,
            inner,
        }
    }

    /// The busiest node's amount, divided by the mean of all nodes.
    #[must_use]
    pub fn skew(&self, amount: impl Fn(&Work) -> u64) -> f64 {
        let (most, sum) = self
            .nodes
            .iter()
            .map(amount)
            .fold((0, 0), |(most, sum), own| (own.max(most), sum + own));
        most as f64 * self.nodes.len() as f64 / sum.max(1) as f64
    }
}

fn inner() -> Vec<(&'static str, u64)> {
    let scrape = Scrape::of_run();
    let sum = |selector: &str| scrape.sum(selector) as u64;
    vec![
        ("task_polls", metrics::task_polls()),
        ("disk_operations", metrics::disk_operations()),
        ("syncs", sum("mainstay_log_fsyncs_total")),
        ("log_bytes", sum("mainstay_log_written_bytes_total")),
        ("apply_batches", sum("#mainstay_apply_batch_entries")),
        ("peer_calls", sum("client_requests")),
        ("elections", sum("mainstay_raft_elections_total")),
        (
            "errors",
            sum("service_errors + persistence_errors + client_errors + task_errors"),
        ),
        (
            "workflow_ms",
            (1_000.0 * scrape.sum("workflow_schedule_to_close_latency")) as u64,
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skew_is_the_busiest_node_against_the_mean() {
        let nodes = [1, 1, 4]
            .map(|messages| Work {
                messages,
                bytes: 7,
                entries: 0,
            })
            .to_vec();
        let counts = Counts {
            nodes,
            ..Counts::default()
        };
        let skews = [
            counts.skew(|it| it.messages),
            counts.skew(|it| it.bytes),
            counts.skew(|it| it.entries),
        ];
        assert_eq!(
            skews.map(|skew| format!("{skew:.1}")),
            ["2.0", "1.0", "0.0"]
        );
    }
}
