//! `certs create-ca`: creates two CAs with separate keys, so that the key that signs client certificates cannot be used
//! to impersonate a node.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::files::{self, CA, CLIENT_CA, PEER_CA};
use super::{CertsError, CreateCa, Outcome, YEAR, issue};

const CA_LIFETIME_YEARS: u32 = 10;

/// Creates the CAs, or begins or ends their rotation.
pub fn run(flags: &CreateCa) -> Result<Outcome, CertsError> {
    let directory = &flags.directory.dir;
    if flags.retire_old {
        retire(directory)
    } else {
        create(directory, flags.renew)
    }
}

/// Creates the CAs. With `renew` the old ones stay in the files after the new ones, so their certificates remain
/// trusted.
pub fn create(directory: &Path, renew: bool) -> Result<Outcome, CertsError> {
    let existing = [CA, PEER_CA]
        .into_iter()
        .map(|name| files::certificate(directory, name))
        .find(|path| path.exists());
    let is_rotation = existing.is_some();
    if let Some(path) = existing
        && !renew
    {
        return Err(CertsError::CaExists { path });
    }
    files::prepare(directory)?;

    // The client CA is a copy of the CA, unless the operator has put an external one there or has deleted it.
    let client_ca = files::certificate(directory, CLIENT_CA);
    let is_first_client_ca = !client_ca.exists() && !is_rotation;
    let is_client_ca_a_copy =
        is_first_client_ca || have_same_content(&client_ca, &files::certificate(directory, CA));

    let mut written = Vec::new();
    for (name, purpose) in [(CA, "CA"), (PEER_CA, "CA of nodes")] {
        let mut pair = issue::authority(purpose, CA_LIFETIME_YEARS * YEAR)?;
        pair.certificate +=
            &unexpired_certificates(&files::certificate(directory, name), issue::now());
        written.extend(files::write_pair(directory, name, &pair)?);
    }
    if is_client_ca_a_copy {
        files::write_certificates(
            &client_ca,
            &files::read(&files::certificate(directory, CA))?,
        )?;
        written.push(client_ca);
    }

    Ok(Outcome {
        message: next_steps(directory, is_rotation),
        files: written,
    })
}

/// Tells the operator what was created, and what to do next.
fn next_steps(directory: &Path, is_rotation: bool) -> String {
    let at = directory.display();
    let flag = files::dir_flag(directory);

    if is_rotation {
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

/// Ends a rotation: keeps only the newest CA in each file. Fails if a certificate in the directory still needs an old one.
fn retire(directory: &Path) -> Result<Outcome, CertsError> {
    if let Some((path, subject)) = signed_by_old(directory)? {
        return Err(CertsError::SignedByOldCa { path, subject });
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

    let message = if retired.is_empty() {
        "There is no old CA.".to_owned()
    } else {
        "Only the newest CAs are trusted. Copy ca.crt, client-ca.crt and peer-ca.crt to every node."
            .to_owned()
    };
    Ok(Outcome {
        files: retired,
        message,
    })
}

/// Finds a certificate in this directory that an old CA has signed. Returns its path and its common name.
fn signed_by_old(directory: &Path) -> Result<Option<(PathBuf, String)>, CertsError> {
    let mut old_names = Vec::new();
    for name in [CA, PEER_CA] {
        let authorities = files::parse(&files::certificate(directory, name))?;
        old_names.extend(
            authorities
                .into_iter()
                .skip(1)
                .map(|authority| authority.subject.common_name),
        );
    }

    for path in files::certificates(directory)? {
        let first = files::parse(&path)
            .ok()
            .and_then(|certificates| certificates.into_iter().next());
        if let Some(first) = first.filter(|first| !first.is_ca && old_names.contains(&first.issuer))
        {
            return Ok(Some((path, first.subject.common_name)));
        }
    }
    Ok(None)
}

/// The PEM text of a file's certificates that have not expired. Empty if the file is missing or unreadable.
fn unexpired_certificates(path: &Path, now: Duration) -> String {
    let (Ok(text), Ok(certificates)) = (files::read(path), files::parse(path)) else {
        return String::new();
    };

    let now_s = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    files::split(&text)
        .into_iter()
        .zip(certificates)
        .filter(|(_, certificate)| certificate.subject.not_after.to_parts().0 > now_s)
        .map(|(text, _)| format!("{text}\n"))
        .collect()
}

/// Whether both files can be read and are equal.
fn have_same_content(one: &Path, other: &Path) -> bool {
    matches!((files::read(one), files::read(other)), (Ok(one), Ok(other)) if one == other)
}
