//! The limits that log entries carry, so that every replica applies an entry under the same ones. A field of 0 means the default.

use mainstay_base::{Limits, RunLimits, features};

use crate::log::{ConfiguredLimits, Entry, ReceiverLimits, SuggestFrom};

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

impl ConfiguredLimits {
    /// Those of `limits` that differ from their defaults. None if there are none, so that an entry spends no bytes on them.
    fn of(limits: &Limits) -> Option<Self> {
        let default = Limits::default();
        let if_set = |value: u32, default: u32| if value == default { 0 } else { value };

        let configured = Self {
            memo_size: if_set(limits.run.memo_size, default.run.memo_size),
            id_length: if_set(limits.run.id_length, default.run.id_length),
            history_count: if_set(limits.run.history_count, default.run.history_count),
            pending_activities: if_set(
                limits.run.pending_activities,
                default.run.pending_activities,
            ),
            pending_children: if_set(limits.run.pending_children, default.run.pending_children),
            pending_signals: if_set(limits.run.pending_signals, default.run.pending_signals),
            pending_cancels: if_set(limits.run.pending_cancels, default.run.pending_cancels),
            signals: if_set(limits.run.signals, default.run.signals),
            updates_in_flight: if_set(limits.run.updates_in_flight, default.run.updates_in_flight),
            updates: if_set(limits.run.updates, default.run.updates),
            attribute_count: if_set(limits.attribute_count, default.attribute_count),
            attribute_size: if_set(limits.attribute_size, default.attribute_size),
            attributes_size: if_set(limits.attributes_size, default.attributes_size),
        };
        (configured != Self::default()).then_some(configured)
    }

    /// `limits`, with these in place of its own where they are set.
    fn applied_to(&self, limits: Limits) -> Limits {
        let run = RunLimits {
            memo_size: or_default(self.memo_size, limits.run.memo_size),
            id_length: or_default(self.id_length, limits.run.id_length),
            history_count: or_default(self.history_count, limits.run.history_count),
            pending_activities: or_default(self.pending_activities, limits.run.pending_activities),
            pending_children: or_default(self.pending_children, limits.run.pending_children),
            pending_signals: or_default(self.pending_signals, limits.run.pending_signals),
            pending_cancels: or_default(self.pending_cancels, limits.run.pending_cancels),
            signals: or_default(self.signals, limits.run.signals),
            updates_in_flight: or_default(self.updates_in_flight, limits.run.updates_in_flight),
            updates: or_default(self.updates, limits.run.updates),
        };
        Limits {
            run,
            attribute_count: or_default(self.attribute_count, limits.attribute_count),
            attribute_size: or_default(self.attribute_size, limits.attribute_size),
            attributes_size: or_default(self.attributes_size, limits.attributes_size),
            ..limits
        }
    }
}

impl ReceiverLimits {
    /// The part of a namespace's limits that the receiver of a message can meet.
    #[must_use]
    pub fn new(namespace_id: &str, limits: &Limits) -> Self {
        Self {
            namespace_id: namespace_id.to_owned(),
            configured: ConfiguredLimits::of(limits),
            blob_size: limits.blob_size,
            history_size: limits.history_size,
        }
    }

    /// The limits of an entry, with those of this namespace in their place.
    #[must_use]
    pub fn applied_to(&self, of_entry: Limits) -> Limits {
        // A configured limit of 0 means the default, whatever the entry has.
        let default = Limits::default();
        let limits = Limits {
            blob_size: or_default(self.blob_size, default.blob_size),
            history_size: or_default(self.history_size, default.history_size),
            attribute_count: default.attribute_count,
            attribute_size: default.attribute_size,
            attributes_size: default.attributes_size,
            run: default.run,
            ..of_entry
        };
        self.configured.unwrap_or_default().applied_to(limits)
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
        let limits = Limits {
            blob_size: or_default(self.blob_size_max, suggest.blob_size),
            transaction_size: self.transaction_size_max,
            history_size: or_default(self.history_size_max, suggest.history_size),
            task_timeout_ns: self.task_timeout_ns,
            operation_timeout_ns: self.operation_timeout_ns,
            session_skips: self.session_skips,
            ..suggest
        };

        match &self.configured_limits {
            Some(configured) => configured.applied_to(limits),
            None => limits,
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

        // Earlier levels obey the limits of search attributes too, but only in the frontend.
        if self.version >= features::CONFIGURED_RUN_LIMITS {
            self.configured_limits = ConfiguredLimits::of(limits);
        }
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
