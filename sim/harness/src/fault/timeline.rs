//! Which faults were active when. Oracles with time bounds ask it what the cluster owed its clients.
//!
//! The promise is that of three replicas: the cluster serves while all that is wrong can be blamed on one node. A lost
//! link can be blamed on either of its ends. Five replicas bear two such nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use mainstay_base::sync::lock;
use mainstay_sim_runtime::trace;

use super::delays::undelayed;

/// What a fault impairs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scope {
    /// A node fails.
    Node(usize),
    /// A node works, but may be too slow for any bound.
    SlowNode(usize),
    /// Links between nodes fail.
    Links(Vec<(usize, usize)>),
    /// A link works, but may be too slow for any bound at its ends.
    SlowLink(usize, usize),
    /// Everything works, but may be too slow for any bound.
    Cluster,
}

/// A time in which no fault began or ended.
#[derive(Clone, Debug, Default)]
pub struct Period {
    /// When it began.
    pub since: Duration,
    /// The active faults.
    pub faults: Vec<Scope>,
}

impl Period {
    /// Whether all faults can be blamed on this node, so that all others must serve.
    #[must_use]
    pub fn blames(&self, node: usize) -> bool {
        self.blames_any_of(&[node])
    }

    /// Whether each fault can be blamed on one of these nodes.
    #[must_use]
    pub fn blames_any_of(&self, nodes: &[usize]) -> bool {
        !self.faults.is_empty()
            && self.faults.iter().all(|scope| match scope {
                Scope::Node(own) | Scope::SlowNode(own) => nodes.contains(own),
                Scope::Links(links) => links
                    .iter()
                    .all(|(from, to)| nodes.contains(from) || nodes.contains(to)),
                Scope::SlowLink(one, other) => nodes.contains(one) || nodes.contains(other),
                Scope::Cluster => false,
            })
    }

    /// Whether a node is down, or cut off from all of so many nodes.
    #[must_use]
    pub fn isolates(&self, node: usize, nodes: usize) -> bool {
        let is_lost = |other: usize| {
            self.faults.iter().any(|scope| match scope {
                Scope::Node(own) => *own == node,
                Scope::Links(links) => {
                    links.contains(&(node, other)) || links.contains(&(other, node))
                }
                Scope::SlowNode(_) | Scope::SlowLink(..) | Scope::Cluster => false,
            })
        };
        (0..nodes).filter(|other| *other != node).all(is_lost)
    }

    /// Whether a healthy majority of every group is connected, in a cluster of so many nodes.
    #[must_use]
    pub fn has_majority(&self, nodes: usize) -> bool {
        self.faults.is_empty() || (nodes >= 3 && (0..nodes).any(|node| self.blames(node)))
    }

    /// Whether calls may be slow although nothing has failed.
    #[must_use]
    pub fn is_slow(&self) -> bool {
        self.faults.iter().any(|scope| {
            matches!(
                scope,
                Scope::SlowNode(_) | Scope::SlowLink(..) | Scope::Cluster
            )
        })
    }
}

#[derive(Debug, Default)]
struct Inner {
    active: BTreeMap<usize, Scope>,
    periods: Vec<Period>,
    /// Faults that never end.
    permanent: BTreeSet<usize>,
}

impl Inner {
    fn changed(&mut self) {
        self.periods.push(Period {
            since: trace::now(),
            faults: self.active.values().cloned().collect(),
        });
    }
}

/// The periods of a run. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Timeline(Arc<Mutex<Inner>>);

/// An active fault. It ends when this is dropped.
#[must_use]
pub struct Impairment(Timeline, usize);

impl Drop for Impairment {
    fn drop(&mut self) {
        let mut inner = lock(&self.0.0);
        if !inner.permanent.contains(&self.1) && !std::thread::panicking() {
            inner.active.remove(&self.1);
            inner.changed();
        }
    }
}

impl Impairment {
    /// It lasts to the end of the run.
    pub fn keep(self) {
        lock(&self.0.0).permanent.insert(self.1);
    }
}

impl Timeline {
    /// A fault begins.
    pub fn begin(&self, scope: Scope) -> Impairment {
        let mut inner = lock(&self.0);
        let number = inner.periods.len();
        inner.active.insert(number, scope);
        inner.changed();
        Impairment(self.clone(), number)
    }

    /// The period that lasts now.
    #[must_use]
    pub fn now(&self) -> Period {
        lock(&self.0).periods.last().cloned().unwrap_or_default()
    }

    /// Whether no fault was active for so long, not counting delays of tasks.
    #[must_use]
    pub fn was_calm_for(&self, span: Duration) -> bool {
        let period = self.now();
        period.faults.is_empty() && undelayed(period.since..trace::now()) >= span
    }

    /// How many faults are active that will end.
    #[must_use]
    pub fn transient(&self) -> usize {
        let inner = lock(&self.0);
        inner.active.len() - inner.permanent.len()
    }

    /// Whether a clock has jumped, which is the fault that never ends.
    #[must_use]
    pub fn has_permanent(&self) -> bool {
        !lock(&self.0).permanent.is_empty()
    }

    /// The longest part of a span that lies within one period of which `counts` is true, not counting delays of tasks.
    pub fn longest(&self, span: &Range<Duration>, counts: impl Fn(&Period) -> bool) -> Duration {
        let periods: Vec<Period> = [Period::default()]
            .into_iter()
            .chain(lock(&self.0).periods.clone())
            .collect();
        let ends = periods
            .iter()
            .skip(1)
            .map(|next| next.since)
            .chain([Duration::MAX]);
        let counted = periods
            .iter()
            .zip(ends)
            .filter(|(period, _)| counts(period));
        let parts =
            counted.map(|(period, end)| undelayed(period.since.max(span.start)..end.min(span.end)));
        parts.max().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_majority_remains_while_one_node_can_be_blamed() {
        let period = |faults: &[Scope]| Period {
            since: Duration::ZERO,
            faults: faults.to_vec(),
        };
        let link = Scope::Links(vec![(0, 1)]);
        assert!(period(&[]).has_majority(1) && !period(&[Scope::Node(0)]).has_majority(1));
        assert!(period(&[link.clone(), Scope::Node(1)]).has_majority(3));
        assert!(!period(&[link.clone(), Scope::Node(2)]).has_majority(3));
        assert!(!period(&[Scope::Cluster]).has_majority(5));
        assert_eq!(
            [0, 1, 2].map(|node| period(std::slice::from_ref(&link)).blames(node)),
            [true, true, false]
        );
    }
}
