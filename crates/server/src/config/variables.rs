//! Settings in the environment: `MAINSTAY_HTTP_PORT` is the flag `--http-port`. An empty variable counts as absent.

use std::ffi::OsString;

use crate::processes::Variables;

const PREFIX: &str = "MAINSTAY_";
/// The variable that names the configuration file.
pub const CONFIG: &str = "MAINSTAY_CONFIG";
/// The variable with the log filter. Logging reads it directly, instead of getting it as a flag.
pub const LOG_FILTER: &str = "MAINSTAY_LOG_FILTER";

/// This process's variables whose names begin with `MAINSTAY_`.
pub fn of_process() -> Variables {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string())))
        .filter(|(name, _)| name.starts_with(PREFIX))
        .collect()
}

/// The variable for a setting: `MAINSTAY_HTTP_PORT` for `http-port`.
pub fn variable(name: &str) -> String {
    format!("{PREFIX}{}", name.replace('-', "_").to_ascii_uppercase())
}

/// The inverse of [`variable`]. No setting of that name need exist.
pub fn setting(variable: &str) -> String {
    variable
        .trim_start_matches(PREFIX)
        .replace('_', "-")
        .to_ascii_lowercase()
}

/// Whether a variable is meant as a setting: it is not empty, not [`CONFIG`], and not injected by Kubernetes.
pub fn is_meant(name: &str, value: &Result<String, OsString>) -> bool {
    let is_empty = value.as_ref().is_ok_and(|text| text.trim().is_empty());
    !is_empty && name != CONFIG && !is_from_kubernetes(name, value.as_deref().unwrap_or_default())
}

/// Whether Kubernetes has injected a variable. It gives every container the addresses of the services, so one that is
/// named `mainstay` yields `MAINSTAY_PORT=tcp://10.0.0.1:7233`, `MAINSTAY_SERVICE_HOST` and more.
fn is_from_kubernetes(name: &str, value: &str) -> bool {
    let is_address = ["tcp://", "udp://", "sctp://"]
        .iter()
        .any(|scheme| value.starts_with(scheme));
    let has_port_number = name
        .split_once("_PORT_")
        .is_some_and(|(_, rest)| rest.starts_with(|c: char| c.is_ascii_digit()));

    name.contains("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
        || has_port_number
        || (is_address && name.ends_with("_PORT"))
}

/// Splits a list at its commas, except those inside brackets or quotes, which belong to JSON values. Parts are trimmed,
/// and empty ones are dropped.
pub fn parts(text: &str) -> Vec<String> {
    let mut parts = Vec::new();
    let mut part = String::new();
    let mut depth = 0_i32;
    let mut is_quoted = false;

    for c in text.chars() {
        match c {
            '"' => is_quoted = !is_quoted,
            '[' | '{' if !is_quoted => depth += 1,
            ']' | '}' if !is_quoted => depth -= 1,
            ',' if !is_quoted && depth <= 0 => {
                parts.push(std::mem::take(&mut part));
                continue;
            }
            _ => {}
        }
        part.push(c);
    }
    parts.push(part);

    parts
        .iter()
        .map(|part| part.trim().to_owned())
        .filter(|part| !part.is_empty())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_go_both_ways() {
        assert_eq!(variable("http-port"), "MAINSTAY_HTTP_PORT");
        assert_eq!(setting("MAINSTAY_HTTP_PORT"), "http-port");
    }

    #[test]
    fn what_kubernetes_says_of_services_is_not_for_us() {
        let is_meant = |name: &str, value: &str| is_meant(name, &Ok(value.to_owned()));
        for (name, value) in [
            ("MAINSTAY_PORT", "tcp://10.0.0.1:7233"),
            ("MAINSTAY_PORT_7233_TCP_ADDR", "10.0.0.1"),
            ("MAINSTAY_SERVICE_HOST", "10.0.0.1"),
            ("MAINSTAY_SERVICE_PORT_GRPC", "7233"),
            ("MAINSTAY_UI_PORT", "tcp://10.0.0.1:8233"),
            ("MAINSTAY_HTTP_PORT", " "),
        ] {
            assert!(!is_meant(name, value), "{name}");
        }
        assert!(is_meant("MAINSTAY_PORT", "7233") && is_meant("MAINSTAY_HTTP_PORT", "x"));
    }

    #[test]
    fn lists_have_commas() {
        assert_eq!(parts("a:1, b:1,,"), ["a:1", "b:1"]);
        assert_eq!(
            parts(r#"k={"a":1,"b":[2,3]},l="x,y""#),
            [r#"k={"a":1,"b":[2,3]}"#, r#"l="x,y""#]
        );
    }
}
