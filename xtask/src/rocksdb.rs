//! RocksDB's C++ as a library in the build cache, compiled from joined files.
//!
//! Each of its 343 files reads the same headers for seconds, which is nearly all of the usual build's time: joined fifty by fifty they
//! read them at most 7 times. `librocksdb-sys` takes the library through its variables. Where that cannot work, cargo builds RocksDB in its own way.
//!
//! The development profile has a library of its own that is cheaper to compile: see [`Profile`].

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError, mpsc};
use std::time::Duration;
use std::{env, fs, thread};

use crate::metadata::Metadata;
use crate::progress::{self, Progress};
use crate::scheduler::WARNING;
use crate::target::Target;
use crate::{Failure, cpp_runtime, processes, setup};

/// What `librocksdb-sys` reads: where the library is, and that it is to be linked into the binary.
const VARIABLES: [&str; 2] = ["ROCKSDB_LIB_DIR", "ROCKSDB_STATIC"];
/// Commands of cargo's that build in the development profile unless a flag says otherwise, or build nothing.
const DEV_COMMANDS: [&str; 14] = [
    "b", "build", "c", "check", "clean", "clippy", "doc", "fmt", "metadata", "r", "run", "t",
    "test", "tree",
];
/// The same for all profiles, since two files that use the same private name must not be joined.
const FILES_IN_ONE: usize = 50;
/// What a compiler takes for one joined file.
const BYTES_FOR_ONE: u64 = 2_500_000_000;
const LOOK_AGAIN: Duration = Duration::from_millis(500);

const WITH_ZSTD: &str = "-DZSTD=1";
/// The flags of the crate's own build, and the processor's instructions for checksums, which that leaves out.
fn flags(target: Target) -> Vec<&'static str> {
    const POSIX: &str = "-DROCKSDB_PLATFORM_POSIX -DROCKSDB_LIB_IO_POSIX";
    // On ARM, RocksDB uses them only if the processor has them.
    let processor = match (target.is_arm, target.is_macos) {
        (false, _) => "-msse4.2 -mpclmul",
        (true, false) => "-march=armv8-a+crc+crypto",
        (true, true) => "",
    };
    // A plain fsync on macOS leaves the data in the drive's cache. `.cargo/config.toml` has the flag for cargo's own build.
    let system = if target.is_macos {
        ["-DOS_MACOSX", POSIX, "-DHAVE_FULLFSYNC"]
    } else {
        [
            "-DOS_LINUX",
            POSIX,
            "-DROCKSDB_SCHED_GETCPU_PRESENT -DROCKSDB_AUXV_GETAUXVAL_PRESENT -DROCKSDB_FALLOCATE_PRESENT -DROCKSDB_RANGESYNC_PRESENT",
        ]
    };
    let language = "-std=c++20 -include cstdint -fPIC -ffunction-sections -fdata-sections -w";
    let features = [
        "-DNDEBUG=1 -DLZ4=1",
        WITH_ZSTD,
        "-DHAVE_ALIGNED_NEW -DHAVE_UINT128_EXTENSION",
    ];
    let folders = "-I. -Irocksdb -Irocksdb/include -Irocksdb/third-party/gtest-1.8.1/fused-src";
    [&[language, processor][..], &features, &system, &[folders]]
        .concat()
        .into_iter()
        .flat_map(str::split_whitespace)
        .collect()
}

