//! The certificates that a server's settings name: until when they are good, whether each has its key, and who signed
//! them.

use super::findings::Findings;
use crate::commands::certs::{files, inspect, issue};
use crate::serve::tls::{Ports, TlsFlags};

const ABOUT: &str = "certificates";

pub fn check(flags: &TlsFlags, found: &mut Findings) {
    // As at a start.
    let files = match (Ports::open(flags), flags.files()) {
        (Err(wrong), _) | (_, Err(wrong)) => {
            found.remark(ABOUT, wrong);
            Vec::new()
        }
        (Ok(_), Ok(files)) => {
            let pairs = files.server.iter().chain(files.peer.iter().map(|(pair, _)| pair));
            pairs.map(|pair| pair.certificate.clone()).chain(files.client_ca.clone()).collect::<Vec<_>>()
        }
    };
    let folder = flags.certs_dir.as_deref().and_then(|folder| files::certificates(folder).ok()).unwrap_or_default();
    // Flags may name keys and CAs anywhere; in a directory they are beside the certificates.
    let named = files.iter().filter(|path| !folder.contains(path)).map(|path| inspect::dated(path, issue::now()));
    let looks: Vec<_> = folder.iter().map(|path| inspect::file(path, issue::now())).chain(named).collect();
    if looks.is_empty() {
        found.fact(ABOUT, "none, so clients connect without TLS");
    }
    for look in looks {
        match look {
            Err(wrong) => found.remark(ABOUT, wrong),
            Ok(look) => {
                found.fact(ABOUT, format!("{} is valid for {} days", look.at, look.days_left(issue::now())));
                look.problems.into_iter().chain(look.remarks).for_each(|wrong| found.remark(ABOUT, wrong));
            }
        }
    }
}
