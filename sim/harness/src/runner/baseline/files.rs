//! The directory of the baseline: `recordings.txt` has a line for each case, `names.txt` the names of their amounts, and `scripts` the
//! cases that are written as calls.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use super::recording::{Recording, key_of};

const RECORDINGS: &str = "recordings.txt";
const NAMES: &str = "names.txt";
/// Every script begins with this one.
const PRELUDE: &str = "prelude";

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{}: {}; the baseline is in a checkout, or where --in says", .0.display(), .1)]
    File(PathBuf, std::io::Error),
    #[error("the recording of {0} is damaged; `baseline --record {0}` replaces it")]
    Damaged(String),
    #[error("no case begins with {0}; `baseline --list` names them")]
    NoCase(String),
    #[error("the script {0} has an invalid shape: {1}")]
    Shape(String, serde_json::Error),
}

pub struct Files {
    directory: PathBuf,
    lines: BTreeMap<String, String>,
    pub names: BTreeMap<u32, String>,
}

fn read(path: PathBuf) -> Result<String, Error> {
    fs::read_to_string(&path).map_err(|error| Error::File(path, error))
}

impl Files {
    pub fn read(directory: &Path) -> Result<Self, Error> {
        let [lines, names] = [RECORDINGS, NAMES].map(|name| read(directory.join(name)));
        Ok(Self {
            directory: directory.into(),
            lines: lines?
                .lines()
                .filter_map(|line| line.split_once(' '))
                .map(|(case, it)| (case.into(), it.into()))
                .collect(),
            names: names?
                .lines()
                .map(|name| (key_of(name), name.into()))
                .collect(),
        })
    }

    /// By name, each behind the prelude.
    pub fn scripts(&self) -> Result<BTreeMap<String, String>, Error> {
        let folder = self.directory.join("scripts");
        let paths = fs::read_dir(&folder)
            .map_err(|error| Error::File(folder, error))?
            .flatten()
            .map(|it| it.path());
        let named = paths.map(|path| {
            Ok((
                path.file_stem()
                    .unwrap_or_default()
                    .to_string_lossy()
                    .into(),
                read(path)?,
            ))
        });
        let mut scripts: BTreeMap<String, String> = named.collect::<Result<_, Error>>()?;
        let prelude = scripts.remove(PRELUDE).unwrap_or_default();
        Ok(scripts
            .into_iter()
            .map(|(name, script)| (name, format!("{prelude}{script}")))
            .collect())
    }

    pub fn recording(&self, case: &str) -> Result<Option<Recording>, Error> {
        self.lines
            .get(case)
            .map(|line| Recording::parse(line).ok_or_else(|| Error::Damaged(case.into())))
            .transpose()
    }

    /// Also forgets the cases that are not among `all`, and the names that no case has.
    pub fn store(&mut self, case: &str, recording: &Recording, all: &[&str]) -> Result<(), Error> {
        self.lines.insert(case.into(), recording.to_string());
        self.lines.retain(|case, _| all.contains(&case.as_str()));
        let recordings = Vec::from_iter(
            self.lines
                .values()
                .filter_map(|line| Recording::parse(line)),
        );
        let keys = BTreeSet::from_iter(recordings.iter().flat_map(Recording::keys));
        let names = BTreeSet::from_iter(keys.iter().filter_map(|key| self.names.get(key)));
        let texts: [String; 2] = [
            self.lines
                .iter()
                .map(|(case, line)| format!("{case} {line}\n"))
                .collect(),
            names.into_iter().map(|name| format!("{name}\n")).collect(),
        ];
        [RECORDINGS, NAMES]
            .into_iter()
            .zip(texts)
            .try_for_each(|(name, text)| {
                let path = self.directory.join(name);
                fs::write(&path, text).map_err(|error| Error::File(path, error))
            })
    }
}
