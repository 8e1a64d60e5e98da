//! Fair queue of the calls that wait for a permit: round-robin between namespaces, however many calls each makes, and
//! FIFO within a namespace.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use mainstay_base::Knob;

/// The memory that a queued call needs besides its own bytes: its stream, and the future of its handler.
const CALL_BYTES: usize = 16 << 10;
/// The limit for all queued calls together.
const BYTES_MAX: Knob<usize> = Knob::new(
    "admission: bytes of queued calls",
    64 << 20,
    &[64 << 10, 256 << 10],
);

/// Identifies a queued call: its namespace, and its number in the order of arrival.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Ticket {
    pub(super) namespace: String,
    number: u64,
}

struct Item<T> {
    call: T,
    bytes: usize,
}

/// The calls of one namespace.
struct NamespaceQueue<T> {
    by_number: BTreeMap<u64, Item<T>>,
    bytes: usize,
}

/// The queued calls of all namespaces.
pub(super) struct FairQueue<T> {
    namespaces: BTreeMap<String, NamespaceQueue<T>>,
    /// The namespace that was served last.
    served: String,
    last_number: u64,
    bytes: usize,
    /// How much of its limit the queue may use.
    pub(super) percent: usize,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        Self {
            namespaces: BTreeMap::new(),
            served: String::new(),
            last_number: 0,
            bytes: 0,
            percent: 100,
        }
    }
}

impl<T> FairQueue<T> {
    pub(super) fn is_empty(&self) -> bool {
        self.namespaces.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.namespaces
            .values()
            .map(|calls| calls.by_number.len())
            .sum()
    }

    pub(super) fn len_of(&self, namespace: &str) -> usize {
        self.namespaces
            .get(namespace)
            .map_or(0, |calls| calls.by_number.len())
    }

    /// Queues a call of so many bytes. This may exceed the limit, so call [`Self::shed`] afterwards.
    pub(super) fn push(&mut self, namespace: &str, bytes: usize, call: T) -> Ticket {
        self.last_number += 1;
        let number = self.last_number;
        let bytes = bytes + CALL_BYTES;

        // `entry` would allocate the name for every call.
        if !self.namespaces.contains_key(namespace) {
            let empty = NamespaceQueue {
                by_number: BTreeMap::new(),
                bytes: 0,
            };
            self.namespaces.insert(namespace.to_owned(), empty);
        }
        if let Some(calls) = self.namespaces.get_mut(namespace) {
            calls.by_number.insert(number, Item { call, bytes });
            calls.bytes += bytes;
        }
        self.bytes += bytes;

        Ticket {
            namespace: namespace.to_owned(),
            number,
        }
    }

    /// The size of the call that is next.
    pub(super) fn next_bytes(&self) -> Option<usize> {
        let ticket = self.next()?;
        let item = self
            .namespaces
            .get(&ticket.namespace)?
            .by_number
            .get(&ticket.number)?;
        Some(item.bytes - CALL_BYTES)
    }

    /// Dequeues the call that is next.
    pub(super) fn pop(&mut self) -> Option<T> {
        let ticket = self.next()?;
        let call = self.remove(&ticket);
        self.served = ticket.namespace;
        call
    }

    /// The oldest call of the namespace after the one that was served last, in the cyclic order of their names.
    fn next(&self) -> Option<Ticket> {
        let after = self
            .namespaces
            .range::<str, _>((Excluded(self.served.as_str()), Unbounded))
            .next();
        let (namespace, calls) = after.or_else(|| self.namespaces.first_key_value())?;
        let number = *calls.by_number.first_key_value()?.0;
        Some(Ticket {
            namespace: namespace.clone(),
            number,
        })
    }

    /// Removes a call, if it is still queued.
    pub(super) fn remove(&mut self, ticket: &Ticket) -> Option<T> {
        let calls = self.namespaces.get_mut(&ticket.namespace)?;
        let Item { call, bytes } = calls.by_number.remove(&ticket.number)?;
        calls.bytes -= bytes;
        self.bytes -= bytes;

        if calls.by_number.is_empty() {
            debug_assert_eq!(
                calls.bytes, 0,
                "a namespace is charged only for its queued calls"
            );
            self.namespaces.remove(&ticket.namespace);
        }
        debug_assert_eq!(
            self.is_empty(),
            self.bytes == 0,
            "exactly the queued calls are charged"
        );
        Some(call)
    }

    /// Load shedding: if the queue is over its limit, removes the newest call of the namespace with the most bytes.
    pub(super) fn shed(&mut self) -> Option<T> {
        if self.bytes <= BYTES_MAX.get() * self.percent / 100 {
            return None;
        }

        let (namespace, calls) = self
            .namespaces
            .iter()
            .max_by_key(|(_, calls)| calls.bytes)?;
        let number = *calls.by_number.last_key_value()?.0;
        let ticket = Ticket {
            namespace: namespace.clone(),
            number,
        };
        self.remove(&ticket)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(queue: &mut FairQueue<&'static str>) -> Vec<&'static str> {
        std::iter::from_fn(|| queue.pop()).collect()
    }

    #[test]
    fn namespaces_take_turns_and_their_calls_keep_their_order() {
        let mut queue = FairQueue::default();
        for call in ["a1", "a2", "a3", "a4", "b1", "c1", "b2"] {
            queue.push(&call[..1], 10, call);
        }
        assert_eq!((queue.len(), queue.next_bytes()), (7, Some(10)));
        assert_eq!(all(&mut queue), ["a1", "b1", "c1", "a2", "b2", "a3", "a4"]);
        assert!(queue.is_empty() && queue.bytes == 0);
        queue.push("a", 0, "a5");
        queue.push("b", 0, "b3");
        assert_eq!(
            all(&mut queue),
            ["b3", "a5"],
            "it is the turn of the one that was not served last"
        );
    }

    #[test]
    fn a_cancelled_call_leaves_nothing_behind() {
        let mut queue = FairQueue::default();
        let tickets = ["a1", "a2", "b1"].map(|call| queue.push(&call[..1], 10, call));
        assert_eq!(
            [
                queue.remove(&tickets[0]),
                queue.remove(&tickets[0]),
                queue.remove(&tickets[2])
            ],
            [Some("a1"), None, Some("b1")]
        );
        assert_eq!(all(&mut queue), ["a2"]);
        assert!(queue.namespaces.is_empty() && queue.bytes == 0);
    }

    #[test]
    fn a_full_queue_sheds_from_the_largest_namespace() {
        let mut queue = FairQueue::default();
        queue.push("b", BYTES_MAX.get() / 4, "b1");
        for call in ["a1", "a2", "a3"] {
            assert_eq!(queue.shed(), None);
            queue.push("a", BYTES_MAX.get() / 4, call);
        }
        assert_eq!((queue.shed(), queue.shed()), (Some("a3"), None));
    }
}
