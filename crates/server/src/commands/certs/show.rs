//! `certs show`: inspects the certificates of a directory, a file or a running server.

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mainstay_calendar::rfc3339;
use serde_json::{Value, json};

use super::files::{self, CA};
use super::inspect::{self, Inspection, Kind};
use super::sdk::{self, Connection};
use super::{CertsError, Show, issue, server};
use crate::client::profile;
use crate::output::say;

/// The gRPC port in the snippets, unless a running server is inspected.
const DEFAULT_PORT: u16 = 7233;
/// Stands for an API key in the snippets.
const KEY_PLACEHOLDER: &str = "API_KEY";

/// The result of `certs show`.
struct Report {
    inspections: Vec<Inspection>,
    /// The errors of the files that could not be inspected.
    unreadable: Vec<String>,
    /// The CA file that the snippets trust.
    ca: Option<PathBuf>,
    /// The address that the snippets connect to.
    address: String,
}

/// Prints the report. Fails if it has a problem.
pub fn run(flags: &Show, is_json: bool) -> Result<(), CertsError> {
    let now = issue::now();
    let report = inspect_target(flags, now)?;

    let of_environment = || {
        std::env::var(profile::NAMESPACE)
            .ok()
            .filter(|name| !name.is_empty())
    };
    let namespace = flags.namespace.clone().or_else(of_environment);
    let namespace = namespace.as_deref().unwrap_or(sdk::DEFAULT_NAMESPACE);

    say(if is_json {
        json(&report, namespace, now).to_string()
    } else {
        text(&report, namespace, now)
    });

    let problems: usize = report
        .inspections
        .iter()
        .map(|inspection| inspection.problems.len())
        .sum();
    match problems + report.unreadable.len() {
        0 => Ok(()),
        count => Err(CertsError::ProblemsFound { count }),
    }
}

/// Inspects what the argument names: a directory, else a file, else a server.
fn inspect_target(flags: &Show, now: Duration) -> Result<Report, CertsError> {
    let directory = &flags.directory.dir;
    let path = flags.what.as_deref().map_or(directory.as_path(), Path::new);
    if path.is_dir() {
        return of_directory(path, now);
    }
    if files::exists(path)? && path.is_file() {
        return of_file(path, now);
    }

    let Some(argument) = flags.what.as_deref() else {
        return Err(CertsError::DirectoryMissing {
            directory: directory.clone(),
        });
    };
    let has_port = argument
        .rsplit_once(':')
        .is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    if !has_port {
        return Err(CertsError::NothingToShow {
            argument: argument.to_owned(),
        });
    }

    let inspection = server::inspect(argument, directory, now)?;
    Ok(Report {
        ca: inspection.signed_by.clone(),
        address: argument.to_owned(),
        inspections: vec![inspection],
        unreadable: Vec::new(),
    })
}

fn of_file(path: &Path, now: Duration) -> Result<Report, CertsError> {
    let inspection = inspect::file(path, now)?;

    let directory = path.parent().unwrap_or(Path::new(""));
    let ca = Some(files::certificate(directory, CA)).filter(|ca| ca.exists());
    Ok(Report {
        address: address_of(&[&inspection]),
        inspections: vec![inspection],
        unreadable: Vec::new(),
        ca,
    })
}

/// Inspects every certificate file in a directory. An unreadable file is listed in the report, and does not stop the
/// rest.
fn of_directory(directory: &Path, now: Duration) -> Result<Report, CertsError> {
    let paths = files::certificates(directory)?;
    if paths.is_empty() {
        return Err(CertsError::EmptyDirectory {
            directory: directory.to_owned(),
        });
    }

    let mut inspections = Vec::new();
    let mut unreadable = Vec::new();
    for path in paths {
        match inspect::file(&path, now) {
            Ok(inspection) => inspections.push(inspection),
            Err(error) => unreadable.push(error.to_string()),
        }
    }

    let ca = Some(files::certificate(directory, CA)).filter(|ca| ca.exists());
    let address = address_of(&inspections.iter().collect::<Vec<_>>());
    Ok(Report {
        inspections,
        unreadable,
        ca,
        address,
    })
}

