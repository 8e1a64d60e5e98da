//! `certs show`: of a directory, a file or a running server.

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mainstay_calendar::rfc3339;
use serde_json::{Value, json};

use super::files::{self, CA};
use super::look::{self, Kind, Look};
use super::sdk::{self, Way};
use super::{Show, issue, server};
use crate::Failure;
use crate::output::say;

/// Where clients connect to if nothing says it.
const PORT: u16 = 7233;
/// Stands for a key in the lines of SDKs.
const KEY: &str = "API_KEY";

/// All that is shown.
struct Shown {
    looks: Vec<Look>,
    /// What is wrong with files that could not be looked at.
    unreadable: Vec<String>,
    ca: Option<PathBuf>,
    address: String,
}

/// Prints it; fails if something is wrong.
pub fn run(flags: &Show, is_json: bool) -> Result<(), Failure> {
    let now = issue::now();
    let shown = shown(flags, now)?;
    say(if is_json { json(&shown, now).to_string() } else { text(&shown, now) });
    match shown.looks.iter().map(|look| look.problems.len()).sum::<usize>() + shown.unreadable.len() {
        0 => Ok(()),
        1 => Err("one thing is wrong".into()),
        count => Err(format!("{count} things are wrong")),
    }
}

fn shown(flags: &Show, now: Duration) -> Result<Shown, Failure> {
    let directory = &flags.directory.dir;
    let what = flags.what.as_deref().map_or(directory.as_path(), Path::new);
    if what.is_dir() {
        return of_directory(what, now);
    }
    if what.is_file() {
        let look = look::file(what, now)?;
        let ca = Some(files::certificate(what.parent().unwrap_or(Path::new("")), CA)).filter(|ca| ca.exists());
        return Ok(Shown { address: address_of(&[&look]), looks: vec![look], unreadable: Vec::new(), ca });
    }
    let Some(text) = flags.what.as_deref() else {
        let flag = files::flag(directory);
        let directory = directory.display();
        return Err(format!("there is no directory {directory}; `mainstay certs create-ca{flag}` makes it"));
    };
    let port = text.rsplit_once(':').map(|(_, port)| port.parse::<u16>());
    if !matches!(port, Some(Ok(_))) {
        return Err(format!("there is no file or directory {text}; of a running server, say HOST:PORT"));
    }
    let look = server::look(text, directory, now)?;
    Ok(Shown { ca: look.signed_by.clone(), address: text.to_owned(), looks: vec![look], unreadable: Vec::new() })
}

fn of_directory(directory: &Path, now: Duration) -> Result<Shown, Failure> {
    let paths = files::certificates(directory)?;
    if paths.is_empty() {
        return Err(format!("{} has no certificate: no file there ends with .crt", directory.display()));
    }
    let (mut looks, mut unreadable) = (Vec::new(), Vec::new());
    for path in paths {
        match look::file(&path, now) {
            Ok(look) => looks.push(look),
            Err(problem) => unreadable.push(problem),
        }
    }
    let ca = Some(files::certificate(directory, CA)).filter(|ca| ca.exists());
    let address = address_of(&looks.iter().collect::<Vec<_>>());
    Ok(Shown { looks, unreadable, ca, address })
}

/// Where clients find the node: the first name that other machines know, or localhost.
fn address_of(looks: &[&Look]) -> String {
    let node = looks.iter().find(|look| look.kind == Kind::Node).map(|look| &look.certificate.holder);
    let hosts = node.into_iter().flat_map(|holder| holder.dns_names.iter().chain(&holder.addresses));
    let mut known =
        hosts.filter(|host| !matches!(host.as_str(), "localhost" | "127.0.0.1" | "::1") && !host.contains('*'));
    format!("{}:{PORT}", known.next().map_or("localhost", String::as_str))
}

impl Shown {
    /// The certificate of a client, if it is all that is shown.
    fn client(&self) -> Option<&Path> {
        match &self.looks[..] {
            [only] if only.kind == Kind::Client => Some(Path::new(&only.at)),
            _ => None,
        }
    }
}

/// The lines for SDKs, with an API key or a client's certificate.
fn sdks(shown: &Shown) -> [sdk::Lines; 5] {
    let certificate = shown.client();
    let key = if certificate.is_none() { Some(KEY) } else { None };
    sdk::lines(&Way { address: &shown.address, ca: shown.ca.as_deref(), certificate, key })
}

fn is_for_clients(shown: &Shown) -> bool {
    shown.looks.iter().any(|look| matches!(look.kind, Kind::Node | Kind::Client))
}

fn what(kind: Kind) -> &'static str {
    match kind {
        Kind::Authority => "CA",
        Kind::Node => "server certificate",
        Kind::Peer => "peer certificate",
        Kind::Client => "client certificate",
    }
}

fn text(shown: &Shown, now: Duration) -> String {
    let mut text = String::new();
    for look in &shown.looks {
        let until = rfc3339(look.certificate.holder.not_after);
        let _ = writeln!(text, "{}: {}, {}", look.at, look.name(), what(look.kind));
        let _ = writeln!(text, "  until      {until}, {} days", look.days_left(now));
        if !look.names().is_empty() {
            let _ = writeln!(text, "  names      {}", look.names().join(", "));
        }
        if look.kind != Kind::Authority {
            let by = look.signed_by.as_ref().map(|path| format!(", as {} shows", path.display())).unwrap_or_default();
            let _ = writeln!(text, "  signed by  {}{by}", look.certificate.issuer);
        }
        look.remarks.iter().for_each(|remark| text += &format!("  note       {remark}\n"));
        look.problems.iter().for_each(|problem| text += &format!("  wrong      {problem}\n"));
    }
    shown.unreadable.iter().for_each(|problem| text += &format!("wrong: {problem}\n"));
    if is_for_clients(shown) {
        for (name, lines) in sdks(shown) {
            let _ = write!(text, "\n{name}:\n{lines}\n");
        }
        if shown.client().is_none() {
            text += "\nAPI_KEY is what `mainstay auth key create` prints.\n";
        }
    }
    text.trim_end().to_owned()
}

fn json(shown: &Shown, now: Duration) -> Value {
    let certificates = shown.looks.iter().map(|look| {
        let holder = &look.certificate.holder;
        json!({
            "at": look.at,
            "kind": format!("{:?}", look.kind).to_lowercase(),
            "name": look.name(),
            "names": look.names(),
            "not_before": rfc3339(look.certificate.not_before),
            "not_after": rfc3339(holder.not_after),
            "days_left": look.days_left(now),
            "issuer": look.certificate.issuer,
            "signed_by": look.signed_by,
            "public_key_sha256": holder.fingerprint.iter().map(|byte| format!("{byte:02x}")).collect::<String>(),
            "remarks": look.remarks,
            "problems": look.problems,
        })
    });
    let lines = is_for_clients(shown).then(|| sdks(shown).into_iter().collect::<std::collections::BTreeMap<_, _>>());
    json!({ "certificates": certificates.collect::<Vec<_>>(), "problems": shown.unreadable, "connect": lines })
}
