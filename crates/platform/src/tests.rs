//! What holds on every system.

use std::net::TcpListener;
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use super::*;

#[test]
fn the_machine_has_more_memory_than_this_process_uses() {
    let own = Process::own()
        .and_then(|own| own.memory())
        .expect("is known");
    assert!(machine_memory().expect("is known") > own.resident);
}

#[test]
fn listeners_name_their_process() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("binds");
    let address = listener.local_addr().expect("has one");
    assert!(listeners().contains(&Listener {
        address,
        process: Some(Process::own().expect("runs"))
    }));
}

#[test]
fn own_process_has_used_time_memory_and_files() {
    let own = Process::own().expect("runs");
    while own.cpu_time().expect("is known") < Duration::from_millis(10) {}
    assert!(own.memory().expect("is known").resident > 100_000);
    assert!(own.open_files() >= Some(3) && own.files_max() >= Some(3));
    assert_eq!(own.arguments(), std::env::args_os().collect::<Vec<_>>());
    assert_eq!(own.directory(), std::env::current_dir().ok());
    assert!(
        own.environment()
            .iter()
            .any(|pair| pair.as_encoded_bytes().starts_with(b"PATH="))
    );
    assert_eq!(Process::of(0x7fff_fff0), None);
}

#[test]
fn processes_are_listed_and_have_a_group_and_an_executable() {
    let mut child = Command::new("sleep")
        .arg("60")
        .process_group(0)
        .spawn()
        .expect("starts");
    let is_listed = process_ids().contains(&child.id());
    let group = Process::of(child.id()).and_then(|process| process.group());
    child.kill().expect("ends");
    child.wait().expect("has ended");

    assert!(is_listed);
    assert_eq!(group, Some(child.id()));
    let own = std::env::current_exe().and_then(|path| path.canonicalize());
    assert_eq!(Process::own().expect("runs").executable(), own.ok());
}

#[test]
fn short_path_reaches_a_socket_in_a_deep_directory() {
    let top = tempfile::tempdir().expect("a directory");
    let deep = top.path().join("d".repeat(200));
    std::fs::create_dir(&deep).expect("is created");
    let _listener =
        with_short_path(&deep, |short| UnixListener::bind(short.join("socket"))).expect("binds");
    assert!(deep.join("socket").exists());
    with_short_path(&deep, |short| UnixStream::connect(short.join("socket"))).expect("connects");
}

#[test]
fn hangup_is_ignored_below_nohup() {
    const CHILD: &str = "MAINSTAY_TEST_BELOW_NOHUP";
    if std::env::var_os(CHILD).is_some() {
        return assert!(is_hangup_ignored());
    }
    let mut child = Command::new("nohup");
    child
        .arg(std::env::current_exe().expect("is known"))
        .arg("hangup_is_ignored_below_nohup")
        .env(CHILD, "1");
    assert!(String::from_utf8_lossy(&child.output().expect("runs").stdout).contains(" 1 passed"));
}

#[test]
fn description_and_file_system_are_known() {
    assert_eq!(description().lines().count(), 3);
    assert!(file_system(&std::env::temp_dir()).is_some_and(|name| !name.is_empty()));
}
