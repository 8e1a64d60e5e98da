//! How long a caller waits: the `grpc-timeout` header, and what is left of it for a long poll.

use std::time::Duration;

use http::HeaderMap;

use crate::status::{CallResult, invalid, precondition};

/// Polls with less time than this are refused.
const POLL_TIMEOUT_MIN: Duration = Duration::from_secs(2);
/// A long poll ends this much before the caller's deadline, so that an empty answer reaches the caller in time.
const MARGIN: Duration = Duration::from_secs(1);

/// The caller's timeout for a call. `None` if it waits for ever.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Budget(pub(crate) Option<Duration>);

impl Budget {
    /// Reads the header; a malformed one counts as absent.
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        let header = headers.get("grpc-timeout");
        Self(header.and_then(|value| parse(value.to_str().ok()?)))
    }

    /// How long a poll for a task may block.
    ///
    /// # Errors
    /// If the caller's timeout is too short for any poll, or is not set. A task could then be given to a poll whose
    /// caller has gone, and the server would not know.
    pub(crate) fn for_poll(self, longest: Duration) -> CallResult<Duration> {
        match self.0 {
            None => Err(invalid("Context timeout is not set.")),
            Some(given) if given < POLL_TIMEOUT_MIN => {
                Err(precondition("Context timeout is too short."))
            }
            Some(_) => Ok(self.within(longest)),
        }
    }

    /// How long a long poll may block: at most `longest`, and [`MARGIN`] less than the caller's timeout. The margin is
    /// at most half of that timeout.
    pub(crate) fn within(self, longest: Duration) -> Duration {
        let Some(timeout) = self.0 else {
            return longest;
        };
        let margin = MARGIN.min(timeout / 2);
        timeout.saturating_sub(margin).min(longest)
    }

    /// The caller's timeout, or `default` if it has none. The timeout is shortened a little, so that the server's own
    /// error, which says what was waited for, arrives in time.
    pub(crate) fn or(self, default: Duration) -> Duration {
        let Some(timeout) = self.0 else {
            return default;
        };
        let margin = Duration::from_millis(50).min(timeout / 10);
        timeout.saturating_sub(margin)
    }
}

/// Parses the value of `grpc-timeout`: one to eight digits, and a letter for the unit.
fn parse(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if digits.is_empty() || digits.len() > 8 || !digits.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }

    let count: u64 = digits.parse().ok()?;
    Some(match unit {
        "H" => Duration::from_secs(count.saturating_mul(3600)),
        "M" => Duration::from_secs(count.saturating_mul(60)),
        "S" => Duration::from_secs(count),
        "m" => Duration::from_millis(count),
        "u" => Duration::from_micros(count),
        "n" => Duration::from_nanos(count),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_header_has_eight_digits_and_a_unit() {
        assert_eq!(parse("10S"), Some(Duration::from_secs(10)));
        assert_eq!(parse("99999999n"), Some(Duration::from_nanos(99_999_999)));
        assert_eq!(parse("2H"), Some(Duration::from_secs(7200)));
        for bad in ["", "S", "10", "123456789S", "-1S", "+1S", "1x", "1µ", "é"] {
            assert_eq!(parse(bad), None, "{bad}");
        }
    }

    #[test]
    fn a_poll_ends_a_second_before_its_caller() {
        let longest = Duration::from_secs(60);
        assert_eq!(
            Budget(None).for_poll(longest),
            Err(invalid("Context timeout is not set."))
        );
        assert_eq!(
            Budget(Some(Duration::from_secs(90)))
                .for_poll(longest)
                .unwrap(),
            longest
        );
        assert_eq!(
            Budget(Some(Duration::from_secs(10)))
                .for_poll(longest)
                .unwrap(),
            Duration::from_secs(9)
        );
        assert!(
            Budget(Some(Duration::from_millis(1999)))
                .for_poll(longest)
                .is_err()
        );
        assert_eq!(
            Budget(Some(Duration::from_secs(1))).within(longest),
            Duration::from_millis(500)
        );
    }
}