/// Prefixes of the files that the server never reaches: transactions, the backup engine, BlobDB, tools. The C API
/// refers to them, but only from functions that the linker discards. If the linker misses a `rocksdb::` symbol, take
/// its file off this list.
const UNUSED: [&str; 30] = [
    "db/db_impl/db_impl_follower.cc",
    "db/experimental.cc",
    "db/repair.cc",
    "env/fs_on_demand.cc",
    "table/adaptive/",
    "table/external_table.cc",
    "table/sst_file_dumper.cc",
    "table/sst_file_reader.cc",
    "test_util/transaction_test_util.cc",
    "tools/",
    "util/auto_tune_compressor.cc",
    "util/simple_mixed_compressor.cc",
    "utilities/agg_merge/",
    "utilities/backup/",
    "utilities/blob_db/",
    "utilities/cache_dump_load",
    "utilities/cassandra/",
    "utilities/debug.cc",
    "utilities/env_mirror.cc",
    "utilities/fault_injection_",
    "utilities/option_change_migration/",
    "utilities/persistent_cache/",
    "utilities/secondary_index/",
    "utilities/simulator_cache/",
    "utilities/sorted_run_builder/",
    "utilities/transactions/lock/",
    "utilities/transactions/optimistic_",
    "utilities/transactions/pessimistic_",
    "utilities/transactions/transaction_",
    "utilities/transactions/write_",
];

/// How it is compiled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Profile {
    /// `-Og`, which compiles nearly as fast as `-O0`.
    Dev,
    /// `-O2`.
    Release,
    /// `-O0` and with [`UNUSED`], only to see that it compiles.
    Check,
}

impl Profile {
    /// Whatever is not known to use the development profile, such as `cargo install`, gets the library of releases.
    fn of(cargo: &Command) -> Self {
        let arguments = cargo.get_args().map(|argument| argument.to_string_lossy());
        let arguments: Vec<_> = arguments.take_while(|argument| argument != "--").collect();
        let defaults_to_dev = arguments
            .first()
            .is_some_and(|name| DEV_COMMANDS.contains(&name.as_ref()));
        let names_another = arguments.iter().any(|flag| {
            flag == "--release"
                || flag == "-r"
                || flag.starts_with("--profile") && flag != crate::cargo::OPTIMISED
        });
        if defaults_to_dev && !names_another {
            Self::Dev
        } else {
            Self::Release
        }
    }

    fn optimisation(self) -> &'static [&'static str] {
        match self {
            // RocksDB's xxHash forces inlining that GCC refuses at this level.
            Self::Dev => &["-Og", "-DXXH_NO_INLINE_HINTS=1"],
            // GCC would guess the target of a virtual call and inline it, which makes live code refer to the [`UNUSED`] files.
            Self::Release => &["-O2", "-fno-devirtualize-speculatively"],
            Self::Check => &["-O0"],
        }
    }

    /// Only GNU's linker is known to ignore what discarded functions refer to.
    fn omitted(self, target: Target) -> &'static [&'static str] {
        if self != Self::Check && !target.is_macos {
            &UNUSED
        } else {
            &[]
        }
    }

    /// The name under which the duration of its build is remembered.
    fn step(self) -> &'static str {
        match self {
            Self::Dev => "rocksdb",
            Self::Release => "rocksdb-release",
            Self::Check => "rocksdb-check",
        }
    }
}

/// Tells cargo to link the library, and builds it first if it is missing.
pub fn link_into(cargo: &mut Command) -> Result<(), Failure> {
    let is_chosen = |name: &str| env::var_os(name).is_some();
    if is_chosen(VARIABLES[0]) || is_chosen("ROCKSDB_COMPILE") {
        return Ok(());
    }
    let arguments: Vec<_> = cargo
        .get_args()
        .map(|argument| argument.to_string_lossy())
        .collect();
    let workspace = cargo.get_current_dir().unwrap_or(Path::new("."));
    match Target::of(&arguments).and_then(|target| library(workspace, Profile::of(cargo), target)) {
        Ok(directory) => {
            cargo.env(VARIABLES[0], directory).env(VARIABLES[1], "1");
            Ok(())
        }
        Err(reason) => fall_back(&reason, setup::is_ci()),
    }
}

