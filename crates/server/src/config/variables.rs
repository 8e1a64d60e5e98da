//! Settings in the environment: `MAINSTAY_HTTP_PORT` is the flag `--http-port`. An empty variable counts as absent.

use std::ffi::OsString;

use crate::processes::Variables;

const PREFIX: &str = "MAINSTAY_";
/// Names the file with settings.
pub const CONFIG: &str = "MAINSTAY_CONFIG";
/// Logging reads this one itself.
pub const LOG_FILTER: &str = "MAINSTAY_LOG_FILTER";

/// Those of this process that may be meant for a server.
pub fn of_process() -> Variables {
    let ours = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string())));
    ours.filter(|(name, _)| name.starts_with(PREFIX)).collect()
}

/// The variable of a setting.
pub fn variable(name: &str) -> String {
    format!("{PREFIX}{}", name.replace('-', "_").to_ascii_uppercase())
}

/// The name that the setting of a variable would have.
pub fn setting(variable: &str) -> String {
    variable
        .trim_start_matches(PREFIX)
        .replace('_', "-")
        .to_ascii_lowercase()
}

/// Whether a variable was set to say something to a server.
pub fn is_meant(name: &str, value: &Result<String, OsString>) -> bool {
    let is_empty = value.as_ref().is_ok_and(|text| text.trim().is_empty());
    !is_empty && name != CONFIG && !is_of_a_service(name, value.as_deref().unwrap_or_default())
}

/// Whether Kubernetes made it: each container is told where the cluster's services are, and for one with the name
/// `mainstay` it is told `MAINSTAY_PORT=tcp://10.0.0.1:7233` and more.
fn is_of_a_service(name: &str, value: &str) -> bool {
    let is_address = ["tcp://", "udp://", "sctp://"]
        .iter()
        .any(|scheme| value.starts_with(scheme));
    let has_number = name
        .split_once("_PORT_")
        .is_some_and(|(_, rest)| rest.starts_with(|c: char| c.is_ascii_digit()));
    name.contains("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
        || has_number
        || is_address && name.ends_with("_PORT")
}

/// The parts of a list: commas part them, but not those inside of brackets or quotes, as in JSON.
pub fn parts(text: &str) -> Vec<String> {
    let (mut parts, mut depth, mut quoted) = (vec![String::new()], 0_i32, false);
    for c in text.chars() {
        match c {
            '"' => quoted = !quoted,
            '[' | '{' if !quoted => depth += 1,
            ']' | '}' if !quoted => depth -= 1,
            ',' if !quoted && depth <= 0 => {
                parts.push(String::new());
                continue;
            }
            _ => {}
        }
        parts.last_mut().into_iter().for_each(|part| part.push(c));
    }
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
