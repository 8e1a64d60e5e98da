//! What a fresh machine needs: libclang before the first build, which RocksDB's bindings are generated with, and what some suites
//! and linters run.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::{Failure, run};

/// What serves every checkout: build output, RocksDB, how long steps took.
pub fn cache() -> Option<PathBuf> {
    let cache = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
    let cache =
        cache.or_else(|| std::env::var_os("HOME").map(|home| Path::new(&home).join(".cache")))?;
    Some(cache.join("mainstay"))
}

/// Where build output goes: outside the checkout, unless CARGO_TARGET_DIR says otherwise (then cargo reads it itself).
pub fn target_directory() -> Option<PathBuf> {
    if std::env::var_os("CARGO_TARGET_DIR").is_some() {
        None
    } else {
        cache().map(|cache| cache.join("target"))
    }
}

/// Whether this is continuous integration, where a skipped suite or a slow fallback is a failure.
pub fn is_ci() -> bool {
    std::env::var("CI").is_ok_and(|value| !value.is_empty() && value != "false")
}

/// Installs libclang where it is missing and this user may; otherwise says exactly what to install.
pub fn prepare() -> Result<(), Failure> {
    if has_libclang() {
        return Ok(());
    }
    let install = "apt-get install -y libclang-dev clang";
    if !is_root() || !Path::new("/usr/bin/apt-get").exists() {
        return Err(format!(
            "libclang is missing (RocksDB's bindings need it); install it, on Debian: sudo {install}"
        ));
    }
    eprintln!("xtask: installing libclang");
    install_packages(&["libclang-dev", "clang"])
}

/// Installs a browser where there is none and this user may; otherwise says what to install.
pub fn prepare_browser() -> Result<(), Failure> {
    if std::env::var_os("MAINSTAY_CHROMIUM").is_some() {
        return Ok(());
    }
    prepare_program(
        &["chromium", "chromium-browser", "google-chrome"],
        "chromium",
    )
    .map_err(|sentence| format!("{sentence}, or name another browser with MAINSTAY_CHROMIUM"))
}

pub fn prepare_shellcheck() -> Result<(), Failure> {
    prepare_program(&["shellcheck"], "shellcheck")
}

/// Installs the compiler and the emulator for ARM Linux.
pub fn prepare_cross_compiler() -> Result<(), Failure> {
    prepare_program(&["aarch64-linux-gnu-g++"], "g++-aarch64-linux-gnu")?;
    prepare_program(&["qemu-aarch64"], "qemu-user")
}

/// Installs what starts another Debian on this machine. Where that cannot be, the tests that need it say so.
pub fn prepare_other_systems() {
    for (program, package) in [
        ("mmdebstrap", "mmdebstrap"),
        ("systemd-nspawn", "systemd-container"),
    ] {
        if let Err(sentence) = prepare_program(&[program], package) {
            eprintln!("xtask: {sentence}");
        }
    }
}

/// Installs what makes network namespaces. Where that cannot be, the tests that need it say so.
pub fn prepare_network_namespaces() {
    if let Err(sentence) = prepare_program(&["ip"], "iproute2") {
        eprintln!("xtask: {sentence}");
    }
}

/// Makes sure that one of these programs is installed, if necessary from Debian's package.
fn prepare_program(names: &[&str], package: &str) -> Result<(), Failure> {
    let on_path = |name: &&str| {
        let paths = std::env::var_os("PATH").unwrap_or_default();
        std::env::split_paths(&paths).any(|directory| directory.join(name).is_file())
    };
    if names.iter().any(on_path) {
        return Ok(());
    }
    if !is_root() || !Path::new("/usr/bin/apt-get").exists() {
        return Err(format!(
            "there is no {package} here; install it, on Debian: sudo apt-get install -y {package}"
        ));
    }
    eprintln!("xtask: installing {package}");
    install_packages(&[package])
}

fn install_packages(names: &[&str]) -> Result<(), Failure> {
    run(Command::new("apt-get").arg("update"))?;
    run(Command::new("apt-get")
        .args(["install", "-y"])
        .args(names)
        .env("DEBIAN_FRONTEND", "noninteractive"))
}

fn has_libclang() -> bool {
    // On macOS it comes with the linker, which has built this program.
    if std::env::var_os("LIBCLANG_PATH").is_some() || cfg!(target_os = "macos") {
        return true;
    }
    let Ok(found) = Command::new("sh")
        .args([
            "-c",
            "ls /usr/lib/llvm*/lib/libclang*.so* /usr/lib*/libclang*.so* /usr/lib/*/libclang*.so* 2>/dev/null",
        ])
        .output()
    else {
        return false;
    };
    String::from_utf8_lossy(&found.stdout).lines().any(|path| {
        path.contains("/libclang.so")
            || path.contains("/libclang-") && !path.contains("libclang-cpp")
    })
}

fn is_root() -> bool {
    Command::new("id")
        .arg("-u")
        .output()
        .is_ok_and(|out| out.stdout.trim_ascii() == b"0")
}
