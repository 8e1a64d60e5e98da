//! The Python process that plays the conformance scenarios. The simulation is blocked while it computes, so a seed repeats.
//!
//! Each message is a line of JSON and a body of bytes. It sends `[size of the body, command]`. Only [`Command::Wait`] is answered, with
//! `[size of the body, wall clock in ns, null or [id of a call, gRPC code, message]]`.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::process::{self, Child, ChildStdin, ChildStdout, Stdio};

use bytes::Bytes;
use mainstay_runtime::Runtime;
use mainstay_sim_runtime::SimRuntime;
use serde_json::json;
use tonic::Status;

const SCRIPT: &str = "tests/conformance/simulated.py";

#[derive(serde::Deserialize)]
pub(super) enum Command {
    /// A scenario begins. `is_durable`: it depends on nothing that a server keeps only in memory.
    Begin {
        name: String,
        has_switches: bool,
        is_durable: bool,
    },
    /// The body is the request.
    Call(Call),
    Cancel {
        id: u64,
    },
    /// For so long, or until a call ends.
    Wait {
        ns: u64,
    },
    End {
        differences: Vec<String>,
    },
}

#[derive(serde::Deserialize)]
pub(super) struct Call {
    pub id: u64,
    pub path: String,
    pub timeout_ns: u64,
    pub metadata: Vec<(String, String)>,
}

pub(super) struct Driver {
    process: Child,
    commands: BufReader<ChildStdout>,
    answers: ChildStdin,
}

impl Driver {
    pub(super) fn start(arguments: [u64; 3]) -> io::Result<Self> {
        let here = std::env::current_dir()?;
        let top = here.ancestors().find(|folder| folder.join(SCRIPT).exists());
        let top = top.ok_or_else(|| {
            io::Error::other("the working directory must be in a checkout of Mainstay")
        })?;
        let mut python = process::Command::new(top.join("tests/venv"));
        python
            .arg("python")
            .arg(top.join(SCRIPT))
            .args(arguments.map(|number| number.to_string()));
        let mut process = python
            .env("PYTHONHASHSEED", "0")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let (answers, commands) = process
            .stdin
            .take()
            .zip(process.stdout.take())
            .expect("both are pipes");
        Ok(Self {
            process,
            commands: BufReader::new(commands),
            answers,
        })
    }

    pub(super) fn read(&mut self) -> io::Result<(Command, Vec<u8>)> {
        let mut line = String::new();
        self.commands.read_line(&mut line)?;
        let (size, command) = serde_json::from_str(&line)?;
        let mut body = vec![0; size];
        self.commands
            .read_exact(&mut body)
            .map(|()| (command, body))
    }

    pub(super) fn wake(&mut self, ended: Option<&(u64, Result<Bytes, Status>)>) -> io::Result<()> {
        let (ended, body) = match ended {
            None => (None, &[][..]),
            Some((id, Ok(response))) => (Some((id, 0, "")), &response[..]),
            Some((id, Err(status))) => (
                Some((id, status.code() as i32, status.message())),
                status.details(),
            ),
        };
        let line = format!(
            "{}\n",
            json!([body.len(), SimRuntime::wall_clock().as_nanos(), ended])
        );
        self.answers.write_all(&[line.as_bytes(), body].concat())
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        let _gone = self.process.kill().and_then(|()| self.process.wait());
    }
}
