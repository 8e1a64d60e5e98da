//! Looks for what RocksDB is compiled with.

use std::env;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let tools = [
        ("a C++ compiler", has_compiler()),
        ("libclang", clang_sys::load().is_ok()),
    ];
    let missing: Vec<&str> = tools
        .iter()
        .filter(|(_, is_there)| !is_there)
        .map(|(tool, _)| *tool)
        .collect();
    if !missing.is_empty() {
        println!(
            "cargo::error=Mainstay cannot be compiled without {}. Install what is missing and begin again: on Debian and Ubuntu \
             `sudo apt-get install g++ libclang-dev`, on Fedora `sudo dnf install gcc-c++ clang-devel`, on macOS `xcode-select --install`",
            missing.join(" and ")
        );
    }
    if env::var("CARGO_CFG_TARGET_OS").is_ok_and(|system| system == "macos") && !has_full_sync() {
        println!(
            "cargo::error=CXXFLAGS must have -DHAVE_FULLFSYNC on macOS, or RocksDB loses acknowledged writes in a power failure"
        );
    }
}

/// `.cargo/config.toml` sets the flag, but cargo reads that file only in a checkout.
fn has_full_sync() -> bool {
    let has_flag = |compiler: cc::Tool| {
        compiler
            .args()
            .iter()
            .any(|flag| flag == "-DHAVE_FULLFSYNC")
    };
    env::var_os("ROCKSDB_LIB_DIR").is_some() || compiler().is_some_and(has_flag)
}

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
