//! Child processes that may not run for ever.

use std::fs::File;
use std::io::{Read, Seek, Write, stdout};
use std::process::{Child, ChildStdout, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use crate::{Failure, processes};

const LOOK_AGAIN: Duration = Duration::from_millis(50);
/// How long output may still come after a child has ended.
const GRACE: Duration = Duration::from_secs(15);

/// Repeats a question until it has an answer, at most for `within`.
fn wait<T>(within: Duration, pause: Duration, mut ask: impl FnMut() -> Option<T>) -> Option<T> {
    let began = Instant::now();
    loop {
        if let Some(answer) = ask() {
            return Some(answer);
        }
        if began.elapsed() >= within {
            return None;
        }
        thread::sleep(pause);
    }
}

/// Runs a command to its end; it is interrupted, and a failure, when it takes too long.
pub fn run(command: &mut Command, within: Duration) -> Result<(), Failure> {
    let line = in_words(command);
    let (began, mut child) = spawn(command, &line)?;
    wait_for(&mut child, &line, began, within)
}

/// The same, and each line that it prints is also given to `read`.
pub fn run_and_read(
    command: &mut Command,
    within: Duration,
    mut read: impl FnMut(&str),
) -> Result<(), Failure> {
    let line = in_words(command);
    let (began, mut child) = spawn(command.stdout(Stdio::piped()), &line)?;
    let output = child.stdout.take().ok_or("the command has no output")?;
    let (tell, told) = mpsc::channel();
    thread::spawn(move || copy(output, &tell));
    let ended = wait_for(&mut child, &line, began, within);
    // A process that the command left behind may hold the pipe open for ever.
    while let Ok(text) = told.recv_timeout(GRACE) {
        read(&text);
    }
    ended
}

/// The same, and what it prints is returned instead, so that commands that run side by side do not mix their lines.
pub fn run_captured(command: &mut Command, within: Duration) -> (String, Result<(), Failure>) {
    let mut output = Vec::new();
    let mut capture = || -> std::io::Result<Result<(), Failure>> {
        let mut file = unnamed_file()?;
        let ended = run(
            command
                .stdin(Stdio::null())
                .stdout(file.try_clone()?)
                .stderr(file.try_clone()?),
            within,
        );
        file.rewind()
            .and_then(|()| file.read_to_end(&mut output))
            .map(|_| ended)
    };
    let ended =
        capture().unwrap_or_else(|error| Err(format!("its output cannot be kept: {error}")));
    (String::from_utf8_lossy(&output).into_owned(), ended)
}

/// A file that is gone when nobody has it open.
fn unnamed_file() -> std::io::Result<File> {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    let name = format!(
        "xtask-{}-{}",
        std::process::id(),
        COUNT.fetch_add(1, Ordering::Relaxed)
    );
    let path = std::env::temp_dir().join(name);
    let file = File::options()
        .read(true)
        .append(true)
        .create_new(true)
        .open(&path)?;
    std::fs::remove_file(path)?;
    Ok(file)
}

/// Prints at once, so that dots of progress are seen as they come, and tells whole lines.
fn copy(mut output: ChildStdout, tell: &mpsc::Sender<String>) {
    let (mut chunk, mut line) = ([0; 4096], Vec::new());
    while let Ok(count @ 1..) = output.read(&mut chunk) {
        let _ = stdout()
            .write_all(&chunk[..count])
            .and_then(|()| stdout().flush());
        for byte in &chunk[..count] {
            if *byte == b'\n' {
                let _ = tell.send(String::from_utf8_lossy(&line).into_owned());
                line.clear();
            } else {
                line.push(*byte);
            }
        }
    }
    let _ = tell.send(String::from_utf8_lossy(&line).into_owned());
}

fn in_words(command: &Command) -> String {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    words
        .map(|word| word.to_string_lossy())
        .collect::<Vec<_>>()
        .join(" ")
}

fn spawn(command: &mut Command, line: &str) -> Result<(Instant, Child), Failure> {
    eprintln!("xtask: {line}");
    let child = command
        .spawn()
        .map_err(|error| format!("{line} did not start: {error}"))?;
    Ok((Instant::now(), child))
}

fn wait_for(
    child: &mut Child,
    line: &str,
    began: Instant,
    within: Duration,
) -> Result<(), Failure> {
    match wait(within, LOOK_AGAIN, || child.try_wait().ok().flatten()) {
        Some(status) if status.success() => {
            eprintln!("xtask: {line} took {:.0} s", began.elapsed().as_secs_f64());
            Ok(())
        }
        Some(status) => Err(format!("{line} failed ({status})")),
        None => {
            processes::interrupt(child);
            Err(format!("{line} took longer than {within:?} and was ended"))
        }
    }
}

/// Sends a signal and waits for the end. A child that does not end in time is killed, and none is returned.
pub fn end(child: &mut Child, signal: &str, within: Duration) -> Option<ExitStatus> {
    let _ = Command::new("kill")
        .args(["-s", signal, &child.id().to_string()])
        .status();
    let ended = wait(within, LOOK_AGAIN, || child.try_wait().ok().flatten());
    if ended.is_none() {
        let _ = child.kill();
        let _ = child.wait();
    }
    ended
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_takes_too_long_is_ended() {
        let began = Instant::now();
        let sentence =
            run(Command::new("sleep").arg("60"), Duration::from_millis(100)).expect_err("too long");
        assert!(
            sentence.contains("took longer") && began.elapsed() < Duration::from_secs(30),
            "{sentence}"
        );
        assert!(run(&mut Command::new("true"), Duration::from_secs(10)).is_ok());
        assert!(run(&mut Command::new("false"), Duration::from_secs(10)).is_err());
    }

    #[test]
    fn lines_are_read_while_they_are_printed() {
        let mut lines = Vec::new();
        let mut command = Command::new("printf");
        run_and_read(command.arg("one\\ntwo"), Duration::from_secs(10), |line| {
            lines.push(line.to_owned())
        })
        .expect("printed");
        assert_eq!(lines, ["one", "two"]);
    }
}
