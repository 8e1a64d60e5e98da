//! `certs create-node` and `certs create-client`.

use std::fmt::Write;
use std::net::IpAddr;
use std::path::Path;

use mainstay_calendar::rfc3339;
use mainstay_tls::read_certificates;

use super::files::{self, CA, CLIENT_CA, NODE, PEER, PEER_CA};
use super::issue::{Authority, Subject};
use super::{CreateClient, CreateNode, Outcome, ca, inspect, issue};
use crate::Failure;

/// At which every node can be reached from its own machine.
const LOCAL: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// Creates the CAs of a directory that has none.
pub fn authorities(directory: &Path) -> Result<Outcome, Failure> {
    ca::create(directory, false)
}

/// Whether a directory has a node's certificates, and nothing is to be said about them.
pub fn is_good_for_long(directory: &Path) -> bool {
    [NODE, PEER].into_iter().all(|name| {
        let inspection = inspect::file(&files::certificate(directory, name), issue::now());
        inspection
            .is_ok_and(|inspection| inspection.problems.is_empty() && inspection.remarks.is_empty())
    })
}

pub fn node(flags: &CreateNode) -> Result<Outcome, Failure> {
    let (name, authorities) = (&flags.name, &flags.issue.directory.dir);
    must_be_name(name, "-_.")?;
    let (for_clients, for_nodes) = (
        Authority::read(authorities, CA)?,
        Authority::read(authorities, PEER_CA)?,
    );
    let directory = flags.to.as_ref().unwrap_or(authorities);
    let known = hosts_there(directory, name, flags.issue.renew)?;
    let asked = flags
        .host
        .iter()
        .map(|host| host_of(host))
        .collect::<Result<Vec<_>, _>>()?;
    let mut hosts: Vec<String> = LOCAL.map(str::to_owned).to_vec();
    for host in if asked.is_empty() { known } else { asked } {
        if !hosts.contains(&host) {
            hosts.push(host);
        }
    }
    files::prepare(directory)?;
    let mut made = Vec::new();
    let pair = for_clients.issue(Subject::Node(name, &hosts), flags.issue.ttl)?;
    made.extend(files::write_pair(directory, NODE, &pair)?);
    let pair = for_nodes.issue(Subject::Peer(name, &hosts), flags.issue.ttl)?;
    made.extend(files::write_pair(directory, PEER, &pair)?);
    if directory != authorities {
        for authority in [CA, CLIENT_CA, PEER_CA] {
            let (from, to) = (
                files::certificate(authorities, authority),
                files::certificate(directory, authority),
            );
            if from.exists() {
                files::write_certificates(&to, &files::read(&from)?)?;
                made.push(to);
            }
        }
    }
    let until = until(&files::certificate(directory, NODE))?;
    let mut told = format!(
        "Node {name}, until {until}, reached at {}.\n",
        hosts.join(", ")
    );
    if hosts.len() == LOCAL.len() {
        told += "Other machines cannot reach it by these names; add --host HOST for each name or address that they use.\n";
    }
    told += &which_go_where(authorities, directory, name);
    Ok(Outcome { files: made, told })
}

fn which_go_where(authorities: &Path, directory: &Path, name: &str) -> String {
    let at = directory.display();
    if directory != authorities {
        return format!(
            "{at} has all that node {name} needs: copy it there, and start the node with --certs-dir {at}"
        );
    }
    let mut told = format!(
        "On this machine, start it with --certs-dir {at}. On another it needs of these files:\n"
    );
    let of_node = [
        ("node.crt, node.key", "its server certificate"),
        (
            "peer.crt, peer.key",
            "its certificate for mTLS between nodes",
        ),
        ("peer-ca.crt", "the CA of nodes"),
        (
            "client-ca.crt",
            "the CA of clients; without it the node does not ask for client certificates",
        ),
    ];
    for (file, what) in of_node {
        let _ = writeln!(told, "  {file:<20} {what}");
    }
    told + "ca.key and peer-ca.key stay here. For the next node, --to DIRECTORY gathers its files."
}

