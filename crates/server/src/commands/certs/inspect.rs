//! Inspects a certificate file: validity period, key, chain, and CAs that are mixed up.

use std::path::{Path, PathBuf};
use std::time::Duration;

use mainstay_base::Timestamp;
use mainstay_tls::chain::{self, Side};
use mainstay_tls::expiry::{Chain, Urgency};
use mainstay_tls::{
    CertificateInfo, ClientCertificates, Pair, Server, ServerFiles, read_certificates, rejection,
};

use super::files::{self, CA, CLIENT_CA, NODE, PEER, PEER_CA};
use super::make::day;
use crate::Failure;
use crate::durations::DAY_NS;

/// What a certificate is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A CA.
    Authority,
    /// A node's server certificate.
    Node,
    /// A node's peer certificate.
    Peer,
    Client,
}

/// A certificate, and what its inspection found.
#[derive(Debug)]
pub struct Inspection {
    /// Its file, or the address of the server that showed it.
    pub at: String,
    pub kind: Kind,
    pub chain: Chain,
    /// The file of its CA.
    pub signed_by: Option<PathBuf>,
    pub problems: Vec<String>,
    pub remarks: Vec<String>,
}

/// Sees that a key belongs to a certificate.
pub fn fit(certificate: &Path, key: &Path) -> Result<(), Failure> {
    let pair = Pair {
        certificate: certificate.to_owned(),
        key: key.to_owned(),
    };
    Server::open(ServerFiles {
        pair,
        clients: ClientCertificates::No,
        protocols: Vec::new(),
    })
    .map(drop)
}

/// Inspects a file, with its key and its CA, which are expected in the same directory.
pub fn file(path: &Path, now: Duration) -> Result<Inspection, Failure> {
    let mut inspection = dated(path, now)?;
    inspection.key(path);
    inspection.verify(path, now);
    Ok(inspection)
}

/// Inspects only the validity period.
pub fn dated(path: &Path, now: Duration) -> Result<Inspection, Failure> {
    let Some(mut chain) = Chain::new(read_certificates(path)?) else {
        return Err(format!("{} holds no certificate", path.display()));
    };
    let kind = kind(path, &chain.leaf);
    if kind == Kind::Authority {
        // A bundle of CAs is no chain: during a rotation the old ones follow the new one.
        chain.issuers.clear();
    }
    let at = path.display().to_string();
    let mut inspection = Inspection {
        at,
        kind,
        chain,
        signed_by: None,
        problems: Vec::new(),
        remarks: Vec::new(),
    };
    inspection.dates(now, path.parent().unwrap_or(Path::new("")));
    Ok(inspection)
}

/// What a file is for, by its name, and if that says nothing, by what it holds.
fn kind(path: &Path, certificate: &CertificateInfo) -> Kind {
    match path.file_stem().and_then(|name| name.to_str()) {
        Some(PEER) => Kind::Peer,
        Some(NODE) => Kind::Node,
        _ if certificate.is_ca => Kind::Authority,
        _ if certificate.subject.dns_names.is_empty()
            && certificate.subject.addresses.is_empty() =>
        {
            Kind::Client
        }
        _ => Kind::Node,
    }
}

impl Inspection {
    /// The name of its subject.
    pub fn name(&self) -> &str {
        let holder = &self.chain.leaf.subject;
        let names = holder.nodes().chain([holder.common_name.as_str()]);
        names
            .chain(holder.dns_names.iter().map(String::as_str))
            .find(|name| !name.is_empty())
            .unwrap_or("nobody")
    }

    /// Every name that it is good for.
    pub fn names(&self) -> Vec<&str> {
        let holder = &self.chain.leaf.subject;
        holder
            .dns_names
            .iter()
            .chain(&holder.addresses)
            .chain(&holder.uris)
            .map(String::as_str)
            .collect()
    }

    /// When the first certificate of its chain expires.
    pub fn end(&self) -> Timestamp {
        self.chain.first_to_expire().subject.not_after
    }

    pub fn days_left(&self, now: Duration) -> i64 {
        (self.end().as_nanos() - nanos(now)).div_euclid(DAY_NS)
    }

    /// The same for people, in days or hours.
    pub fn time_left(&self, now: Duration) -> String {
        self.chain
            .first_to_expire()
            .time_left(Timestamp::from_nanos(nanos(now)))
    }

