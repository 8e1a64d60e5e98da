//! Calls that wait to be let in. Each namespace has its turn, however many calls another one makes; in a namespace the oldest goes first.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

/// What a waiting call costs beside its own bytes: its stream, and the future of its handler.
const CALL_BYTES: usize = 16 << 10;
/// All that wait together.
const BYTES_MAX: usize = 64 << 20;

/// A waiting call: whose it is, and since when it waits in comparison to others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) namespace: String,
    number: u64,
}

struct Waiting<T> {
    call: T,
    bytes: usize,
}

/// The calls of one namespace.
struct Calls<T> {
    by_number: BTreeMap<u64, Waiting<T>>,
    bytes: usize,
}

/// The waiting calls.
pub(super) struct Line<T> {
    namespaces: BTreeMap<String, Calls<T>>,
    /// Whose call was let in last.
    served: String,
    last_number: u64,
    bytes: usize,
}

impl<T> Default for Line<T> {
    fn default() -> Self {
        Self { namespaces: BTreeMap::new(), served: String::new(), last_number: 0, bytes: 0 }
    }
}

impl<T> Line<T> {
    pub(super) fn is_empty(&self) -> bool {
        self.namespaces.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.namespaces.values().map(|calls| calls.by_number.len()).sum()
    }

    pub(super) fn len_of(&self, namespace: &str) -> usize {
        self.namespaces.get(namespace).map_or(0, |calls| calls.by_number.len())
    }

    pub(super) fn push(&mut self, namespace: &str, bytes: usize, call: T) -> Place {
        self.last_number += 1;
        let (number, bytes) = (self.last_number, bytes + CALL_BYTES);
        if !self.namespaces.contains_key(namespace) {
            self.namespaces.insert(namespace.to_owned(), Calls { by_number: BTreeMap::new(), bytes: 0 });
        }
        if let Some(calls) = self.namespaces.get_mut(namespace) {
            calls.by_number.insert(number, Waiting { call, bytes });
            calls.bytes += bytes;
        }
        self.bytes += bytes;
        Place { namespace: namespace.to_owned(), number }
    }

    /// The bytes of the call whose turn it is.
    pub(super) fn next_bytes(&self) -> Option<usize> {
        let place = self.next()?;
        let waiting = self.namespaces.get(&place.namespace)?.by_number.get(&place.number)?;
        Some(waiting.bytes - CALL_BYTES)
    }

    /// Takes the call whose turn it is out of the line.
    pub(super) fn pop(&mut self) -> Option<T> {
        let place = self.next()?;
        let call = self.remove(&place);
        self.served = place.namespace;
        call
    }

    fn next(&self) -> Option<Place> {
        let after = self.namespaces.range::<str, _>((Excluded(self.served.as_str()), Unbounded)).next();
        let (namespace, calls) = after.or_else(|| self.namespaces.first_key_value())?;
        let number = *calls.by_number.first_key_value()?.0;
        Some(Place { namespace: namespace.clone(), number })
    }

    /// Takes a call out of the line, if it still waits.
    pub(super) fn remove(&mut self, place: &Place) -> Option<T> {
        let calls = self.namespaces.get_mut(&place.namespace)?;
        let Waiting { call, bytes } = calls.by_number.remove(&place.number)?;
        calls.bytes -= bytes;
        self.bytes -= bytes;
        if calls.by_number.is_empty() {
            self.namespaces.remove(&place.namespace);
        }
        Some(call)
    }

    /// If too much waits, takes out the youngest call of the namespace that has the most.
    pub(super) fn pop_surplus(&mut self) -> Option<T> {
        if self.bytes <= BYTES_MAX {
            return None;
        }
        let (namespace, calls) = self.namespaces.iter().max_by_key(|(_, calls)| calls.bytes)?;
        let number = *calls.by_number.last_key_value()?.0;
        let place = Place { namespace: namespace.clone(), number };
        self.remove(&place)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(line: &mut Line<&'static str>) -> Vec<&'static str> {
        std::iter::from_fn(|| line.pop()).collect()
    }

    #[test]
    fn namespaces_take_turns_and_their_calls_keep_their_order() {
        let mut line = Line::default();
        for call in ["a1", "a2", "a3", "a4", "b1", "c1", "b2"] {
            line.push(&call[..1], 10, call);
        }
        assert_eq!((line.len(), line.next_bytes()), (7, Some(10)));
        assert_eq!(all(&mut line), ["a1", "b1", "c1", "a2", "b2", "a3", "a4"]);
        assert!(line.is_empty() && line.bytes == 0);
        line.push("a", 0, "a5");
        line.push("b", 0, "b3");
        assert_eq!(all(&mut line), ["b3", "a5"], "it is the turn of the one that was not served last");
    }

    #[test]
    fn who_goes_away_leaves_nothing_behind() {
        let mut line = Line::default();
        let places = ["a1", "a2", "b1"].map(|call| line.push(&call[..1], 10, call));
        assert_eq!(
            [line.remove(&places[0]), line.remove(&places[0]), line.remove(&places[2])],
            [Some("a1"), None, Some("b1")]
        );
        assert_eq!(all(&mut line), ["a2"]);
        assert!(line.namespaces.is_empty() && line.bytes == 0);
    }

    #[test]
    fn the_greediest_pays_when_too_much_waits() {
        let mut line = Line::default();
        line.push("b", BYTES_MAX / 4, "b1");
        for call in ["a1", "a2", "a3"] {
            assert_eq!(line.pop_surplus(), None);
            line.push("a", BYTES_MAX / 4, call);
        }
        assert_eq!((line.pop_surplus(), line.pop_surplus()), (Some("a3"), None));
    }
}
