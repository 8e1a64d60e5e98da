//! The certificates that a server's settings name: until when they are good, whether each has its key, and who signed
//! them.

use super::findings::Findings;
use crate::commands::certs::{files, inspect, issue};
use crate::serve::tls::{Ports, TlsFlags};

const ABOUT: &str = "certificates";

pub fn check(flags: &TlsFlags, found: &mut Findings) {
    // As at a start.
    let opened = Ports::open(flags);
    let can_start = opened.is_ok();
    let files = match (opened, flags.files()) {
        (Err(wrong), _) | (_, Err(wrong)) => {
            found.remark(ABOUT, wrong);
            Vec::new()
        }
        (Ok(_), Ok(files)) => {
            let pairs = files
                .server
                .iter()
                .chain(files.peer.iter().map(|(pair, _)| pair));
            pairs
                .map(|pair| pair.certificate.clone())
                .chain(files.client_ca.clone())
                .collect::<Vec<_>>()
        }
    };
    let folder = flags
        .certs_dir
        .as_deref()
        .and_then(|folder| files::certificates(folder).ok())
        .unwrap_or_default();
    // Flags may name keys and CAs anywhere; in a directory they are beside the certificates.
    let named = files
        .iter()
        .filter(|path| !folder.contains(path))
        .map(|path| inspect::dated(path, issue::now()));
    let looks: Vec<_> = folder
        .iter()
        .map(|path| inspect::file(path, issue::now()))
        .chain(named)
        .collect();
    if looks.is_empty() && can_start {
        found.fact(ABOUT, "none, so clients connect without TLS");
    }
    for look in looks {
        match look {
            Err(wrong) => found.remark(ABOUT, wrong.to_string()),
            Ok(look) => {
                let now = issue::now();
                let left = match look.days_left(now) {
                    ..0 => "has expired".to_owned(),
                    0.. => format!("is valid for {}", look.time_left(now)),
                };
                found.fact(ABOUT, format!("{} {left}", look.at));
                look.problems
                    .into_iter()
                    .chain(look.remarks)
                    .for_each(|wrong| found.remark(ABOUT, wrong));
            }
        }
    }
}
