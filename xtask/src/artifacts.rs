//! What cargo has built, from its JSON messages.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use serde::Deserialize;

use crate::{Failure, cargo};

/// One line of cargo's output.
#[derive(Deserialize)]
#[serde(tag = "reason", rename_all = "kebab-case")]
enum Message {
    CompilerArtifact(Artifact),
    #[serde(other)]
    Other,
}

/// One compiled target.
#[derive(Deserialize)]
pub struct Artifact {
    manifest_path: PathBuf,
    target: Target,
    profile: Profile,
    filenames: Vec<PathBuf>,
}

#[derive(Deserialize)]
struct Target {
    name: String,
    kind: Vec<String>,
}

#[derive(Deserialize)]
struct Profile {
    test: bool,
}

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

    parse(&String::from_utf8_lossy(&output.stdout))
}

fn parse(messages: &str) -> Result<Vec<Artifact>, Failure> {
    let mut artifacts = Vec::new();

    // Cargo passes on what a procedural macro prints, so only the lines that begin as an object are messages.
    for line in messages.lines().filter(|line| line.starts_with('{')) {
        let message = serde_json::from_str(line)
            .map_err(|error| format!("cargo's message cannot be read: {error}: {line}"))?;
        if let Message::CompilerArtifact(artifact) = message {
            artifacts.push(artifact);
        }
    }

    Ok(artifacts)
}

impl Artifact {
    /// The target's name.
    pub fn name(&self) -> &str {
        &self.target.name
    }

    /// `lib`, `bin`, `test` and so on.
    pub fn kind(&self) -> &str {
        self.target.kind.first().map_or("", String::as_str)
    }

    /// The library or the program.
    pub fn file(&self) -> &Path {
        self.filenames
            .first()
            .map_or(Path::new(""), PathBuf::as_path)
    }

    /// The folder of its package.
    pub fn package(&self) -> PathBuf {
        self.manifest_path
            .parent()
            .map(Path::to_path_buf)
            .unwrap_or_default()
    }

    /// Whether it is a program of unit or integration tests.
    pub fn is_test(&self) -> bool {
        self.profile.test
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
        )
        .expect("parsed");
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
