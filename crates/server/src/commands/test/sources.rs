//! What a project's source says about the servers and the mocks of its tests.

use std::collections::{BTreeSet, VecDeque};
use std::fs;
use std::path::{Path, PathBuf};

const ENTRIES_MAX: usize = 100_000;
const FILE_BYTES_MAX: u64 = 1 << 20;
const BYTES_MAX: u64 = 128 << 20;
const VERSIONS_MAX: usize = 200;
const EXTENSIONS: [&str; 9] = ["py", "ts", "mts", "js", "mjs", "cjs", "go", "java", "kt"];
const DEPENDENCIES: [&str; 4] = ["node_modules", "site-packages", "vendor", "target"];
/// The options that choose a version of the server.
const DOWNLOADS: [&str; 3] = ["download_version", "cached-download", "CachedDownload"];
const IN_PROCESS: [&str; 4] = [
    "NewTestWorkflowEnvironment(",
    "TestWorkflowEnvironment.newInstance(",
    "TestWorkflowRule.",
    "TestWorkflowExtension.",
];

#[derive(Default)]
pub struct Sources {
    /// The versions of the server that tests may ask for.
    pub versions: BTreeSet<String>,
    /// The files whose tests run workflows without a server.
    pub in_process: BTreeSet<PathBuf>,
    test_files: Vec<PathBuf>,
}

impl Sources {
    /// Reads below the working directory, breadth first, so that the limits cut off the deepest files.
    pub fn scan() -> Self {
        let (mut found, mut directories) = (Self::default(), VecDeque::from([PathBuf::from(".")]));
        let (mut entries, mut bytes) = (0, 0);
        while let Some(directory) = directories.pop_front() {
            for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
                entries += 1;
                if entries > ENTRIES_MAX || bytes > BYTES_MAX {
                    return found;
                }
                let (Ok(about), Ok(name)) = (entry.metadata(), entry.file_name().into_string())
                else {
                    continue;
                };
                let is_source = name
                    .rsplit_once('.')
                    .is_some_and(|(_, extension)| EXTENSIONS.contains(&extension));
                if about.is_dir()
                    && !name.starts_with('.')
                    && !DEPENDENCIES.contains(&name.as_str())
                {
                    directories.push_back(entry.path());
                } else if about.is_file() && is_source && about.len() <= FILE_BYTES_MAX {
                    bytes += about.len();
                    found.add(
                        &entry.path(),
                        &String::from_utf8_lossy(&fs::read(entry.path()).unwrap_or_default()),
                    );
                }
            }
        }
        found
    }

    /// Whether the file of a test in Python or TypeScript puts a function of its own in the place of an activity.
    pub fn is_mocked(&self, test: &str, activity: &str) -> bool {
        self.test_files.iter().any(|file| {
            let text = || {
                fs::read_to_string(file)
                    .unwrap_or_default()
                    .replace('\'', "\"")
            };
            if let Some((path, _)) = test.split_once("::") {
                return file.ends_with(path)
                    && text().contains(&format!("activity.defn(name=\"{activity}\""));
            }
            let text = text();
            let titles = ["it(\"", "test(\""]
                .iter()
                .flat_map(|call| text.split(call).skip(1));
            titles
                .filter_map(|rest| rest.split_once('"'))
                .any(|(title, _)| !title.is_empty() && test.ends_with(title))
                && [
                    format!(" {activity}: async"),
                    format!(" {activity}: ("),
                    format!("async {activity}("),
                ]
                .iter()
                .any(|it| text.contains(it))
        })
    }

    fn add(&mut self, file: &Path, text: &str) {
        if ["test", "spec"]
            .iter()
            .any(|word| file.to_string_lossy().contains(word))
        {
            self.test_files.push(file.into());
        }
        if DOWNLOADS.iter().any(|option| text.contains(option)) {
            let versions = text
                .split(['"', '\'', '`'])
                .filter(|literal| is_version(literal))
                .map(str::to_owned);
            self.versions
                .extend(versions.take(VERSIONS_MAX - self.versions.len()));
        }
        if IN_PROCESS.iter().any(|call| text.contains(call)) && !text.contains("seExternalService(")
        {
            self.in_process
                .insert(file.strip_prefix(".").unwrap_or(file).into());
        }
    }
}

fn is_version(text: &str) -> bool {
    text.len() <= 100
        && text
            .trim_start_matches('v')
            .starts_with(|c: char| c.is_ascii_digit())
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || ".-_+".contains(c))
}
