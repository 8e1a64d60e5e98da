//! Spans of time as people write them: `1h30m`, `1.5h`, `90s`, and days as `2d`.

use mainstay_base::features;

const NANOS_PER_SECOND: i128 = mainstay_base::time::NANOS_PER_SECOND as i128;
/// A number of more digits is longer than any span, even in nanoseconds.
const DIGITS_MAX: usize = 19;

/// The most characters that a number may have at feature level 1.
const LENGTH_MAX: usize = 18;

/// A span in nanoseconds, as a feature level reads it.
///
/// # Errors
/// Temporal's text, which quotes what was written.
pub fn parse(level: u32, text: &str) -> Result<i64, String> {
    let length_max = if level >= features::STEADY_CALENDARS {
        usize::MAX
    } else {
        LENGTH_MAX
    };
    read(text, length_max).ok_or_else(|| format!("time: invalid duration \"{text}\""))
}

/// Parses an optional sign and one or more numbers with units. Each number may have at most `length_max` characters.
fn read(text: &str, length_max: usize) -> Option<i64> {
    let (negative, mut rest) = match text.strip_prefix('-') {
        Some(rest) => (true, rest),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    if rest == "0" {
        return Some(0);
    }

    let mut total: i128 = 0;
    loop {
        let digits = rest.find(|c: char| !c.is_ascii_digit() && c != '.')?;
        let (number, tail) = rest.split_at(digits);
        let unit_end = tail
            .find(|c: char| c.is_ascii_digit() || c == '.')
            .unwrap_or(tail.len());
        let (unit, tail) = tail.split_at(unit_end);

        if number.len() > length_max {
            return None;
        }
        total = total.checked_add(scaled(number, nanos_of(unit)?)?)?;
        rest = tail;
        if rest.is_empty() {
            break;
        }
    }

    i64::try_from(if negative { -total } else { total }).ok()
}

/// The length of a unit in nanoseconds.
fn nanos_of(unit: &str) -> Option<i128> {
    Some(match unit {
        "ns" => 1,
        "us" | "µs" | "μs" => 1_000,
        "ms" => 1_000_000,
        "s" => NANOS_PER_SECOND,
        "m" => 60 * NANOS_PER_SECOND,
        "h" => 3_600 * NANOS_PER_SECOND,
        "d" => 86_400 * NANOS_PER_SECOND,
        _ => return None,
    })
}

/// Multiplies a decimal number by a unit's nanoseconds without floating point. A fraction of a nanosecond is dropped.
fn scaled(number: &str, unit: i128) -> Option<i128> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let has_no_digits = whole.is_empty() && fraction.is_empty();
    if has_no_digits || whole.len() > DIGITS_MAX || fraction.contains('.') {
        return None;
    }

    // Further digits are far below a nanosecond.
    let fraction = fraction.get(..DIGITS_MAX).unwrap_or(fraction);
    let digits = |text: &str| {
        if text.is_empty() {
            Some(0)
        } else {
            text.parse::<i128>().ok()
        }
    };

    let part = digits(fraction)?.checked_mul(unit)? / 10i128.pow(fraction.len() as u32);
    digits(whole)?.checked_mul(unit)?.checked_add(part)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<i64, String> {
        super::parse(features::NEWEST, text)
    }

    #[test]
    fn units_add_up() {
        assert_eq!(parse("1h30m"), Ok(5_400_000_000_000));
        assert_eq!(parse("1.5h"), Ok(5_400_000_000_000));
        assert_eq!(parse("2d"), Ok(172_800_000_000_000));
        assert_eq!(parse("-1s"), Ok(-1_000_000_000));
        assert_eq!(parse("0"), Ok(0));
        assert_eq!(parse("0.5000000000000000000000001s"), Ok(500_000_000));
        assert!(super::parse(features::FIRST, "0.5000000000000000000000001s").is_err());
    }

    #[test]
    fn nonsense_is_quoted() {
        for text in [
            "x",
            "",
            "1",
            "h",
            "1h2",
            "..s",
            "1y",
            "99999999999999d",
            "1.5.5s",
        ] {
            assert_eq!(
                parse(text),
                Err(format!("time: invalid duration \"{text}\""))
            );
        }
    }
}
