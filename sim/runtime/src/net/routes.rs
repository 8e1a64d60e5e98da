//! What happens to a packet between two machines: how long it takes, and whether it is dropped.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use madsim::task::NodeId;

use crate::{draw_span, jitter};

/// How long a lost packet waits for its retransmission: from a fast retransmit to TCP's shortest timeout.
const RETRANSMISSION: Range<Duration> = Duration::from_millis(2)..Duration::from_millis(200);

/// The network of a run while no rule applies.
#[derive(Clone, Debug)]
pub struct Conditions {
    /// One-way latency of a packet.
    pub latency: Range<Duration>,
    /// Packets in a thousand that are lost and retransmitted.
    pub loss: u64,
    /// Bytes that a connection holds in each direction before a write waits.
    pub buffer_bytes: usize,
    /// Reads and writes in a hundred that take only a part of what they could.
    pub short_io: u64,
}

impl Default for Conditions {
    fn default() -> Self {
        let latency = Duration::from_micros(200)..Duration::from_millis(3);
        Self {
            latency,
            loss: 0,
            buffer_bytes: 1 << 20,
            short_io: 0,
        }
    }
}

/// What a rule does to a packet.
#[derive(Clone, Debug)]
pub enum Effect {
    /// Drops it silently.
    Drop,
    /// Loses so many in a thousand.
    Loss(u64),
    /// Adds to its latency.
    Delay(Range<Duration>),
}

/// A fault of the network. A field that is None matches every packet.
#[derive(Clone, Debug)]
pub struct Rule {
    /// The sender.
    pub from: Option<NodeId>,
    /// The receiver.
    pub to: Option<NodeId>,
    /// The receiver's port.
    pub port: Option<u16>,
    /// What happens to the packet.
    pub effect: Effect,
}

impl Rule {
    /// A rule for every packet.
    #[must_use]
    pub fn all(effect: Effect) -> Self {
        Self {
            from: None,
            to: None,
            port: None,
            effect,
        }
    }

    /// A rule for one direction of one link.
    #[must_use]
    pub fn link(from: NodeId, to: NodeId, effect: Effect) -> Self {
        Self {
            from: Some(from),
            to: Some(to),
            port: None,
            effect,
        }
    }

    /// Whether the rule applies to a path. No rule applies to a machine's packets to itself.
    fn matches(&self, path: Path) -> bool {
        path.from != path.to
            && self.from.is_none_or(|from| from == path.from)
            && self.to.is_none_or(|to| to == path.to)
            && self.port.is_none_or(|port| port == path.port)
    }
}

/// Names a rule that is in force.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RuleId(u64);

/// Where a packet travels.
#[derive(Clone, Copy)]
pub(super) struct Path {
    pub from: NodeId,
    pub to: NodeId,
    /// The receiver's port.
    pub port: u16,
}

/// The conditions of the network, and the rules in force.
#[derive(Default)]
pub(super) struct Routes {
    pub conditions: Conditions,
    rules: BTreeMap<RuleId, Rule>,
    last_rule_id: u64,
}

impl Routes {
    pub fn new(conditions: Conditions) -> Self {
        Self {
            conditions,
            ..Self::default()
        }
    }

    pub fn add(&mut self, rule: Rule) -> RuleId {
        self.last_rule_id += 1;
        self.rules.insert(RuleId(self.last_rule_id), rule);
        RuleId(self.last_rule_id)
    }

    pub fn remove(&mut self, rule: RuleId) {
        self.rules.remove(&rule);
    }

    /// Draws the latency of a packet that is sent now, including its retransmissions. `None` if a rule drops it.
    pub fn transit(&self, path: Path) -> Option<Duration> {
        let mut latency = draw_span(&self.conditions.latency);
        let mut loss = self.conditions.loss;
        for rule in self.rules.values().filter(|rule| rule.matches(path)) {
            match &rule.effect {
                Effect::Drop => return None,
                Effect::Loss(share) => loss = loss.max(*share),
                Effect::Delay(delay) => latency += draw_span(delay),
            }
        }

        // A retransmission may be lost, too.
        while loss > 0 && jitter(0..1000) < loss {
            latency += draw_span(&RETRANSMISSION);
        }
        Some(latency)
    }

    /// Draws how many of the available `bytes` a read or write transfers.
    pub fn portion(&self, bytes: usize) -> usize {
        let is_short =
            bytes > 1 && self.conditions.short_io > 0 && jitter(0..100) < self.conditions.short_io;
        if is_short {
            jitter(1..bytes as u64) as usize
        } else {
            bytes
        }
    }
}