/// Nobody reads the warnings of continuous integration.
fn fall_back(reason: &str, is_ci: bool) -> Result<(), Failure> {
    const SLOW: &str = "RocksDB file by file, which can take an hour";
    if is_ci {
        return Err(format!(
            "{reason}; set ROCKSDB_COMPILE=1 to let cargo build {SLOW}"
        ));
    }
    eprintln!("{WARNING}cargo builds {SLOW}: {reason}");
    Ok(())
}

/// The directory with `librocksdb.a` for what a workspace has in its lock file.
fn library(workspace: &Path, profile: Profile, target: Target) -> Result<PathBuf, Failure> {
    let cache = setup::cache()
        .ok_or("there is no cache directory: neither XDG_CACHE_HOME nor HOME is set")?;
    let sources = Sources::find(workspace, profile, target)?;
    let compiler = target.tool("g++", &env::var("CXX").unwrap_or_else(|_| "c++".into()))?;
    let directory = cache.join("rocksdb").join(sources.key(&compiler)?);
    if !directory.join("librocksdb.a").exists() {
        fs::create_dir_all(&directory)
            .map_err(|error| format!("{}: {error}", directory.display()))?;
        let lock = fs::File::create(directory.join("lock"))
            .map_err(|error| format!("{}: {error}", directory.display()))?;
        // Another checkout may be building it.
        lock.lock()
            .map_err(|error| format!("{}: {error}", directory.display()))?;
        if !directory.join("librocksdb.a").exists() {
            build(&sources, &compiler, &directory)?;
        }
    }

    if !target.is_macos {
        cpp_runtime::choose(&compiler, &directory)?;
    }
    Ok(directory)
}

/// Compiles the joined files for a system that cannot be linked here. `compiler`: a command with its first arguments.
pub fn check(target: Target, compiler: &[String], directory: &Path) -> Result<(), Failure> {
    let sources = Sources::find(Path::new("."), Profile::Check, target)?;
    compile_all(
        &sources,
        compiler,
        sources.write_joined(directory)?,
        "compiling RocksDB for another system",
    )
    .map(drop)
}

/// Where cargo keeps the sources that the lock file names, and how they are compiled.
struct Sources {
    rocksdb: PathBuf,
    lz4: PathBuf,
    /// The first two releases have none.
    zstd: Option<PathBuf>,
    profile: Profile,
    target: Target,
}

impl Sources {
    fn find(workspace: &Path, profile: Profile, target: Target) -> Result<Self, Failure> {
        Self::of_metadata(&Metadata::of(workspace)?, profile, target)
    }

    fn of_metadata(metadata: &Metadata, profile: Profile, target: Target) -> Result<Self, Failure> {
        let of = |package: &str| {
            metadata
                .directory_of(package)
                .ok_or(format!("cargo does not know {package}"))
        };
        Ok(Self {
            rocksdb: of("librocksdb-sys")?,
            lz4: of("lz4-sys")?,
            zstd: of("zstd-sys").ok(),
            profile,
            target,
        })
    }

