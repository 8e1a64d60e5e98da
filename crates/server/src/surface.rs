//! What a program or a person that uses this binary holds on to, compared with `tests/surface/`, where it is written
//! down as one line a thing. Nothing of it may go: a script that works with a released server must work with the next
//! one.
//!
//! The lines are made from the definitions: clap's commands, the tables of routes, the registry of metrics.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use clap::error::ErrorKind;
use clap::{Arg, ArgAction, Command, CommandFactory, Parser};
use mainstay_api::admin::{
    GetClusterStatusResponse, GroupStatus, NodeStatus, ShardSlots, WhoAmIResponse,
};
use mainstay_api::record::{EndedGrant, KeyRecord, ShardReplicas, SplitRecord};
use mainstay_api::temporal::workflowservice::v1::CountWorkflowExecutionsResponse;
use mainstay_api::temporal::workflowservice::v1::count_workflow_executions_response::AggregationGroup;
use mainstay_ops::registry::METRICS;
use serde_json::Value;
use tonic::{Code, Status};

use crate::cli::Cli;
use crate::client::Diagnosis;
use crate::client::profile;
use crate::commands::query::{Export, QueryError, rows};
use crate::commands::{auth, backup, cluster, data, doctor};
use crate::config::definitions::{Definitions, Which};
use crate::config::variables;
use crate::telemetry::{LogFlags, LogLevel, line};
use crate::{FAILED, config, serve};

type Lines = BTreeSet<String>;

/// Compares the interface as it is `now` with its record in `tests/surface/`. Fails if a recorded line is gone, or if a
/// line is new. With `MAINSTAY_WRITE` set, new lines are added to the record instead.
fn compare(file: &str, now: &Lines) {
    // Asked for when the test runs: a build may be kept while its checkout moves.
    let folder = std::env::var_os("CARGO_MANIFEST_DIR").expect("cargo says where the crate is");
    let path = Path::new(&folder).join("../../../tests/surface").join(file);
    let text = fs::read_to_string(&path).unwrap_or_default();
    let (head, known): (Vec<&str>, Vec<&str>) =
        text.lines().partition(|line| line.starts_with('#'));
    let known: Lines = known.into_iter().map(str::to_owned).collect();
    if let Some(gone) = known.difference(now).next() {
        panic!(
            "`{gone}` is gone, and programs that use it would fail: bring it back (tests/surface/{file} has it)"
        );
    }
    if std::env::var_os("MAINSTAY_WRITE").is_some() {
        let lines: Vec<&str> = head
            .into_iter()
            .chain(now.iter().map(String::as_str))
            .collect();
        fs::write(&path, lines.join("\n") + "\n").expect("the file can be written");
    } else if let Some(new) = now.difference(&known).next() {
        panic!(
            "`{new}` is new: take it up with `MAINSTAY_WRITE=1 cargo xtask cargo test -p mainstay-server surface`"
        );
    }
}

#[test]
fn commands_and_flags_stay() {
    let mut lines = Lines::new();
    command(&Cli::command(), "mainstay", &mut lines);
    compare("commands.txt", &lines);
}

fn command(command: &Command, path: &str, lines: &mut Lines) {
    lines.insert(path.to_owned());
    command
        .get_arguments()
        .for_each(|argument| flag(argument, path, lines));
    for inner in command.get_subcommands() {
        self::command(inner, &format!("{path} {}", inner.get_name()), lines);
    }
}

