//! Checks the certificates that a server's settings name: when they expire, whether each has its key, and which CA
//! signed them.

use super::findings::Findings;
use crate::commands::certs::{files, inspect, issue};
use crate::serve::tls::{Ports, TlsFlags};

const ABOUT: &str = "certificates";

/// Reports how long each certificate is valid, and the problems that are found with it.
pub fn check(flags: &TlsFlags, findings: &mut Findings) {
    // Load the files as a starting server does, to meet the same errors.
    let opened = Ports::open(flags);
    let can_start = opened.is_ok();

    let mut named_paths = Vec::new();
    match (opened, flags.files()) {
        (Err(error), _) => findings.remark(ABOUT, error),
        (_, Err(error)) => findings.remark(ABOUT, error),
        (Ok(_), Ok(files)) => {
            let peer_pair = files.peer.iter().map(|(pair, _)| pair);
            let pairs = files.server.iter().chain(peer_pair);
            named_paths.extend(pairs.map(|pair| pair.certificate.clone()));
            named_paths.extend(files.client_ca.clone());
        }
    }
    let directory_paths = flags
        .certs_dir
        .as_deref()
        .and_then(|directory| files::certificates(directory).ok())
        .unwrap_or_default();

    // In a certificate directory, keys and CAs are beside the certificates and can be checked too. Flags may name them
    // anywhere, so of those certificates only the dates are checked.
    let dates_only = named_paths
        .iter()
        .filter(|path| !directory_paths.contains(path))
        .map(|path| inspect::dated(path, issue::now()));
    let inspections: Vec<_> = directory_paths
        .iter()
        .map(|path| inspect::file(path, issue::now()))
        .chain(dates_only)
        .collect();

    if inspections.is_empty() && can_start {
        findings.fact(ABOUT, "none, so clients connect without TLS");
    }
    for inspection in inspections {
        let certificate = match inspection {
            Ok(certificate) => certificate,
            Err(error) => {
                findings.remark(ABOUT, error);
                continue;
            }
        };

        let now = issue::now();
        let validity = match certificate.days_left(now) {
            ..0 => "has expired".to_owned(),
            0.. => format!("is valid for {}", certificate.time_left(now)),
        };
        findings.fact(ABOUT, format!("{} {validity}", certificate.at));

        for problem in certificate.problems.into_iter().chain(certificate.remarks) {
            findings.remark(ABOUT, problem);
        }
    }
}
