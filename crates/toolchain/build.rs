//! Checks that the tools and flags are there which RocksDB needs to be compiled.

use std::env;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");

    let tools = [
        ("a C++ compiler", has_compiler()),
        ("libclang", clang_sys::load().is_ok()),
    ];
    let missing: Vec<&str> = tools
        .iter()
        .filter(|(_, is_installed)| !is_installed)
        .map(|(tool, _)| *tool)
        .collect();
    if !missing.is_empty() {
        println!(
            "cargo::error=Mainstay cannot be compiled without {}. Install what is missing and begin again: on Debian and Ubuntu \
             `sudo apt-get install g++ libclang-dev`, on Fedora `sudo dnf install gcc-c++ clang-devel`, on macOS `xcode-select --install`",
            missing.join(" and ")
        );
    }

    let is_macos = env::var("CARGO_CFG_TARGET_OS").is_ok_and(|system| system == "macos");
    if is_macos && !has_full_sync() {
        println!(
            "cargo::error=CXXFLAGS must have -DHAVE_FULLFSYNC on macOS, or RocksDB loses acknowledged writes in a power failure"
        );
    }
}

/// Whether RocksDB will be compiled with `F_FULLFSYNC`, or is compiled already. `.cargo/config.toml` sets the flag,
/// but cargo reads that file only in a checkout.
fn has_full_sync() -> bool {
    let has_flag = |compiler: cc::Tool| {
        compiler
            .args()
            .iter()
            .any(|flag| flag == "-DHAVE_FULLFSYNC")
    };
    env::var_os("ROCKSDB_LIB_DIR").is_some() || compiler().is_some_and(has_flag)
}

/// Returns the C++ compiler that RocksDB's build script would choose. It may not be installed.
fn compiler() -> Option<cc::Tool> {
    cc::Build::new()
        .cpp(true)
        .cargo_metadata(false)
        .cargo_warnings(false)
        .try_get_compiler()
        .ok()
}

/// Whether there is a C++ compiler, or RocksDB is compiled already.
fn has_compiler() -> bool {
    env::var_os("ROCKSDB_LIB_DIR").is_some()
        || compiler()
            .is_some_and(|compiler| compiler.to_command().arg("--version").output().is_ok())
}