/// A line for the flag, and one for its short form and for each value that it can have.
fn flag(argument: &Arg, path: &str, lines: &mut Lines) {
    let values: Vec<String> = argument
        .get_value_names()
        .unwrap_or_default()
        .iter()
        .map(|name| format!("<{name}>"))
        .collect();
    let name = argument.get_long().map(|long| format!("--{long}"));
    let takes_value = argument.get_action().takes_values();
    let mut line = format!(
        "{path} {}",
        name.clone().unwrap_or_else(|| values.join(" "))
    );
    if takes_value && name.is_some() {
        line += &format!(" {}", values.join(" "));
    }
    if matches!(argument.get_action(), ArgAction::Append) {
        line += ", repeatable";
    }
    if argument.is_global_set() {
        line += ", with every command";
    }
    if argument.is_required_set() {
        line += ", required";
    }
    for default in argument.get_default_values() {
        line += &format!(", default {:?}", default.to_string_lossy());
    }
    lines.insert(line);
    let name = name.unwrap_or_default();
    if let Some(short) = argument.get_short() {
        lines.insert(format!("{path} -{short} for {name}"));
    }
    for value in argument
        .get_possible_values()
        .iter()
        .filter(|_| takes_value)
    {
        lines.insert(format!("{path} {name} {}", value.get_name()));
    }
}

#[test]
fn settings_stay() {
    let mut lines: Lines = serve::dynamic_config::KEYS
        .iter()
        .map(|key| format!("dynamic config {}", key.name))
        .collect();
    let of_clients = profile::VARIABLES.iter().map(|(name, _)| *name);
    let of_clients = of_clients.chain([profile::PROFILE, profile::CONFIG_FILE, profile::DATA_DIR]);
    let asked = RefCell::new(of_clients.map(str::to_owned).collect::<Vec<_>>());
    // Which variables are read depends on the values of others, so try with none set and with all set.
    for held in [None, Some("http://127.0.0.1:1")] {
        let value = |name: &str| {
            asked.borrow_mut().push(name.to_owned());
            held.map(str::to_owned)
        };
        LogFlags::default()
            .settings_in(LogLevel::Warn, value)
            .expect("an environment never refuses");
    }
    lines.extend(
        asked
            .into_inner()
            .iter()
            .map(|name| format!("environment {name}")),
    );
    for which in [Which::Start, Which::Dev] {
        let all = Definitions::of(&Cli::command(), which);
        let all: Vec<_> = all
            .iter()
            .filter(|setting| setting.which == which)
            .collect();
        lines.extend(
            all.iter().map(|setting| {
                format!("file for server {}: {}", setting.which.word(), setting.name)
            }),
        );
        lines.extend(
            all.iter()
                .map(|setting| format!("environment {}", variables::variable(&setting.name))),
        );
    }
    lines.insert(format!("environment {}", variables::CONFIG));
    compare("settings.txt", &lines);
}

#[test]
fn keys_of_json_stay() {
    let status = GetClusterStatusResponse {
        nodes: vec![NodeStatus {
            groups: vec![GroupStatus::default()],
            ..NodeStatus::default()
        }],
        shards: vec![ShardSlots::default()],
        splits: vec![SplitRecord::default()],
        replicas: vec![ShardReplicas::default()],
        ..GetClusterStatusResponse::default()
    };
    let group = AggregationGroup {
        count: 1,
        group_values: vec![json_text("Running")],
    };
    let counts = |groups| {
        rows::counts(
            &CountWorkflowExecutionsResponse { count: 1, groups },
            Some(Export::Jsonl),
        )
    };
    let version = mainstay_ops::Version {
        version: "",
        server_version: "",
    };
    let mut lines = Lines::new();
    for (what, json) in [
        (
            "cluster status|nodes|shards -o json",
            cluster::json::status(&status),
        ),
        (
            "cluster check -o json",
            cluster::check::json(&["a problem".to_owned()], &["a remark".to_owned()]),
        ),
        (
            "auth key create|list|rotate|revoke -o json",
            auth::keys::json(
                &KeyRecord {
                    ended_grants: vec![EndedGrant::default()],
                    ..KeyRecord::default()
                },
                Some(""),
            )
            .to_string(),
        ),
        (
            "auth whoami -o json",
            auth::whoami::json(&WhoAmIResponse::default()).to_string(),
        ),
        (
            "auth can -o json",
            auth::can::Decision::default().json().to_string(),
        ),
        ("query --count --export jsonl", counts(Vec::new())),
        ("query --group-by --export jsonl", counts(vec![group])),
        ("bench", mainstay_load_generator::Report::default().json()),
        ("backup status -o json", backup::archive::json_example()),
        (
            "standby status -o json",
            crate::commands::standby::status::Report::default().json(0),
        ),
        ("doctor -o json", doctor::json_example()),
        ("data check -o json", data::check_example()),
        ("data show -o json", data::show_example()),
        ("GET /version", version.json()),
        ("--audit-log", serve::audit::example()),
        ("config show -o json", config::json_example(&Cli::command())),
    ] {
        keys(
            &serde_json::from_str(&json).expect(what),
            what,
            "",
            &mut lines,
        );
    }
    lines.extend(
        rows::EXPORTED
            .iter()
            .map(|name| format!("query --export csv|jsonl: {name}")),
    );
    lines.extend(
        line::KEYS
            .iter()
            .map(|name| format!("log lines --log-format json: {name}")),
    );
    compare("json.txt", &lines);
}

