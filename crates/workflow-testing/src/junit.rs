//! Results as JUnit XML, which CI systems show.

use std::fmt::Write;
use std::time::Duration;

use mainstay_base::escape::is_unprintable;

/// One test case.
#[derive(Debug)]
pub struct Case {
    /// What was tested.
    pub name: String,
    /// How long that took.
    pub time: Duration,
    /// If it failed: a line that says what is wrong, and the whole report.
    pub failure: Option<(String, String)>,
}

/// A document with one suite.
#[must_use]
pub fn document(suite: &str, cases: &[Case]) -> String {
    let suite = escaped(suite);
    let tests = cases.len();
    let failures = cases.iter().filter(|case| case.failure.is_some()).count();
    let time = cases
        .iter()
        .map(|case| case.time)
        .sum::<Duration>()
        .as_secs_f64();
    let mut xml = format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites>\n\
         <testsuite name=\"{suite}\" tests=\"{tests}\" failures=\"{failures}\" errors=\"0\" time=\"{time:.3}\">\n"
    );

    for case in cases {
        let name = escaped(&case.name);
        let time = case.time.as_secs_f64();
        let failure = case.failure.as_ref().map(|(line, text)| {
            format!(
                "<failure message=\"{}\">{}</failure>",
                escaped(line),
                escaped(text)
            )
        });
        let failure = failure.unwrap_or_default();
        let _ = writeln!(
            xml,
            "<testcase classname=\"{suite}\" name=\"{name}\" time=\"{time:.3}\">{failure}</testcase>"
        );
    }

    xml + "</testsuite>\n</testsuites>\n"
}

/// Escapes a text for XML. XML has no way to write most control characters, so they get Rust's escapes.
fn escaped(text: &str) -> String {
    let escape = |c: char| match c {
        '&' => "&amp;".into(),
        '<' => "&lt;".into(),
        '>' => "&gt;".into(),
        '"' => "&quot;".into(),
        '\n' | '\t' => c.to_string(),
        _ if is_unprintable(c) || matches!(c, '\u{fffe}' | '\u{ffff}') => {
            c.escape_unicode().to_string()
        }
        _ => c.to_string(),
    };
    text.chars().map(escape).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_text_stays_text() {
        let case = Case {
            name: "<a>".into(),
            time: Duration::ZERO,
            failure: Some(("\"&".into(), "\u{1b}]]>".into())),
        };
        let xml = document("s", &[case]);
        assert!(
            xml.contains(r#"name="&lt;a&gt;" time="0.000"><failure message="&quot;&amp;">\u{1b}]]&gt;</failure>"#),
            "{xml}"
        );
        assert!(xml.contains(r#"tests="1" failures="1""#));
    }
}
