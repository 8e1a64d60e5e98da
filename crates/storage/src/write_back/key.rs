//! Abbreviated keys: most comparisons in a map are decided by the first bytes, which are in its node. The rest is a cache miss away.

use std::borrow::Cow;

/// Sorts as its bytes do. A map owns its keys; a lookup borrows one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key<'a> {
    /// The first bytes, padded with zeros.
    head: u128,
    bytes: Cow<'a, [u8]>,
}

impl<'a> Key<'a> {
    pub fn new(bytes: impl Into<Cow<'a, [u8]>>) -> Self {
        let bytes = bytes.into();
        let mut head = [0; size_of::<u128>()];
        for (to, byte) in head.iter_mut().zip(bytes.iter()) {
            *to = *byte;
        }

        Self {
            head: u128::from_be_bytes(head),
            bytes,
        }
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_sort_as_their_bytes() {
        let ends: [&[u8]; 6] = [&[], &[0], &[0, 0], &[0, 1], &[1], &[255, 0]];
        let with_length = |length| ends.map(|end| [&vec![7; length], end].concat());
        let all: Vec<Vec<u8>> = [0, 14, 15, 16, 17]
            .into_iter()
            .flat_map(with_length)
            .collect();
        for (one, other) in all
            .iter()
            .flat_map(|one| all.iter().map(move |other| (one, other)))
        {
            assert_eq!(
                Key::new(one.clone()).cmp(&Key::new(&other[..])),
                one.cmp(other),
                "{one:?} and {other:?}"
            );
        }
    }
}