/// The address at which clients reach the node: the first host in its certificate that is neither local nor a wildcard,
/// or localhost.
fn address_of(inspections: &[&Inspection]) -> String {
    let node = inspections
        .iter()
        .find(|inspection| inspection.kind == Kind::Node)
        .map(|inspection| &inspection.chain.leaf.subject);
    let hosts = node
        .into_iter()
        .flat_map(|subject| subject.dns_names.iter().chain(&subject.addresses));

    let mut remote_hosts = hosts.filter(|host| {
        !matches!(host.as_str(), "localhost" | "127.0.0.1" | "::1") && !host.contains('*')
    });
    format!(
        "{}:{DEFAULT_PORT}",
        remote_hosts.next().map_or("localhost", String::as_str)
    )
}

impl Report {
    /// The path of a client's certificate, if the report has no other certificate.
    fn client(&self) -> Option<&Path> {
        match &self.inspections[..] {
            [only] if only.kind == Kind::Client => Some(Path::new(&only.at)),
            _ => None,
        }
    }
}

/// The snippets for SDKs. They authenticate with the client's certificate if that is inspected, else with an API key.
fn snippets(report: &Report, namespace: &str) -> [sdk::Lines; 5] {
    let certificate = report.client();
    let key = if certificate.is_none() {
        Some(KEY_PLACEHOLDER)
    } else {
        None
    };
    sdk::lines_for(
        &Connection {
            address: &report.address,
            ca: report.ca.as_deref(),
            certificate,
            key,
        },
        namespace,
    )
}

/// Whether the report has a certificate of a connection between a client and a server, so that snippets are useful.
fn is_for_clients(report: &Report) -> bool {
    report
        .inspections
        .iter()
        .any(|inspection| matches!(inspection.kind, Kind::Node | Kind::Client))
}

fn describe_kind(kind: Kind) -> &'static str {
    match kind {
        Kind::Authority => "CA",
        Kind::Node => "server certificate",
        Kind::Peer => "peer certificate",
        Kind::Client => "client certificate",
    }
}

/// The report for a terminal: each certificate with its notes and problems, and then, if it concerns clients, how they
/// connect.
fn text(report: &Report, namespace: &str, now: Duration) -> String {
    let mut text = String::new();
    for inspection in &report.inspections {
        let until = rfc3339(inspection.end());
        let _ = writeln!(
            text,
            "{}: {}, {}",
            inspection.at,
            inspection.name(),
            describe_kind(inspection.kind)
        );
        let _ = writeln!(text, "  until      {until}, {}", inspection.time_left(now));

        if !inspection.names().is_empty() {
            let _ = writeln!(text, "  names      {}", inspection.names().join(", "));
        }
        if inspection.kind != Kind::Authority {
            let by = inspection
                .signed_by
                .as_ref()
                .map(|path| format!(", as {} shows", path.display()))
                .unwrap_or_default();
            let _ = writeln!(text, "  signed by  {}{by}", inspection.chain.leaf.issuer);
        }

        for remark in &inspection.remarks {
            text += &format!("  note       {remark}\n");
        }
        for problem in &inspection.problems {
            text += &format!("  wrong      {problem}\n");
        }
    }
    for problem in &report.unreadable {
        text += &format!("wrong: {problem}\n");
    }

    if is_for_clients(report) {
        for (name, lines) in snippets(report, namespace) {
            let _ = write!(text, "\n{name}:\n{lines}\n");
        }
        if report.client().is_none() {
            text += "\nAPI_KEY is what `mainstay auth key create` prints.\n";
        }
    }
    text.trim_end().to_owned()
}

/// The report for `-o json`. The top-level `problems` has only the files that could not be read.
fn json(report: &Report, namespace: &str, now: Duration) -> Value {
    let certificates = report.inspections.iter().map(|inspection| {
        let subject = &inspection.chain.leaf.subject;
        json!({
            "at": inspection.at,
            "kind": format!("{:?}", inspection.kind).to_lowercase(),
            "name": inspection.name(),
            "names": inspection.names(),
            "not_before": rfc3339(inspection.chain.leaf.not_before),
            "not_after": rfc3339(inspection.end()),
            "days_left": inspection.days_left(now),
            "issuer": inspection.chain.leaf.issuer,
            "signed_by": inspection.signed_by,
            "public_key_sha256": subject.fingerprint.iter().map(|byte| format!("{byte:02x}")).collect::<String>(),
            "remarks": inspection.remarks,
            "problems": inspection.problems,
        })
    });

    let lines = is_for_clients(report).then(|| {
        snippets(report, namespace)
            .into_iter()
            .collect::<std::collections::BTreeMap<_, _>>()
    });
    json!({ "certificates": certificates.collect::<Vec<_>>(), "problems": report.unreadable, "connect": lines })
}