    fn flags(&self) -> Vec<&'static str> {
        flags(self.target)
            .into_iter()
            .filter(|flag| self.zstd.is_some() || *flag != WITH_ZSTD)
            .collect()
    }

    /// Another version, compiler or flag is another library.
    fn key(&self, compiler: &str) -> Result<String, Failure> {
        let version = Command::new(compiler).arg("--version").output();
        let version = version
            .map_err(|error| format!("there is no C++ compiler `{compiler}`: {error}"))?
            .stdout;
        let mut hasher = DefaultHasher::new();
        (
            &version,
            self.flags(),
            FILES_IN_ONE,
            self.profile.optimisation().join(" "),
            self.profile.omitted(self.target),
        )
            .hash(&mut hasher);
        let name = self
            .rocksdb
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        Ok(format!("{name}-{:016x}", hasher.finish()))
    }

    /// Texts that include the files that the crate compiles. The version's file is compiled apart, from the crate's own copy.
    fn joined(&self) -> Result<Vec<String>, Failure> {
        let list = self.rocksdb.join("rocksdb_lib_sources.txt");
        let list =
            fs::read_to_string(&list).map_err(|error| format!("{}: {error}", list.display()))?;
        let mut files: Vec<&str> = list
            .split_whitespace()
            .filter(|file| file.ends_with(".cc") && *file != "util/build_version.cc")
            .collect();
        files.retain(|file| {
            !self
                .profile
                .omitted(self.target)
                .iter()
                .any(|prefix| file.starts_with(prefix))
        });
        let include = |file: &&str| format!("#include \"rocksdb/{file}\"\n");
        let mut texts: Vec<String> = files
            .chunks(FILES_IN_ONE)
            .map(|part| part.iter().map(include).collect())
            .collect();
        texts.push("#include \"build_version.cc\"\n".into());
        Ok(texts)
    }

    fn write_joined(&self, directory: &Path) -> Result<VecDeque<PathBuf>, Failure> {
        let write = |(number, text): (usize, String)| {
            let file = directory.join(format!("joined-{number:02}.cc"));
            fs::write(&file, text)
                .map_err(|error| format!("{}: {error}", file.display()))
                .map(|()| file)
        };
        self.joined()?.into_iter().enumerate().map(write).collect()
    }
}

/// Compiles the joined files side by side, and puts the library where it belongs once it is whole.
fn build(sources: &Sources, compiler: &str, directory: &Path) -> Result<(), Failure> {
    let failed = |error: std::io::Error| format!("{}: {error}", directory.display());
    let files = sources.write_joined(directory)?;
    let objects: Vec<PathBuf> = files.iter().map(|file| file.with_extension("o")).collect();
    let took = compile_all(
        sources,
        &[compiler.into()],
        files,
        "compiling RocksDB, once for this machine",
    )?;
    progress::remember(sources.profile.step(), took);
    let unfinished = directory.join("unfinished.a");
    let _ = fs::remove_file(&unfinished);
    let packed = Command::new(sources.target.tool("ar", "ar")?)
        .arg("rcs")
        .arg(&unfinished)
        .args(&objects)
        .status();
    if !packed.is_ok_and(|status| status.success()) {
        return Err("`ar` did not make a library of the objects".into());
    }
    objects
        .iter()
        .for_each(|object| drop(fs::remove_file(object)));
    fs::rename(&unfinished, directory.join("librocksdb.a")).map_err(failed)
}

/// Returns how long it took.
fn compile_all(
    sources: &Sources,
    compiler: &[String],
    files: VecDeque<PathBuf>,
    what: &'static str,
) -> Result<Duration, Failure> {
    let all = u32::try_from(files.len()).unwrap_or(u32::MAX);
    let mut progress = Progress::begin(what, progress::remembered(sources.profile.step()));
    let files = Mutex::new(files);
    let left = || files.lock().unwrap_or_else(PoisonError::into_inner);
    let (tell, told) = mpsc::channel();
    thread::scope(|scope| {
        for _ in 0..side_by_side() {
            let tell = tell.clone();
            scope.spawn(move || {
                loop {
                    let next = left().pop_front();
                    let Some(file) = next else { break };
                    let _ = tell.send(compile(sources, compiler, &file));
                }
            });
        }
        let mut done = 0;
        while done < all {
            match told.recv_timeout(LOOK_AGAIN) {
                Ok(Ok(())) => {
                    done += 1;
                    progress.expect_by_parts(done, all);
                }
                Ok(Err(sentence)) => {
                    left().clear();
                    return Err(sentence);
                }
                Err(_) => progress.tell(&format!("{done} of {all} parts")),
            }
        }
        Ok(progress.end())
    })
}