fn json_text(text: &str) -> mainstay_api::temporal::common::v1::Payload {
    mainstay_api::temporal::common::v1::Payload {
        data: format!("{text:?}").into(),
        ..Default::default()
    }
}

fn keys(value: &Value, what: &str, path: &str, lines: &mut Lines) {
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                let path = format!("{path}{name}");
                lines.insert(format!("{what}: {path}"));
                keys(value, what, &format!("{path}."), lines);
            }
        }
        Value::Array(all) => all.iter().for_each(|one| keys(one, what, path, lines)),
        _ => {}
    }
}

#[test]
fn routes_stay() {
    let mut lines: Lines = mainstay_http::paths()
        .into_iter()
        .map(|path| format!("HTTP API: {path}"))
        .collect();
    lines.extend(
        mainstay_ops::paths()
            .iter()
            .map(|path| format!("metrics port: GET {path}")),
    );
    lines.extend(
        mainstay_ui::paths()
            .iter()
            .map(|path| format!("web interface: {path}")),
    );
    compare("routes.txt", &lines);
}

#[test]
fn metrics_stay() {
    let mut lines = Lines::new();
    for metric in METRICS {
        lines.insert(format!("{} {:?}", metric.name, metric.kind));
        lines.extend(
            metric
                .labels
                .iter()
                .map(|label| format!("{}{{{label}}}", metric.name)),
        );
    }
    compare("metrics.txt", &lines);
}

#[test]
fn exit_codes_stay() {
    let usage = |word: &str| Cli::try_parse_from(["mainstay", word]).expect_err("does nothing");
    assert_eq!(usage("--help").kind(), ErrorKind::DisplayHelp);
    let mut lines = Lines::from([
        format!(
            "any command: {} for --help and --version",
            usage("--help").exit_code()
        ),
        format!(
            "any command: {} for wrong usage",
            usage("no-such-command").exit_code()
        ),
        format!("any command: {FAILED} for what a line on stderr explains"),
    ]);
    lines.extend(data::exit_codes().map(|(code, what)| format!("data check: {code} for {what}")));
    let mut add = |what: String, error: QueryError| {
        lines.insert(format!("query: {} for {what}", error.exit_code()));
    };
    add(
        "a wrong flag".into(),
        QueryError::UnknownFormat {
            format: String::new(),
        },
    );
    add(
        "no server at the address".into(),
        QueryError::Unreachable(
            Diagnosis::NotListening {
                address: String::new(),
            }
            .into(),
        ),
    );
    add(
        "output that cannot be written".into(),
        QueryError::Output(std::io::ErrorKind::StorageFull.into()),
    );
    for code in (1..=16).map(Code::from_i32) {
        add(
            format!("the answer {code:?}"),
            QueryError::Refused {
                status: Status::new(code, ""),
                query: String::new(),
            },
        );
    }
    compare("exit_codes.txt", &lines);
}
