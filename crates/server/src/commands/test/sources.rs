//! Searches a project's source files, by text, for the servers and the mocks that its tests use.

use std::collections::{BTreeSet, VecDeque};
use std::fs;
use std::path::{Path, PathBuf};

// Limits of the scan, which may begin in a huge directory.
const ENTRIES_MAX: usize = 100_000;
const FILE_BYTES_MAX: u64 = 1 << 20;
const BYTES_MAX: u64 = 128 << 20;
const VERSIONS_MAX: usize = 200;

const EXTENSIONS: [&str; 12] = [
    "py", "ts", "mts", "js", "mjs", "cjs", "go", "java", "kt", "rb", "cs", "rs",
];
const DEPENDENCY_DIRECTORIES: [&str; 4] = ["node_modules", "site-packages", "vendor", "target"];
/// The SDKs' options that choose a version of the server.
const DOWNLOAD_OPTIONS: [&str; 5] = [
    "download_version",
    "cached-download",
    "CachedDownload",
    "DownloadVersion",
    "EphemeralExeVersion",
];
/// The calls with which Go's and Java's tests run workflows without a server.
const IN_PROCESS_CALLS: [&str; 4] = [
    "NewTestWorkflowEnvironment(",
    "TestWorkflowEnvironment.newInstance(",
    "TestWorkflowRule.",
    "TestWorkflowExtension.",
];

/// What the scan has found.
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
        let mut sources = Self::default();
        let mut directories = VecDeque::from([PathBuf::from(".")]);
        let mut entries = 0;
        let mut bytes = 0;

        while let Some(directory) = directories.pop_front() {
            for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
                entries += 1;
                if entries > ENTRIES_MAX || bytes > BYTES_MAX {
                    return sources;
                }

                let (Ok(metadata), Ok(name)) = (entry.metadata(), entry.file_name().into_string())
                else {
                    continue;
                };

                let is_source = name
                    .rsplit_once('.')
                    .is_some_and(|(_, extension)| EXTENSIONS.contains(&extension));
                let is_skipped =
                    name.starts_with('.') || DEPENDENCY_DIRECTORIES.contains(&name.as_str());
                if metadata.is_dir() && !is_skipped {
                    directories.push_back(entry.path());
                } else if metadata.is_file() && is_source && metadata.len() <= FILE_BYTES_MAX {
                    bytes += metadata.len();
                    sources.add(
                        &entry.path(),
                        &String::from_utf8_lossy(&fs::read(entry.path()).unwrap_or_default()),
                    );
                }
            }
        }

        sources
    }

    /// Whether the file of a test in Python or TypeScript puts a function of its own in the place of an activity.
    pub fn is_mocked(&self, test: &str, activity: &str) -> bool {
        // pytest names a test `FILE::NAME`. TypeScript's runners give only its title.
        let mut files = self.test_files.iter();
        match test.split_once("::") {
            Some((path, _)) => {
                files.any(|file| file.ends_with(path) && python_mocks(file, activity))
            }
            None => files.any(|file| typescript_mocks(file, test, activity)),
        }
    }

    /// Notes of one source file whether it is a test, which server versions it asks an SDK to download, and whether it
    /// uses an in-process test environment, which no injected fault reaches.
    fn add(&mut self, file: &Path, text: &str) {
        let is_test = ["test", "spec"]
            .iter()
            .any(|word| file.to_string_lossy().contains(word));
        if is_test {
            self.test_files.push(file.into());
        }

        // The version may be in a constant, so every string literal that looks like one counts.
        if DOWNLOAD_OPTIONS.iter().any(|option| text.contains(option)) {
            let versions = text
                .split(['"', '\'', '`'])
                .filter(|literal| is_version(literal))
                .map(str::to_owned);
            self.versions
                .extend(versions.take(VERSIONS_MAX - self.versions.len()));
        }

        // Java's environment uses a server after `useExternalService(`, `setUseExternalService(` or `useDevServer(`.
        let uses_server = text.contains("seExternalService(") || text.contains("useDevServer(");
        if IN_PROCESS_CALLS.iter().any(|call| text.contains(call)) && !uses_server {
            self.in_process
                .insert(file.strip_prefix(".").unwrap_or(file).into());
        }
    }
}

/// Reads a file with all quotes made double ones. It is empty if it cannot be read.
fn read_with_double_quotes(file: &Path) -> String {
    fs::read_to_string(file)
        .unwrap_or_default()
        .replace('\'', "\"")
}

/// Whether a Python file defines a function under the name of an activity.
fn python_mocks(file: &Path, activity: &str) -> bool {
    read_with_double_quotes(file).contains(&format!("activity.defn(name=\"{activity}\""))
}

/// Whether a TypeScript file has the test, and a property or a method with the name of an activity.
fn typescript_mocks(file: &Path, test: &str, activity: &str) -> bool {
    let text = read_with_double_quotes(file);

    let has_test = ["it(\"", "test(\""]
        .iter()
        .flat_map(|call| text.split(call).skip(1))
        .filter_map(|rest| rest.split_once('"'))
        .any(|(title, _)| !title.is_empty() && test.ends_with(title));
    let definitions = [
        format!(" {activity}: async"),
        format!(" {activity}: ("),
        format!("async {activity}("),
    ];

    has_test
        && definitions
            .iter()
            .any(|definition| text.contains(definition))
}

/// Whether a string literal looks like a version, and is safe as part of a file name.
fn is_version(text: &str) -> bool {
    text.len() <= 100
        && text
            .trim_start_matches('v')
            .starts_with(|c: char| c.is_ascii_digit())
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || ".-_+".contains(c))
}
