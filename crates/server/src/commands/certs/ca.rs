//! `certs create-ca`: two CAs with separate keys, so that whoever may sign client certificates cannot impersonate a
//! node.

use std::path::{Path, PathBuf};
use std::time::Duration;

use mainstay_tls::read_certificates;

use super::files::{self, CA, CLIENT_CA, PEER_CA};
use super::{CreateCa, Outcome, YEAR, issue};
use crate::Failure;

const AUTHORITIES_FOR_YEARS: u32 = 10;

pub fn run(flags: &CreateCa) -> Result<Outcome, Failure> {
    let directory = &flags.directory.dir;
    if flags.retire_old {
        retire(directory)
    } else {
        create(directory, flags.renew)
    }
}

/// Creates the CAs. With `renew` the old ones stay in the files after the new ones, so their certificates remain
/// trusted.
pub fn create(directory: &Path, renew: bool) -> Result<Outcome, Failure> {
    let there = [CA, PEER_CA]
        .into_iter()
        .find(|name| files::certificate(directory, name).exists());
    if let Some(name) = there.filter(|_| !renew) {
        return Err(format!(
            "{} is there already, and what it signed would no longer be trusted; --renew makes another beside it",
            files::certificate(directory, name).display()
        ));
    }
    files::prepare(directory)?;
    let clients = files::certificate(directory, CLIENT_CA);
    // The client CA may be an external one.
    let is_ours =
        !clients.exists() && there.is_none() || same(&clients, &files::certificate(directory, CA));
    let mut made = Vec::new();
    for (name, what) in [(CA, "CA"), (PEER_CA, "CA of nodes")] {
        let mut pair = issue::authority(what, AUTHORITIES_FOR_YEARS * YEAR)?;
        pair.certificate += &still_good(&files::certificate(directory, name), issue::now());
        made.extend(files::write_pair(directory, name, &pair)?);
    }
    if is_ours {
        files::write_certificates(&clients, &files::read(&files::certificate(directory, CA))?)?;
        made.push(clients);
    }
    Ok(Outcome {
        told: told(directory, there.is_some()),
        files: made,
    })
}

fn told(directory: &Path, was_there: bool) -> String {
    let (at, flag) = (directory.display(), files::flag(directory));
    if was_there {
        return format!(
            "{at} has new CAs, and the old ones are still trusted. Now, one after the other:\n\
             1. copy ca.crt, client-ca.crt and peer-ca.crt to every node, and ca.crt to the clients\n\
             2. renew each certificate, as with `mainstay certs create-node NAME --renew{flag}`\n\
             3. `mainstay certs create-ca --retire-old{flag}`, and copy the three files once more"
        );
    }
    format!(
        "{at}/ca.crt       the CA of servers and clients; clients need this file\n\
         {at}/peer-ca.crt  the CA of nodes\n\
         Keep ca.key and peer-ca.key away from the nodes: whoever has them can impersonate any client or node.\n\
         Next: mainstay certs create-node NAME --host HOST{flag}"
    )
}

/// Keeps only the newest CA in each file.
fn retire(directory: &Path) -> Result<Outcome, Failure> {
    if let Some((path, holder)) = signed_by_old(directory)? {
        return Err(format!(
            "{} was signed by an old CA and would no longer be trusted; renew {holder} first",
            path.display()
        ));
    }
    let mut retired = Vec::new();
    for name in [CA, CLIENT_CA, PEER_CA] {
        let path = files::certificate(directory, name);
        if name == CLIENT_CA && !path.exists() {
            continue;
        }
        let text = files::read(&path)?;
        if let [newest, _, ..] = files::split(&text)[..] {
            files::write_certificates(&path, &format!("{newest}\n"))?;
            retired.push(path);
        }
    }
    let told = if retired.is_empty() {
        "There is no old CA.".to_owned()
    } else {
        "Only the newest CAs are trusted. Copy ca.crt, client-ca.crt and peer-ca.crt to every node."
            .to_owned()
    };
    Ok(Outcome {
        files: retired,
        told,
    })
}

/// A certificate in this directory that an old CA signed, and its subject.
fn signed_by_old(directory: &Path) -> Result<Option<(PathBuf, String)>, Failure> {
    let mut old = Vec::new();
    for name in [CA, PEER_CA] {
        let authorities = read_certificates(&files::certificate(directory, name))?;
        old.extend(
            authorities
                .into_iter()
                .skip(1)
                .map(|authority| authority.subject.common_name),
        );
    }
    for path in files::certificates(directory)? {
        let first = read_certificates(&path)
            .ok()
            .and_then(|dated| dated.into_iter().next());
        if let Some(first) = first.filter(|first| !first.is_ca && old.contains(&first.issuer)) {
            return Ok(Some((path, first.subject.common_name)));
        }
    }
    Ok(None)
}

/// The certificates of a file that have not expired.
fn still_good(path: &Path, now: Duration) -> String {
    let (Ok(text), Ok(dated)) = (files::read(path), read_certificates(path)) else {
        return String::new();
    };
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    let good = files::split(&text)
        .into_iter()
        .zip(dated)
        .filter(|(_, dated)| dated.subject.not_after.to_parts().0 > now);
    good.map(|(text, _)| format!("{text}\n")).collect()
}

fn same(one: &Path, other: &Path) -> bool {
    matches!((files::read(one), files::read(other)), (Ok(one), Ok(other)) if one == other)
}
