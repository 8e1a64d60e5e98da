//! The sizes of a log's entries, so that its retention can be limited in bytes. Consecutive small entries are counted
//! together in a span, which bounds the memory for this.

use std::collections::BTreeMap;

use mainstay_base::Knob;

/// The bytes up to which entries share a span. After a purge or a truncation, a total can be too high by as much.
const SPAN_BYTES: Knob<u64> = Knob::new("log: bytes that are counted together", 16 << 10, &[256]);

/// Consecutive entries: the index of the last, and the bytes of all.
struct Span {
    last: u64,
    bytes: u64,
}

/// Spans by their first index.
#[derive(Default)]
pub(crate) struct EntrySizes(BTreeMap<u64, Span>);

impl EntrySizes {
    /// Counts an entry that was appended to the log.
    pub fn push(&mut self, index: u64, bytes: u64) {
        match self.0.values_mut().next_back() {
            Some(span) if span.bytes + bytes <= SPAN_BYTES.get() => {
                span.last = index;
                span.bytes += bytes;
            }
            _ => {
                self.0.insert(index, Span { last: index, bytes });
            }
        }
    }

    /// Adds the spans of `earlier` that precede the first one here. If there is none here, it adds those before the index `end`.
    pub fn prepend(&mut self, mut earlier: Self, end: u64) {
        earlier.truncate(self.first().unwrap_or(end));
        self.0.append(&mut earlier.0);
    }

    /// The index of the first entry that is counted.
    pub fn first(&self) -> Option<u64> {
        self.0.keys().next().copied()
    }

    /// Forgets the entries from this index on.
    pub fn truncate(&mut self, from: u64) {
        self.0.split_off(&from);
        if let Some(span) = self.0.values_mut().next_back() {
            span.last = span.last.min(from - 1);
        }
    }

    /// Forgets the spans that end at or before this index.
    pub fn purge(&mut self, upto: u64) {
        while let Some(first) = self
            .0
            .first_entry()
            .filter(|first| first.get().last <= upto)
        {
            first.remove();
        }
    }

    pub fn total(&self) -> u64 {
        self.0.values().map(|span| span.bytes).sum()
    }

    /// Returns the index up to which to purge, so that the remaining entries up to `last` have at most `bytes`. 0 if all of them fit.
    pub fn cut_to(&self, last: u64, bytes: u64) -> u64 {
        let mut retained_bytes = 0;

        for (_, span) in self.0.range(..=last).rev() {
            retained_bytes += span.bytes;
            if retained_bytes > bytes {
                return span.last.min(last);
            }
        }
        0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn of(first: u64, sizes: &[u64]) -> EntrySizes {
        let mut all = EntrySizes::default();
        (first..)
            .zip(sizes)
            .for_each(|(index, bytes)| all.push(index, *bytes));
        all
    }

    #[test]
    fn cut_keeps_the_small_entries_after_a_large_one() {
        let sizes = of(1, &[10, MIB, 10, 10, MIB]);
        assert_eq!(
            [0, MIB, 2 * MIB, 3 * MIB].map(|bytes| sizes.cut_to(5, bytes)),
            [5, 4, 2, 0]
        );
        assert_eq!(sizes.cut_to(4, 100), 2);
    }

    #[test]
    fn total_follows_truncations_purges_and_entries_of_an_earlier_process() {
        let mut sizes = of(3, &[MIB; 4]);
        sizes.truncate(6);
        sizes.prepend(of(1, &[2 * MIB; 4]), 6);
        assert_eq!(sizes.total(), 7 * MIB);
        sizes.purge(3);
        assert_eq!(sizes.total(), 2 * MIB);
    }
}