    /// Reports problems with the validity period, and the command that fixes them.
    pub fn dates(&mut self, now: Duration, directory: &Path) {
        let (at, begins) = (&self.at, self.chain.leaf.not_before);
        let today = day(Timestamp::from_nanos(nanos(now)));
        if begins.as_nanos() > nanos(now) {
            self.problems.push(format!(
                "{at} is valid only from {} on, and this machine's clock says {today}: set the clock, or make the certificate again",
                day(begins)
            ));
            return;
        }
        let Some((urgency, ending)) = self.chain.most_urgent(Timestamp::from_nanos(nanos(now)))
        else {
            return;
        };
        let name = self.name();
        let flag = files::flag(directory);
        let renew_command = match self.kind {
            Kind::Authority => format!("`mainstay certs create-ca --renew{flag}`"),
            Kind::Node | Kind::Peer => format!("`mainstay certs create-node {name} --renew{flag}`"),
            Kind::Client => format!("`mainstay certs create-client {name} --renew{flag}`"),
        };
        let (what, cure) = if *ending == self.chain.leaf {
            (at.clone(), format!("renew it with {renew_command}"))
        } else {
            let name = &ending.subject.common_name;
            (
                format!("the intermediate CA {name:?} in {at}"),
                "get a new chain from its issuer".to_owned(),
            )
        };
        let end = day(ending.subject.not_after);
        match urgency {
            Urgency::Expired => self.problems.push(format!(
                "{what} expired on {end}, and today is {today}: {cure}"
            )),
            Urgency::Problem => self
                .problems
                .push(format!("{what} expires on {end}: {cure}")),
            Urgency::Warning => self
                .remarks
                .push(format!("{what} expires on {end}: {cure}")),
        }
    }

    fn key(&mut self, path: &Path) {
        let key = path.with_extension("key");
        if !key.exists() {
            if matches!(self.kind, Kind::Node | Kind::Peer) {
                self.problems.push(format!(
                    "there is no {}, without which a node cannot use {}",
                    key.display(),
                    self.at
                ));
            }
            return;
        }
        self.problems.extend(fit(path, &key).err());
        if files::is_open_to_all(&key) {
            let key = key.display();
            self.problems.push(format!(
                "{key} can be read by every user of this machine: chmod 600 {key}"
            ));
        }
    }

    fn verify(&mut self, path: &Path, now: Duration) {
        if self.kind != Kind::Authority && self.chain.leaf.is_ca {
            self.problems
                .push(format!("{} {}", self.at, rejection::MARKED_AS_CA));
            return;
        }
        let directory = path.parent().unwrap_or(Path::new(""));
        let there =
            |name: &str| Some(files::certificate(directory, name)).filter(|path| path.exists());
        let (authority, sides) = match self.kind {
            Kind::Authority => return self.authority(path, there(PEER_CA)),
            Kind::Node => (there(CA), &[Side::Server][..]),
            Kind::Peer => (there(PEER_CA), &[Side::Server, Side::Client][..]),
            Kind::Client => (there(CLIENT_CA).or_else(|| there(CA)), &[Side::Client][..]),
        };
        let Some(authority) = authority else {
            let missing = "no CA beside it, so its issuer cannot be verified here";
            match self.kind {
                Kind::Peer => self.problems.push(format!(
                    "there is no {}, the CA that verifies other nodes: copy it from where the certificates are made",
                    files::certificate(directory, PEER_CA).display()
                )),
                _ => self.remarks.push(format!("{} has {missing}", self.at)),
            }
            return;
        };
        let wrong = sides
            .iter()
            .find_map(|side| chain::check(path, &authority, *side, now).err());
        match wrong {
            None => self.signed_by = Some(authority),
            // Loading it with its key may have failed for the same reason.
            Some(problem) if self.problems.contains(&problem) => {}
            Some(problem) => self.problems.push(problem),
        }
    }

    /// Whoever may sign client certificates must not be able to impersonate a node.
    fn authority(&mut self, path: &Path, of_nodes: Option<PathBuf>) {
        if !self.chain.leaf.is_ca {
            self.problems.push(format!(
                "{} is not a CA: it may not sign certificates. Was a node's or client's certificate copied there?",
                self.at
            ));
        }
        let Some(of_nodes) = of_nodes.filter(|of_nodes| of_nodes != path) else {
            return;
        };
        let Ok(nodes) = read_certificates(&of_nodes) else {
            return;
        };
        if nodes
            .iter()
            .any(|node| node.subject.fingerprint == self.chain.leaf.subject.fingerprint)
        {
            let of_nodes = of_nodes.display();
            self.problems.push(format!(
                "{of_nodes} is the same CA as {}: whoever may issue client certificates could impersonate nodes. Put the peer-ca.crt \
                 of `mainstay certs create-ca` there",
                self.at
            ));
        }
    }
}

fn nanos(at: Duration) -> i64 {
    i64::try_from(at.as_nanos()).unwrap_or(i64::MAX)
}
