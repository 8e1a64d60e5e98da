//! What happens to a packet between two machines: how long it takes, and whether it is dropped.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use madsim::task::NodeId;

use crate::{draw_span, jitter};

/// What a lost packet waits for its retransmission: from a fast retransmit to TCP's shortest time-out.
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
    /// For every packet.
    #[must_use]
    pub fn all(effect: Effect) -> Self {
        Self {
            from: None,
            to: None,
            port: None,
            effect,
        }
    }

    /// For one direction of one link.
    #[must_use]
    pub fn link(from: NodeId, to: NodeId, effect: Effect) -> Self {
        Self {
            from: Some(from),
            to: Some(to),
            port: None,
            effect,
        }
    }

    fn matches(&self, (from, to, port): Path) -> bool {
        from != to
            && self.from.is_none_or(|own| own == from)
            && self.to.is_none_or(|own| own == to)
            && self.port.is_none_or(|own| own == port)
    }
}

/// Names a rule that is in force.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RuleId(u64);

/// Sender, receiver, and the receiver's port.
pub(super) type Path = (NodeId, NodeId, u16);

#[derive(Default)]
pub(super) struct Routes {
    pub conditions: Conditions,
    rules: BTreeMap<RuleId, Rule>,
    added: u64,
}

impl Routes {
    pub fn new(conditions: Conditions) -> Self {
        Self {
            conditions,
            ..Self::default()
        }
    }

    pub fn add(&mut self, rule: Rule) -> RuleId {
        self.added += 1;
        self.rules.insert(RuleId(self.added), rule);
        RuleId(self.added)
    }

    pub fn remove(&mut self, rule: RuleId) {
        self.rules.remove(&rule);
    }

    /// How long a packet takes that is sent now. None if it is dropped.
    pub fn transit(&self, path: Path) -> Option<Duration> {
        let (mut takes, mut loss) = (draw_span(&self.conditions.latency), self.conditions.loss);
        for rule in self.rules.values().filter(|rule| rule.matches(path)) {
            match &rule.effect {
                Effect::Drop => return None,
                Effect::Loss(share) => loss = loss.max(*share),
                Effect::Delay(delay) => takes += draw_span(delay),
            }
        }
        while loss > 0 && jitter(0..1000) < loss {
            takes += draw_span(&RETRANSMISSION);
        }
        Some(takes)
    }

    /// How many of so many bytes a read or write takes.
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