pub fn client(flags: &CreateClient) -> Result<Outcome, Failure> {
    let (name, directory) = (&flags.name, &flags.issue.directory.dir);
    must_be_name(name, "-_.@")?;
    if files::FIXED.contains(&name.as_str()) {
        return Err(format!(
            "{name}.crt is another file of this directory; choose another name"
        ));
    }
    let authority = Authority::read(directory, CA)?;
    let path = files::certificate(directory, name);
    if path.exists() && !flags.issue.renew {
        return Err(format!(
            "{} is there already; --renew replaces it",
            path.display()
        ));
    }
    let made = files::write_pair(
        directory,
        name,
        &authority.issue(Subject::Client(name), flags.issue.ttl)?,
    )?;
    let (at, until) = (directory.display(), until(&path)?);
    let told = format!(
        "Client {name}, until {until}. It needs {at}/{name}.crt, {at}/{name}.key and {at}/ca.crt.\n\
         A [[rule]] of the server's file says what it may do; `mainstay certs show {at}/{name}.crt` has the lines for SDKs."
    );
    Ok(Outcome {
        files: made.to_vec(),
        told,
    })
}

/// The hosts that a node's certificate names already, if it may be replaced.
fn hosts_there(directory: &Path, name: &str, renew: bool) -> Result<Vec<String>, Failure> {
    let path = files::certificate(directory, NODE);
    if !path.exists() {
        return Ok(Vec::new());
    }
    let there = read_certificates(&path)?
        .into_iter()
        .next()
        .map(|dated| dated.subject)
        .unwrap_or_default();
    let file = path.display();
    if let Some(other) = there.nodes().find(|other| *other != name) {
        return Err(format!(
            "{file} is of node {other}; --to DIRECTORY makes a directory with all that node {name} needs"
        ));
    }
    if !renew {
        return Err(format!("{file} is there already; --renew replaces it"));
    }
    Ok(there.dns_names.into_iter().chain(there.addresses).collect())
}

fn must_be_name(name: &str, also: &str) -> Result<(), Failure> {
    let is_good = |c: char| c.is_ascii_alphanumeric() || also.contains(c);
    if !name.is_empty() && !name.starts_with(['-', '.']) && name.chars().all(is_good) {
        return Ok(());
    }
    let also: Vec<String> = also.chars().map(|c| format!("'{c}'")).collect();
    Err(format!(
        "{name:?} is not a valid name: it may have letters, digits and {}",
        also.join(", ")
    ))
}

/// A host as it stands in certificates.
fn host_of(text: &str) -> Result<String, Failure> {
    let host = text.trim_matches(['[', ']']);
    if let Ok(address) = host.parse::<IpAddr>() {
        if address.is_unspecified() {
            return Err(format!(
                "--host {text} stands for all addresses; say those that clients and nodes connect to"
            ));
        }
        return Ok(address.to_string());
    }
    let plain = host.strip_prefix("*.").unwrap_or(host);
    let is_label = |label: &str| {
        let is_good = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
        (1..=63).contains(&label.len()) && label.chars().all(is_good)
    };
    if plain.len() <= 253 && plain.split('.').all(is_label) {
        return Ok(host.to_ascii_lowercase());
    }
    Err(format!(
        "--host {text} is not a host name or address; say it without a scheme or port, as a.example or 10.0.0.7"
    ))
}

fn until(certificate: &Path) -> Result<String, Failure> {
    let dated = read_certificates(certificate)?.into_iter().next();
    Ok(dated
        .map(|dated| day(dated.subject.not_after))
        .unwrap_or_default())
}

/// The day of a time, as 2026-12-20.
pub fn day(at: mainstay_base::Timestamp) -> String {
    rfc3339(at).chars().take(10).collect()
}
