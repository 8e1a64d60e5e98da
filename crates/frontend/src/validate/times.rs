//! Durations in requests: negative ones are refused, and huge ones are capped.

use prost_types::Duration;

const NANOS_PER_SECOND: i32 = mainstay_base::time::NANOS_PER_SECOND as i32;
/// The cap of a duration: a hundred years.
const SECONDS_MAX: i64 = 100 * 365 * 24 * 3600;

/// Checks a duration, caps it so that the server can add it to a time, and carries whole seconds
/// out of its nanoseconds.
///
/// # Errors
/// If the duration is negative. The caller adds the name of the field to the text.
pub(crate) fn normalise(value: &mut Option<Duration>) -> Result<(), &'static str> {
    let Some(duration) = value else { return Ok(()) };

    if duration.seconds < 0 || duration.nanos < 0 {
        let has_mixed_signs = (duration.seconds > 0 && duration.nanos < 0)
            || (duration.seconds < 0 && duration.nanos > 0);
        return Err(if has_mixed_signs {
            "seconds and nanos have different signs"
        } else {
            "negative duration"
        });
    }

    if duration.seconds >= SECONDS_MAX {
        *duration = Duration {
            seconds: SECONDS_MAX,
            nanos: 0,
        };
    }
    if duration.nanos >= NANOS_PER_SECOND {
        duration.seconds += i64::from(duration.nanos / NANOS_PER_SECOND);
        duration.nanos %= NANOS_PER_SECOND;
    }
    Ok(())
}

/// Whether a duration is present and not zero.
pub(crate) fn is_set(value: Option<&Duration>) -> bool {
    value.is_some_and(|d| d.seconds != 0 || d.nanos != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn negative_is_refused_and_huge_is_cut() {
        assert_eq!(
            normalise(&mut Some(Duration {
                seconds: -1,
                nanos: 0
            })),
            Err("negative duration")
        );
        assert_eq!(normalise(&mut None), Ok(()));
        let mut huge = Some(Duration {
            seconds: i64::MAX,
            nanos: 5,
        });
        assert_eq!(normalise(&mut huge), Ok(()));
        assert_eq!(
            huge,
            Some(Duration {
                seconds: SECONDS_MAX,
                nanos: 0
            })
        );
    }
}
