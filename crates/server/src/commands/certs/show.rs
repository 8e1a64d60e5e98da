//! `certs show`: of a directory, a file or a running server.

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mainstay_calendar::rfc3339;
use serde_json::{Value, json};

use super::files::{self, CA};
use super::inspect::{self, Inspection, Kind};
use super::sdk::{self, Way};
use super::{Show, issue, server};
use crate::Failure;
use crate::client::profile;
use crate::output::say;

/// Where clients connect to if nothing says it.
const PORT: u16 = 7233;
/// Stands for a key in the lines of SDKs.
const KEY: &str = "API_KEY";

/// All that is shown.
struct Report {
    inspections: Vec<Inspection>,
    /// What is wrong with files that could not be looked at.
    unreadable: Vec<String>,
    ca: Option<PathBuf>,
    address: String,
}

/// Prints it; fails if something is wrong.
pub fn run(flags: &Show, is_json: bool) -> Result<(), Failure> {
    let now = issue::now();
    let shown = shown(flags, now)?;
    let of_environment = || {
        std::env::var(profile::NAMESPACE)
            .ok()
            .filter(|name| !name.is_empty())
    };
    let namespace = flags.namespace.clone().or_else(of_environment);
    let namespace = namespace.as_deref().unwrap_or(sdk::DEFAULT_NAMESPACE);
    say(if is_json {
        json(&shown, namespace, now).to_string()
    } else {
        text(&shown, namespace, now)
    });
    match shown
        .inspections
        .iter()
        .map(|inspection| inspection.problems.len())
        .sum::<usize>()
        + shown.unreadable.len()
    {
        0 => Ok(()),
        1 => Err("one thing is wrong".into()),
        count => Err(format!("{count} things are wrong")),
    }
}

fn shown(flags: &Show, now: Duration) -> Result<Report, Failure> {
    let directory = &flags.directory.dir;
    let what = flags.what.as_deref().map_or(directory.as_path(), Path::new);
    if what.is_dir() {
        return of_directory(what, now);
    }
    if files::exists(what)? && what.is_file() {
        let inspection = inspect::file(what, now)?;
        let ca = Some(files::certificate(
            what.parent().unwrap_or(Path::new("")),
            CA,
        ))
        .filter(|ca| ca.exists());
        return Ok(Report {
            address: address_of(&[&inspection]),
            inspections: vec![inspection],
            unreadable: Vec::new(),
            ca,
        });
    }
    let Some(text) = flags.what.as_deref() else {
        let flag = files::flag(directory);
        let directory = directory.display();
        return Err(format!(
            "there is no directory {directory}; `mainstay certs create-ca{flag}` makes it"
        ));
    };
    let port = text.rsplit_once(':').map(|(_, port)| port.parse::<u16>());
    if !matches!(port, Some(Ok(_))) {
        return Err(format!(
            "there is no file or directory {text}; of a running server, say HOST:PORT"
        ));
    }
    let inspection = server::inspect(text, directory, now)?;
    Ok(Report {
        ca: inspection.signed_by.clone(),
        address: text.to_owned(),
        inspections: vec![inspection],
        unreadable: Vec::new(),
    })
}

fn of_directory(directory: &Path, now: Duration) -> Result<Report, Failure> {
    let paths = files::certificates(directory)?;
    if paths.is_empty() {
        return Err(format!(
            "{} has no certificate: no file there ends with .crt",
            directory.display()
        ));
    }
    let (mut inspections, mut unreadable) = (Vec::new(), Vec::new());
    for path in paths {
        match inspect::file(&path, now) {
            Ok(inspection) => inspections.push(inspection),
            Err(problem) => unreadable.push(problem),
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

/// Where clients find the node: the first name that other machines know, or localhost.
fn address_of(inspections: &[&Inspection]) -> String {
    let node = inspections
        .iter()
        .find(|inspection| inspection.kind == Kind::Node)
        .map(|inspection| &inspection.chain.leaf.subject);
    let hosts = node
        .into_iter()
        .flat_map(|holder| holder.dns_names.iter().chain(&holder.addresses));
    let mut known = hosts.filter(|host| {
        !matches!(host.as_str(), "localhost" | "127.0.0.1" | "::1") && !host.contains('*')
    });
    format!(
        "{}:{PORT}",
        known.next().map_or("localhost", String::as_str)
    )
}

impl Report {
    /// The certificate of a client, if it is all that is shown.
    fn client(&self) -> Option<&Path> {
        match &self.inspections[..] {
            [only] if only.kind == Kind::Client => Some(Path::new(&only.at)),
            _ => None,
        }
    }
}

/// The lines for SDKs, with an API key or a client's certificate.
fn sdks(shown: &Report, namespace: &str) -> [sdk::Lines; 5] {
    let certificate = shown.client();
    let key = if certificate.is_none() {
        Some(KEY)
    } else {
        None
    };
    sdk::lines_for(
        &Way {
            address: &shown.address,
            ca: shown.ca.as_deref(),
            certificate,
            key,
        },
        namespace,
    )
}

fn is_for_clients(shown: &Report) -> bool {
    shown
        .inspections
        .iter()
        .any(|inspection| matches!(inspection.kind, Kind::Node | Kind::Client))
}

fn what(kind: Kind) -> &'static str {
    match kind {
        Kind::Authority => "CA",
        Kind::Node => "server certificate",
        Kind::Peer => "peer certificate",
        Kind::Client => "client certificate",
    }
}

fn text(shown: &Report, namespace: &str, now: Duration) -> String {
    let mut text = String::new();
    for inspection in &shown.inspections {
        let until = rfc3339(inspection.end());
        let _ = writeln!(
            text,
            "{}: {}, {}",
            inspection.at,
            inspection.name(),
            what(inspection.kind)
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
        inspection
            .remarks
            .iter()
            .for_each(|remark| text += &format!("  note       {remark}\n"));
        inspection
            .problems
            .iter()
            .for_each(|problem| text += &format!("  wrong      {problem}\n"));
    }
    shown
        .unreadable
        .iter()
        .for_each(|problem| text += &format!("wrong: {problem}\n"));
    if is_for_clients(shown) {
        for (name, lines) in sdks(shown, namespace) {
            let _ = write!(text, "\n{name}:\n{lines}\n");
        }
        if shown.client().is_none() {
            text += "\nAPI_KEY is what `mainstay auth key create` prints.\n";
        }
    }
    text.trim_end().to_owned()
}

fn json(shown: &Report, namespace: &str, now: Duration) -> Value {
    let certificates = shown.inspections.iter().map(|inspection| {
        let holder = &inspection.chain.leaf.subject;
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
            "public_key_sha256": holder.fingerprint.iter().map(|byte| format!("{byte:02x}")).collect::<String>(),
            "remarks": inspection.remarks,
            "problems": inspection.problems,
        })
    });
    let lines = is_for_clients(shown).then(|| {
        sdks(shown, namespace)
            .into_iter()
            .collect::<std::collections::BTreeMap<_, _>>()
    });
    json!({ "certificates": certificates.collect::<Vec<_>>(), "problems": shown.unreadable, "connect": lines })
}
