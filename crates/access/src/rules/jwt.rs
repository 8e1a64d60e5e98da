//! The table `[jwt]`: which tokens are trusted.

use std::collections::BTreeMap;
use std::path::PathBuf;

use mainstay_base::Duration;
use mainstay_base::time::NANOS_PER_DAY;

/// Settings of JWT verification. The server's flags have the same names and take precedence.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JwtSettings {
    /// JWKS URLs: `https:`, `http:` or `file:`.
    pub key_sources: Vec<String>,
    /// The required `aud` claim.
    pub audience: Option<String>,
    /// The accepted values of the `iss` claim; any if empty.
    pub issuers: Vec<String>,
    /// The claim with a list of `NAMESPACE:ROLE`, if not `permissions`.
    pub permissions_claim: Option<String>,
    /// The format of a permission: a regular expression with the groups `namespace` and `role`.
    pub permissions_regex: Option<String>,
    /// The JWKS refresh interval.
    pub refresh: Option<Duration>,
    /// PEM bundle of the CAs trusted for JWKS URLs.
    pub ca: Option<PathBuf>,
    /// The line of each setting in the file, for error messages.
    pub lines: BTreeMap<&'static str, usize>,
}

/// Parses a duration; `None` if the text is not one.
pub type DurationParser = fn(&str) -> Option<Duration>;

/// The units of a duration, each with its length in nanoseconds.
const UNITS: [(&str, i64); 5] = [
    ("ms", 1_000_000),
    ("s", 1_000_000_000),
    ("m", 60_000_000_000),
    ("h", 3_600_000_000_000),
    ("d", NANOS_PER_DAY),
];

/// Parses a duration such as `30s`, `10m` or `1h30m`.
#[must_use]
pub fn read_span(text: &str) -> Option<Duration> {
    if text.is_empty() {
        return None;
    }

    let mut rest = text;
    let mut nanos = 0_i64;
    while !rest.is_empty() {
        let digits = rest.find(|c: char| !c.is_ascii_digit())?;
        let (number, after) = rest.split_at(digits);
        let end = after
            .find(|c: char| c.is_ascii_digit())
            .unwrap_or(after.len());
        let (unit, after) = after.split_at(end);

        let (_, length) = UNITS.iter().find(|(name, _)| *name == unit)?;
        nanos = nanos.checked_add(number.parse::<i64>().ok()?.checked_mul(*length)?)?;
        rest = after;
    }
    Some(Duration::from_nanos(nanos))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_are_read() {
        for (text, seconds) in [
            ("30s", 30),
            ("10m", 600),
            ("1h30m", 5_400),
            ("1h0m0s", 3_600),
            ("90d", 7_776_000),
        ] {
            assert_eq!(
                read_span(text),
                Some(Duration::from_secs(seconds)),
                "{text}"
            );
        }
        for wrong in [
            "",
            "10",
            "m",
            "10 m",
            "-1s",
            "1w",
            "99999999999999999999s",
            "9999999999d",
        ] {
            assert_eq!(read_span(wrong), None, "{wrong}");
        }
    }
}
