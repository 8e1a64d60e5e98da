//! The linters. Rust is looked at as a whole; of other languages, only files that came after the first release.
//!
//! Nothing here calls git, so a shallow clone and a source tarball are linted like any checkout.

use std::path::Path;
use std::process::Command;
use std::{fs, io};

use crate::report::{Missing, Outcome, Report};
use crate::{Failure, cargo, run, setup};

/// The files of the first release, one path a line.
const EXEMPT: &str = include_str!("../lint-exempt.txt");
/// The folders whose Python is source, and not a test or an example.
const TYPE_CHECKED: [&str; 2] = ["benches/", "packages/"];

/// A linter's name, the endings of its files, and what has it look at some.
type Linter = (
    &'static str,
    &'static [&'static str],
    fn(&[String]) -> Outcome,
);

const LINTERS: [Linter; 5] = [
    ("ruff (Python)", &[".py"], |files| {
        Ok(run(Command::new("tests/venv")
            .args(["ruff", "check", "--config", "tests/ruff.toml"])
            .args(files)))
    }),
    ("mypy (Python)", &[".py"], mypy),
    ("gofmt (Go)", &[".go"], gofmt),
    (
        "biome (TypeScript, JavaScript)",
        &[".ts", ".js", ".mjs"],
        biome,
    ),
    ("shellcheck (shell)", &[".sh"], |files| {
        setup::prepare_shellcheck().map_err(Missing)?;
        Ok(run(Command::new("shellcheck").args(files)))
    }),
];

/// Runs the linters, which change no file.
pub fn check(report: &mut Report) {
    report.run("rustfmt", |_| {
        Ok(run(&mut cargo::without_rocksdb(&[
            "fmt", "--all", "--check",
        ])))
    });
    report.run("clippy", |_| Ok(clippy()));
    for (name, endings, look) in LINTERS {
        report.run(name, |_| match new_files(endings) {
            Ok(files) if files.is_empty() => Ok(Ok(())),
            Ok(files) => look(&files),
            Err(failure) => Ok(Err(failure)),
        });
    }
}

/// What it has seen once it does not look at again. "All targets" leaves out a test that runs only when it is named.
pub fn clippy() -> Result<(), Failure> {
    let lint = |targets| cargo::cargo(&["clippy", "--workspace", targets, "--", "-D", "warnings"]);
    lint("--all-targets").and_then(|()| lint("--test=series"))
}

/// Files with one of these endings that the first release did not have.
fn new_files(endings: &[&str]) -> Result<Vec<String>, Failure> {
    let mut files = source_files(Path::new("."), &[])
        .map_err(|error| format!("cannot list the sources: {error}"))?;
    files.retain(|file| {
        endings.iter().any(|ending| file.ends_with(ending)) && !exempt().any(|old| old == file)
    });
    files.sort();
    Ok(files)
}

fn exempt() -> impl Iterator<Item = &'static str> {
    EXEMPT.lines().filter(|line| !line.starts_with('#'))
}

/// The files below a folder, relative to it, without hidden folders and those that a `.gitignore` names. Of that
/// format only `name`, `name/` and `/name` are understood, which is how ours name folders.
fn source_files(folder: &Path, ignored_above: &[&str]) -> io::Result<Vec<String>> {
    let gitignore = fs::read_to_string(folder.join(".gitignore")).unwrap_or_default();
    let patterns = gitignore.lines().map(|line| line.trim_end_matches('/'));
    let (ignored_here, mut ignored): (Vec<&str>, Vec<&str>) =
        patterns.partition(|name| name.starts_with('/'));
    ignored.extend(ignored_above);
    let mut files = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if ignored.contains(&name.as_str()) || ignored_here.contains(&format!("/{name}").as_str()) {
            continue;
        }
        if !entry.file_type()?.is_dir() {
            files.push(name);
        } else if !name.starts_with('.') {
            files.extend(
                source_files(&entry.path(), &ignored)?
                    .iter()
                    .map(|file| format!("{name}/{file}")),
            );
        }
    }
    Ok(files)
}

fn mypy(files: &[String]) -> Outcome {
    let sources = files
        .iter()
        .filter(|file| TYPE_CHECKED.iter().any(|folder| file.starts_with(folder)));
    let mut command = Command::new("tests/venv");
    command
        .args(["mypy", "--config-file", "xtask/mypy.ini", "--cache-dir"])
        .arg(cargo::build_directory().join("mypy"));
    Ok(run(command.args(sources)))
}

fn gofmt(files: &[String]) -> Outcome {
    let output = Command::new("gofmt").arg("-l").args(files).output();
    let output =
        output.map_err(|_| Missing("there is no `gofmt` here; install Go 1.27 or newer".into()))?;
    let unlike = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    if !unlike.is_empty() {
        return Ok(Err(format!("not as gofmt writes them: {unlike}")));
    }
    let vet = |module: &String| {
        run(Command::new("go")
            .args(["vet", "./..."])
            .current_dir(module.trim_end_matches("go.mod")))
    };
    Ok(new_files(&["/go.mod"]).and_then(|modules| modules.iter().try_for_each(vet)))
}

/// Its version is the lock file's.
fn biome(files: &[String]) -> Outcome {
    let program = "tests/typescript/node_modules/.bin/biome";
    if !Path::new(program).exists() {
        let install = run(Command::new("npm")
            .args(["ci", "--no-audit", "--no-fund"])
            .current_dir("tests/typescript"));
        install.map_err(|failure| Missing(format!("biome could not be installed: {failure}")))?;
    }
    Ok(run(Command::new(program)
        .args(["lint", "--error-on-warnings"])
        .args(files)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sources_are_found_without_git() {
        let top = std::env::temp_dir().join(format!("xtask-lint-{}", std::process::id()));
        let sources = [
            "packages/build/a.py",
            "packages/target/b.py",
            "tests/web/c.js",
        ];
        let others = [
            "target/d.py",
            "tests/web/build/e.js",
            "tests/web/app/build/f.js",
            ".venv/g.py",
        ];
        let rules = [
            (".gitignore", "/target\n"),
            ("tests/web/.gitignore", "build/\n"),
        ];
        for (path, text) in sources
            .iter()
            .chain(&others)
            .map(|path| (*path, ""))
            .chain(rules)
        {
            fs::create_dir_all(top.join(path).parent().expect("a folder")).expect("created");
            fs::write(top.join(path), text).expect("written");
        }
        let mut found = source_files(&top, &[]).expect("listed");
        fs::remove_dir_all(top).expect("removed");
        found.retain(|file| !file.ends_with(".gitignore"));
        found.sort();
        assert_eq!(found, sources);
    }

    #[test]
    fn every_exempt_file_exists() {
        let gone: Vec<&str> = exempt()
            .filter(|file| !Path::new("..").join(file).is_file())
            .collect();
        assert!(
            gone.is_empty(),
            "correct these lines of xtask/lint-exempt.txt: {gone:?}"
        );
    }
}
