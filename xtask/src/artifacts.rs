//! What cargo has built, from its JSON messages.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use crate::{Failure, cargo};

/// The message of one compiled target.
pub struct Artifact(String);

/// Runs cargo, and lists its artifacts, also those that were up to date.
pub fn build(arguments: &[&str]) -> Result<Vec<Artifact>, Failure> {
    let mut command = cargo::command(arguments)?;
    let output = command
        .arg("--message-format=json-render-diagnostics")
        .stderr(Stdio::inherit())
        .output();
    let output = output.map_err(|error| format!("cargo did not start: {error}"))?;
    if !output.status.success() {
        return Err(format!(
            "cargo {} failed ({})",
            arguments.join(" "),
            output.status
        ));
    }
    Ok(parse(&String::from_utf8_lossy(&output.stdout)))
}

fn parse(messages: &str) -> Vec<Artifact> {
    let all = messages.lines().map(|line| Artifact(line.to_owned()));
    all.filter(|message| message.text("reason") == "compiler-artifact")
        .collect()
}

impl Artifact {
    /// The first string of the first field with this name; empty if there is none.
    fn text(&self, field: &str) -> &str {
        let value = self
            .0
            .split_once(&format!("\"{field}\":"))
            .map_or("", |(_, value)| value);
        value
            .trim_start_matches('[')
            .strip_prefix('"')
            .and_then(|text| text.split('"').next())
            .unwrap_or_default()
    }

    /// The target's name.
    pub fn name(&self) -> &str {
        self.text("name")
    }

    /// `lib`, `bin`, `test` and so on.
    pub fn kind(&self) -> &str {
        self.text("kind")
    }

    /// The library or the program.
    pub fn file(&self) -> &Path {
        Path::new(self.text("filenames"))
    }

    /// The folder of its package.
    pub fn package(&self) -> PathBuf {
        Path::new(self.text("manifest_path"))
            .parent()
            .map(Path::to_path_buf)
            .unwrap_or_default()
    }

    /// Whether it is a program of unit or integration tests.
    pub fn is_test(&self) -> bool {
        let profile = self
            .0
            .split_once("\"profile\":")
            .and_then(|(_, rest)| rest.split('}').next());
        profile.is_some_and(|profile| profile.contains("\"test\":true"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_test_program_is_told_from_its_library() {
        let message = |is_test: bool| {
            let target = r#""manifest_path":"/a/b/Cargo.toml","target":{"kind":["lib"],"name":"b","test":true}"#;
            format!(
                r#"{{"reason":"compiler-artifact",{target},"profile":{{"test":{is_test}}},"filenames":["/t/b-1"]}}"#
            )
        };
        let all = parse(
            &[
                message(false),
                r#"{"reason":"build-finished"}"#.into(),
                message(true),
            ]
            .join("\n"),
        );
        assert_eq!(
            all.iter().map(Artifact::is_test).collect::<Vec<_>>(),
            [false, true]
        );
        assert_eq!(
            (all[1].name(), all[1].kind(), all[1].file()),
            ("b", "lib", Path::new("/t/b-1"))
        );
        assert_eq!(all[1].package(), Path::new("/a/b"));
    }
}
