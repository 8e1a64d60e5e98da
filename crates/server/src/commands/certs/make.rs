//! `certs create-node` and `certs create-client`.

use std::fmt::Write;
use std::net::IpAddr;
use std::path::Path;

use mainstay_calendar::rfc3339;

use super::files::{self, CA, CLIENT_CA, NODE, PEER, PEER_CA};
use super::issue::{Authority, Subject};
use super::{CertsError, CreateClient, CreateNode, Outcome, ca, inspect, issue};

/// The hosts at which a node is reached from its own machine. Every node's certificates name them.
const LOCAL_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// Creates the CAs of a directory that has none.
pub fn authorities(directory: &Path) -> Result<Outcome, CertsError> {
    ca::create(directory, false)
}

/// Whether a directory has both certificates of a node, without a problem and without a near expiry.
pub fn is_good_for_long(directory: &Path) -> bool {
    [NODE, PEER].into_iter().all(|name| {
        let inspection = inspect::file(&files::certificate(directory, name), issue::now());
        inspection
            .is_ok_and(|inspection| inspection.problems.is_empty() && inspection.remarks.is_empty())
    })
}

/// Creates or renews the server certificate and the peer certificate of a node.
pub fn node(flags: &CreateNode) -> Result<Outcome, CertsError> {
    let name = &flags.name;
    // A name may contain these characters besides letters and digits.
    check_name(name, "-_.")?;

    let ca_directory = &flags.issue.directory.dir;
    let server_ca = Authority::read(ca_directory, CA)?;
    let peer_ca = Authority::read(ca_directory, PEER_CA)?;

    let directory = flags.to.as_ref().unwrap_or(ca_directory);
    let hosts = hosts_to_certify(flags, directory)?;

    files::prepare(directory)?;
    let mut written = Vec::new();
    let pair = server_ca.issue(Subject::Node(name, &hosts), flags.issue.ttl)?;
    written.extend(files::write_pair(directory, NODE, &pair)?);
    let pair = peer_ca.issue(Subject::Peer(name, &hosts), flags.issue.ttl)?;
    written.extend(files::write_pair(directory, PEER, &pair)?);

    // A separate directory gets all that the node needs: the certificates of the CAs, but never their keys.
    if directory != ca_directory {
        for authority in [CA, CLIENT_CA, PEER_CA] {
            let from = files::certificate(ca_directory, authority);
            let to = files::certificate(directory, authority);
            if from.exists() {
                files::write_certificates(&to, &files::read(&from)?)?;
                written.push(to);
            }
        }
    }

    let until = expiry_day(&files::certificate(directory, NODE))?;
    let mut message = format!(
        "Node {name}, until {until}, reached at {}.\n",
        hosts.join(", ")
    );
    if hosts.len() == LOCAL_HOSTS.len() {
        message += "Other machines cannot reach it by these names; add --host HOST for each name or address that they use.\n";
    }
    message += &deployment_advice(ca_directory, directory, name);
    if flags.issue.renew {
        message += "\nA running node needs no restart: copy the new files over those that it has.";
    }
    Ok(Outcome {
        files: written,
        message,
    })
}

/// The hosts for a node's certificates: the local ones, and those of `--host`. A renewal without `--host` keeps the
/// hosts of the old certificate.
fn hosts_to_certify(flags: &CreateNode, directory: &Path) -> Result<Vec<String>, CertsError> {
    let previous = hosts_of_replaced_certificate(directory, &flags.name, flags.issue.renew)?;
    let requested = flags
        .host
        .iter()
        .map(|host| normalize_host(host))
        .collect::<Result<Vec<_>, _>>()?;
    let additional = if requested.is_empty() {
        previous
    } else {
        requested
    };

    let mut hosts: Vec<String> = LOCAL_HOSTS.map(str::to_owned).to_vec();
    for host in additional {
        if !hosts.contains(&host) {
            hosts.push(host);
        }
    }
    Ok(hosts)
}

