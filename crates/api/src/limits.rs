//! The limits that log entries carry, so that every replica applies an entry under the same ones. A field of 0 means the default.

use mainstay_base::Limits;

use crate::log::{Entry, SuggestFrom};

/// `value` if it is positive, and else `default`.
fn or_default<T: Default + PartialEq + PartialOrd>(value: T, default: T) -> T {
    if value > T::default() { value } else { default }
}

impl From<&SuggestFrom> for Limits {
    fn from(set: &SuggestFrom) -> Self {
        let default = Self::default();
        Self {
            history_count_suggest: or_default(set.history_count, default.history_count_suggest),
            history_size_suggest: or_default(set.history_size, default.history_size_suggest),
            ..default
        }
    }
}

impl Entry {
    /// The limits under which the entry is applied.
    #[must_use]
    pub fn limits(&self) -> Limits {
        let suggest = self
            .suggest_from
            .as_ref()
            .map(Limits::from)
            .unwrap_or_default();
        Limits {
            blob_size: or_default(self.blob_size_max, suggest.blob_size),
            transaction_size: self.transaction_size_max,
            history_size: or_default(self.history_size_max, suggest.history_size),
            task_timeout_ns: self.task_timeout_ns,
            operation_timeout_ns: self.operation_timeout_ns,
            session_skips: self.session_skips,
            ..suggest
        }
    }

    /// Stores the limits in this log entry, so that every replica applies it under the same ones. A default is stored
    /// as 0, which takes no bytes in the encoding.
    #[must_use]
    pub fn with_limits(mut self, limits: &Limits) -> Self {
        let default = Limits::default();
        let zero_if_default = |value: i64, default: i64| if value == default { 0 } else { value };

        let suggest = SuggestFrom {
            history_count: zero_if_default(
                limits.history_count_suggest,
                default.history_count_suggest,
            ),
            history_size: zero_if_default(
                limits.history_size_suggest,
                default.history_size_suggest,
            ),
        };
        self.suggest_from = if suggest == SuggestFrom::default() {
            None
        } else {
            Some(suggest)
        };

        self.blob_size_max = if limits.blob_size == default.blob_size {
            0
        } else {
            limits.blob_size
        };
        // In these four limits, 0 stands for the default already.
        self.transaction_size_max = limits.transaction_size;
        self.task_timeout_ns = limits.task_timeout_ns;
        self.operation_timeout_ns = limits.operation_timeout_ns;
        self.session_skips = limits.session_skips;
        self.history_size_max = zero_if_default(limits.history_size, default.history_size);
        self
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    #[test]
    fn an_entry_carries_limits_in_the_bytes_that_it_always_had() {
        let default = Limits::default();
        assert_eq!(Entry::default().limits(), default);
        assert_eq!(
            Entry::default().with_limits(&default).encode_to_vec(),
            [0_u8; 0]
        );
        let set = Limits {
            blob_size: 10_240,
            history_count_suggest: 50,
            ..default
        };
        let suggest_from = Some(SuggestFrom {
            history_count: 50,
            history_size: 0,
        });
        let as_before = Entry {
            suggest_from,
            blob_size_max: 10_240,
            ..Entry::default()
        };
        assert_eq!(
            Entry::default().with_limits(&set).encode_to_vec(),
            as_before.encode_to_vec()
        );
        assert_eq!(as_before.limits(), set);
        let large = Limits {
            blob_size: 16 << 20,
            transaction_size: 20 << 20,
            history_size: 200 << 20,
            ..default
        };
        assert_eq!(Entry::default().with_limits(&large).limits(), large);
    }
}