fn compile(sources: &Sources, compiler: &[String], file: &Path) -> Result<(), Failure> {
    let (compiler, first) = compiler.split_first().ok_or("there is no C++ compiler")?;
    let mut command = Command::new(compiler);
    command
        .args(first)
        .args(sources.profile.optimisation())
        .args(sources.flags())
        .arg(format!("-I{}", sources.lz4.join("liblz4/lib").display()))
        .args(
            sources
                .zstd
                .iter()
                .map(|zstd| format!("-I{}", zstd.join("zstd/lib").display())),
        );
    command
        .arg("-c")
        .arg(file)
        .arg("-o")
        .arg(file.with_extension("o"))
        .current_dir(&sources.rocksdb);
    let output = command
        .output()
        .map_err(|error| format!("{compiler} did not start: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    let text = String::from_utf8_lossy(&output.stderr);
    let first = text
        .lines()
        .find(|line| line.contains("error"))
        .unwrap_or("it says no more")
        .to_owned();
    Err(format!(
        "{compiler} could not compile {}: {first}",
        file.display()
    ))
}

/// As many compilers as there are cores, and as have room.
fn side_by_side() -> usize {
    let cores = thread::available_parallelism().map_or(1, usize::from);
    let room = processes::available_bytes().map_or(cores as u64, |bytes| bytes / BYTES_FOR_ONE);
    cores.min(usize::try_from(room).unwrap_or(cores)).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_without_zstd_gets_a_library_without_it() {
        let packages = ["librocksdb-sys", "lz4-sys", "zstd-sys"];
        let [old, new] = [&packages[..2], &packages[..]].map(|packages| {
            let metadata = Metadata::with_packages(packages);
            Sources::of_metadata(&metadata, Profile::Dev, Target::X86_LINUX).expect("found")
        });
        assert!(!old.flags().contains(&WITH_ZSTD) && new.flags().contains(&WITH_ZSTD));
        assert_ne!(old.key("c++"), new.key("c++"));
    }

    #[test]
    fn syncs_on_macos_are_full_syncs_in_both_builds() {
        assert!(flags(Target::ARM_MACOS).contains(&"-DHAVE_FULLFSYNC"));
        let config = include_str!("../../.cargo/config.toml");
        assert!(config.contains(r#"CXXFLAGS_aarch64_apple_darwin = "-DHAVE_FULLFSYNC""#));
    }

    #[test]
    fn the_slow_build_is_an_error_in_continuous_integration() {
        assert_eq!(fall_back("no compiler", false), Ok(()));
        assert!(
            fall_back("no compiler", true)
                .is_err_and(|text| text.starts_with("no compiler; set ROCKSDB_COMPILE"))
        );
    }

    #[test]
    fn only_development_builds_get_the_cheaper_library() {
        let profile = |line: &str| Profile::of(Command::new("cargo").args(line.split(' ')));
        for line in [
            "build --package mainstay",
            "test --workspace",
            "run --bin x -- --release",
        ] {
            assert_eq!(profile(line), Profile::Dev, "{line}");
        }
        for line in [
            "build --release",
            "run -r",
            "build --profile=release",
            "install --path x",
            "bench",
            "fuzz run x",
        ] {
            assert_eq!(profile(line), Profile::Release, "{line}");
        }
    }

    #[test]
    fn what_does_not_compile_is_named() {
        let sources = Sources {
            rocksdb: env::temp_dir(),
            lz4: env::temp_dir(),
            zstd: None,
            profile: Profile::Dev,
            target: Target::host().expect("known"),
        };
        let file = env::temp_dir().join(format!("mainstay-joined-{}.cc", std::process::id()));
        fs::write(&file, "int broken(").expect("a file");
        let sentence = compile(&sources, &["c++".into()], &file).expect_err("broken");
        fs::remove_file(&file).expect("the file");
        assert!(
            sentence.contains("could not compile") && sentence.contains("error"),
            "{sentence}"
        );
        let sentence = compile(&sources, &["no-such-compiler".into()], &file).expect_err("none");
        assert!(sentence.contains("did not start"), "{sentence}");
    }
}
