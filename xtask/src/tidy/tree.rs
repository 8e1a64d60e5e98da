//! The files of the repository: all paths, and the text of those that a rule reads.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use crate::Failure;

/// Folders that hold nothing of ours.
const SKIPPED: [&str; 5] = [
    "target",
    "node_modules",
    "__pycache__",
    ".git",
    ".ruff_cache",
];
const READ: [&str; 3] = ["rs", "md", "toml"];

/// Paths from the top of the repository, with `/`; the text is empty for files that no rule reads.
pub struct Tree(BTreeMap<String, String>);

impl Tree {
    pub fn read(top: &Path) -> Result<Self, Failure> {
        let mut files = BTreeMap::new();
        walk(top, "", &mut files)?;
        Ok(Self(files))
    }

    pub fn files(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0
            .iter()
            .map(|(path, text)| (path.as_str(), text.as_str()))
    }

    /// The files with this ending below a folder, whose name ends in `/`.
    pub fn below<'a, 'b>(
        &'a self,
        folder: &'b str,
        ending: &'b str,
    ) -> impl Iterator<Item = (&'a str, &'a str)> {
        let from = self
            .0
            .range(folder.to_owned()..)
            .take_while(move |(path, _)| path.starts_with(folder));
        from.filter(move |(path, _)| path.ends_with(ending))
            .map(|(path, text)| (path.as_str(), text.as_str()))
    }

    pub fn text(&self, path: &str) -> Option<&str> {
        self.0.get(path).map(String::as_str)
    }

    /// Whether a file or a folder is there.
    pub fn has(&self, path: &str) -> bool {
        let path = path.trim_end_matches('/');
        self.0.contains_key(path) || self.below(&format!("{path}/"), "").next().is_some()
    }
}

#[cfg(test)]
impl<const N: usize> From<[(&str, &str); N]> for Tree {
    fn from(files: [(&str, &str); N]) -> Self {
        Self(
            files
                .into_iter()
                .map(|(path, text)| (path.to_owned(), text.to_owned()))
                .collect(),
        )
    }
}

fn walk(folder: &Path, prefix: &str, files: &mut BTreeMap<String, String>) -> Result<(), Failure> {
    let failed = |error| format!("{}: {error}", folder.display());
    for entry in fs::read_dir(folder).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let path = format!("{prefix}{name}");
        if entry.file_type().map_err(failed)?.is_dir() {
            if !SKIPPED.contains(&name.as_str()) {
                walk(&entry.path(), &format!("{path}/"), files)?;
            }
        } else {
            let is_read = name
                .rsplit_once('.')
                .is_some_and(|(_, ending)| READ.contains(&ending));
            let text = if is_read {
                fs::read_to_string(entry.path()).map_err(failed)?
            } else {
                String::new()
            };
            files.insert(path, text);
        }
    }
    Ok(())
}
