//! `cargo xtask bench --restart [CLOSED OPEN]`: how long a server takes to serve again after a crash, with many workflows on disk,
//! and what it costs when nothing happens.

use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use crate::bounded::run;
use crate::cargo::{Profile, build_server};
use crate::server::Server;
use crate::{Failure, processes};

const CLOSED: &str = "100000";
const OPEN: &str = "10000";
const FILL_WITHIN: Duration = Duration::from_secs(1800);
const RESTARTS: usize = 3;
const IDLE: Duration = Duration::from_secs(10);

/// Fills a server, then kills and restarts it.
pub fn bench(sizes: &[String]) -> Result<(), Failure> {
    let closed = sizes.first().map_or(CLOSED, String::as_str);
    let open = sizes.get(1).map_or(OPEN, String::as_str);
    // The development build will do: a start is the work of the database, which is optimised in it too.
    let binary = build_server(Profile::Optimised)?;
    let mut server = Server::start(&binary)?;
    fill(&binary, &server, closed, open)?;
    for _ in 0..RESTARTS {
        let began = Instant::now();
        server = server.crash_and_restart(&binary)?;
        let ready = began.elapsed().as_secs_f64();
        println!(
            "ready {ready:.2} s after a crash, with {closed} closed and {open} open workflows on disk"
        );
    }
    idle(server.pid())?;
    let began = Instant::now();
    server.stop()?;
    println!("stopped in {:.2} s", began.elapsed().as_secs_f64());
    Ok(())
}

fn fill(binary: &Path, server: &Server, closed: &str, open: &str) -> Result<(), Failure> {
    let mut command = Command::new(binary);
    command.args([
        "bench",
        "--address",
        &server.address,
        "--pid",
        &server.pid().to_string(),
        "--warmup",
        "0",
    ]);
    command.args([
        "--activities",
        "0",
        "--clients",
        "64",
        "--count",
        closed,
        "--open",
        open,
    ]);
    run(&mut command, FILL_WITHIN)
}

/// Prints what a server takes while nobody asks it for anything.
fn idle(pid: u32) -> Result<(), Failure> {
    // Give the work of the start some time to end.
    thread::sleep(IDLE / 5);
    let before = processor_seconds(pid)?;
    thread::sleep(IDLE);
    let spent = processor_seconds(pid)? - before;
    let resident =
        processes::resident_bytes(pid).ok_or("the memory of the server is unknown here")? >> 20;
    println!(
        "idle: {:.2} % of a core, {resident} MiB resident",
        100.0 * spent / IDLE.as_secs_f64()
    );
    Ok(())
}

fn processor_seconds(pid: u32) -> Result<f64, Failure> {
    Ok(processes::cpu_time_of(pid)
        .ok_or("the CPU time of the server is unknown here")?
        .as_secs_f64())
}
