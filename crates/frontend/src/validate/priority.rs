//! Priorities and fairness keys.

use mainstay_api::temporal::common::v1::Priority;
use mainstay_engine::rules;

use crate::status::{CallResult, invalid};

/// Checks a priority, if one is set.
pub(crate) fn check(priority: Option<&Priority>) -> CallResult<()> {
    rules::check_priority(priority).map_err(invalid)
}

/// Checks a fairness key.
pub(crate) fn fairness_key(key: &str) -> CallResult<()> {
    rules::check_fairness_key(key).map_err(invalid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn negative_and_long_are_refused() {
        let of = |key: i32, fairness: usize| Priority {
            priority_key: key,
            fairness_key: "x".repeat(fairness),
            ..Priority::default()
        };
        assert!(check(None).is_ok() && check(Some(&of(9, 64))).is_ok());
        assert!(check(Some(&of(-1, 0))).is_err() && check(Some(&of(1, 65))).is_err());
        let weighing = |fairness_weight| Priority {
            fairness_weight,
            ..Priority::default()
        };
        assert!(check(Some(&weighing(0.5))).is_ok() && check(Some(&weighing(-0.5))).is_err());
    }
}