/// Tells the operator which files to copy to the node.
fn deployment_advice(ca_directory: &Path, directory: &Path, name: &str) -> String {
    let at = directory.display();
    if directory != ca_directory {
        return format!(
            "{at} has all that node {name} needs: copy it there, and start the node with --certs-dir {at}"
        );
    }

    let mut message = format!(
        "On this machine, start it with --certs-dir {at}. On another it needs of these files:\n"
    );
    let needed_files = [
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
    for (file, what) in needed_files {
        let _ = writeln!(message, "  {file:<20} {what}");
    }
    message
        + "ca.key and peer-ca.key stay here. For the next node, --to DIRECTORY gathers its files."
}

/// Creates or renews the certificate of a client.
pub fn client(flags: &CreateClient) -> Result<Outcome, CertsError> {
    let name = &flags.name;
    let directory = &flags.issue.directory.dir;
    check_name(name, "-_.@")?;
    // The client's files are named after it, and must not replace those of the CAs or the node.
    if files::FIXED.contains(&name.as_str()) {
        return Err(CertsError::ReservedName { name: name.clone() });
    }

    let authority = Authority::read(directory, CA)?;
    let path = files::certificate(directory, name);
    if path.exists() && !flags.issue.renew {
        return Err(CertsError::CertificateExists { path });
    }

    let pair = authority.issue(Subject::Client(name), flags.issue.ttl)?;
    let written = files::write_pair(directory, name, &pair)?;

    let at = directory.display();
    let until = expiry_day(&path)?;
    let message = format!(
        "Client {name}, until {until}. It needs {at}/{name}.crt, {at}/{name}.key and {at}/ca.crt.\n\
         A [[rule]] of the server's file says what it may do; `mainstay certs show {at}/{name}.crt` has the lines for SDKs."
    );
    Ok(Outcome {
        files: written.to_vec(),
        message,
    })
}

/// The hosts that the node certificate in `directory` names; none if there is no such file. Fails if it must not be
/// replaced: it belongs to another node, or `renew` is not set.
fn hosts_of_replaced_certificate(
    directory: &Path,
    name: &str,
    renew: bool,
) -> Result<Vec<String>, CertsError> {
    let path = files::certificate(directory, NODE);
    if !path.exists() {
        return Ok(Vec::new());
    }

    let subject = files::parse(&path)?
        .into_iter()
        .next()
        .map(|certificate| certificate.subject)
        .unwrap_or_default();
    if let Some(owner) = subject.nodes().find(|owner| *owner != name) {
        return Err(CertsError::CertificateOfOtherNode {
            path,
            owner: owner.to_owned(),
            name: name.to_owned(),
        });
    }
    if !renew {
        return Err(CertsError::CertificateExists { path });
    }

    Ok(subject
        .dns_names
        .into_iter()
        .chain(subject.addresses)
        .collect())
}

/// Checks that a name consists of ASCII letters, digits and `punctuation`, and looks neither like a flag nor like a
/// hidden file.
fn check_name(name: &str, punctuation: &'static str) -> Result<(), CertsError> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || punctuation.contains(c);
    if !name.is_empty() && !name.starts_with(['-', '.']) && name.chars().all(is_allowed) {
        return Ok(());
    }
    Err(CertsError::InvalidName {
        name: name.to_owned(),
        punctuation,
    })
}

/// Validates a value of `--host`, and returns it as certificates spell it: a canonical IP address, or a DNS name in
/// lower case, which may begin with a wildcard.
fn normalize_host(text: &str) -> Result<String, CertsError> {
    let host = text.trim_matches(['[', ']']);
    if let Ok(address) = host.parse::<IpAddr>() {
        if address.is_unspecified() {
            return Err(CertsError::UnspecifiedHost {
                host: text.to_owned(),
            });
        }
        return Ok(address.to_string());
    }

    let domain = host.strip_prefix("*.").unwrap_or(host);
    let is_label = |label: &str| {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
        (1..=63).contains(&label.len()) && label.chars().all(is_allowed)
    };
    if domain.len() <= 253 && domain.split('.').all(is_label) {
        return Ok(host.to_ascii_lowercase());
    }
    Err(CertsError::InvalidHost {
        host: text.to_owned(),
    })
}

/// The day on which the first certificate of a file expires.
fn expiry_day(path: &Path) -> Result<String, CertsError> {
    let first = files::parse(path)?.into_iter().next();
    Ok(first
        .map(|certificate| day(certificate.subject.not_after))
        .unwrap_or_default())
}

/// The day of a time, as 2026-12-20.
pub fn day(at: mainstay_base::Timestamp) -> String {
    rfc3339(at).chars().take(10).collect()
}
