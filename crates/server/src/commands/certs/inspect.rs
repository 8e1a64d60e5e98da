//! Inspects a certificate file: validity period, key, chain, and CAs that are mixed up.

use std::path::{Path, PathBuf};
use std::time::Duration;

use mainstay_base::Timestamp;
use mainstay_tls::chain::{self, Side};
use mainstay_tls::expiry::{Chain, Urgency};
use mainstay_tls::{
    CertificateInfo, ClientCertificates, Pair, Server, ServerFiles, read_certificates, rejection,
};

use super::CertsError;
use super::files::{self, CA, CLIENT_CA, NODE, PEER, PEER_CA};
use super::make::day;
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
    /// Its file, or the address of the server that presented it.
    pub at: String,
    pub kind: Kind,
    pub chain: Chain,
    /// The file of the CA that verifies it, if there is one.
    pub signed_by: Option<PathBuf>,
    /// The faults that the operator must fix, each as a sentence.
    pub problems: Vec<String>,
    /// Warnings, such as an expiry that is still some time away.
    pub remarks: Vec<String>,
}

/// Checks that a private key belongs to a certificate, by loading both as a server would.
pub fn check_key_matches(certificate: &Path, key: &Path) -> Result<(), CertsError> {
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
    .map_err(CertsError::unusable_file)
}

/// Inspects a file, with its key and its CA, which are expected in the same directory.
pub fn file(path: &Path, now: Duration) -> Result<Inspection, CertsError> {
    let mut inspection = dated(path, now)?;
    inspection.check_key(path);
    inspection.check_issuer(path, now);
    Ok(inspection)
}

/// Reads a certificate file, and inspects only the validity period. `now` is the time since the Unix epoch.
pub fn dated(path: &Path, now: Duration) -> Result<Inspection, CertsError> {
    let Some(mut chain) = Chain::new(files::parse(path)?) else {
        return Err(CertsError::EmptyFile {
            path: path.to_owned(),
        });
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
    inspection.check_validity(now, path.parent().unwrap_or(Path::new("")));
    Ok(inspection)
}

/// Classifies a certificate by the name of its file or, if that is not a fixed name, by its content.
fn kind(path: &Path, certificate: &CertificateInfo) -> Kind {
    let subject = &certificate.subject;
    let names_a_host = !subject.dns_names.is_empty() || !subject.addresses.is_empty();

    match path.file_stem().and_then(|name| name.to_str()) {
        Some(PEER) => Kind::Peer,
        Some(NODE) => Kind::Node,
        _ if certificate.is_ca => Kind::Authority,
        _ if names_a_host => Kind::Node,
        _ => Kind::Client,
    }
}

impl Inspection {
    /// The name of its subject: the node's name, else the common name, else the first DNS name.
    pub fn name(&self) -> &str {
        let subject = &self.chain.leaf.subject;
        let names = subject.nodes().chain([subject.common_name.as_str()]);
        names
            .chain(subject.dns_names.iter().map(String::as_str))
            .find(|name| !name.is_empty())
            .unwrap_or("nobody")
    }

    /// Its subject alternative names.
    pub fn names(&self) -> Vec<&str> {
        let subject = &self.chain.leaf.subject;
        subject
            .dns_names
            .iter()
            .chain(&subject.addresses)
            .chain(&subject.uris)
            .map(String::as_str)
            .collect()
    }

    /// The earliest expiry in its chain.
    pub fn end(&self) -> Timestamp {
        self.chain.first_to_expire().subject.not_after
    }

    /// The whole days until [`Self::end`]. Negative if it has expired.
    pub fn days_left(&self, now: Duration) -> i64 {
        (self.end().as_nanos() - nanos(now)).div_euclid(DAY_NS)
    }

    /// The time until [`Self::end`] as text, in days or hours.
    pub fn time_left(&self, now: Duration) -> String {
        self.chain
            .first_to_expire()
            .time_left(Timestamp::from_nanos(nanos(now)))
    }

    /// Reports problems with the validity period, and the command that fixes them.
    pub fn check_validity(&mut self, now: Duration, directory: &Path) {
        let at = &self.at;
        let begins = self.chain.leaf.not_before;
        let today = day(Timestamp::from_nanos(nanos(now)));
        if begins.as_nanos() > nanos(now) {
            self.problems.push(format!(
                "{at} is valid only from {} on, and this machine's clock says {today}: set the clock, or make the certificate again",
                day(begins)
            ));
            return;
        }

        let Some((urgency, expiring)) = self.chain.most_urgent(Timestamp::from_nanos(nanos(now)))
        else {
            return;
        };

        let name = self.name();
        let flag = files::dir_flag(directory);
        let renew_command = match self.kind {
            Kind::Authority => format!("`mainstay certs create-ca --renew{flag}`"),
            Kind::Node | Kind::Peer => format!("`mainstay certs create-node {name} --renew{flag}`"),
            Kind::Client => format!("`mainstay certs create-client {name} --renew{flag}`"),
        };

        let (what, remedy) = if *expiring == self.chain.leaf {
            (at.clone(), format!("renew it with {renew_command}"))
        } else {
            let name = &expiring.subject.common_name;
            (
                format!("the intermediate CA {name:?} in {at}"),
                "get a new chain from its issuer".to_owned(),
            )
        };

        let end = day(expiring.subject.not_after);
        match urgency {
            Urgency::Expired => self.problems.push(format!(
                "{what} expired on {end}, and today is {today}: {remedy}"
            )),
            Urgency::Problem => self
                .problems
                .push(format!("{what} expires on {end}: {remedy}")),
            Urgency::Warning => self
                .remarks
                .push(format!("{what} expires on {end}: {remedy}")),
        }
    }

    /// Reports a key beside the certificate that does not match or is world-readable, and a node's missing key.
    ///
    /// A node has two certificates: [`Kind::Node`] is its server certificate, and [`Kind::Peer`] is for mTLS between
    /// nodes.
    fn check_key(&mut self, path: &Path) {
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

        if let Err(error) = check_key_matches(path, &key) {
            self.problems.push(error.to_string());
        }
        if files::is_open_to_all(&key) {
            let key = key.display();
            self.problems.push(format!(
                "{key} can be read by every user of this machine: chmod 600 {key}"
            ));
        }
    }

    /// Verifies the certificate against the CA beside it, for each side of a connection that it is meant for.
    fn check_issuer(&mut self, path: &Path, now: Duration) {
        if self.kind != Kind::Authority && self.chain.leaf.is_ca {
            self.problems
                .push(format!("{} {}", self.at, rejection::MARKED_AS_CA));
            return;
        }

        let directory = path.parent().unwrap_or(Path::new(""));
        let existing =
            |name: &str| Some(files::certificate(directory, name)).filter(|path| path.exists());
        let (authority, sides) = match self.kind {
            Kind::Authority => return self.check_authority(path, existing(PEER_CA)),
            Kind::Node => (existing(CA), &[Side::Server][..]),
            Kind::Peer => (existing(PEER_CA), &[Side::Server, Side::Client][..]),
            Kind::Client => (
                existing(CLIENT_CA).or_else(|| existing(CA)),
                &[Side::Client][..],
            ),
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

        let first_problem = sides
            .iter()
            .find_map(|side| chain::check(path, &authority, *side, now).err());
        match first_problem {
            None => self.signed_by = Some(authority),
            // Loading it with its key may have failed for the same reason.
            Some(problem) if self.problems.contains(&problem) => {}
            Some(problem) => self.problems.push(problem),
        }
    }

    /// Checks that a CA file holds a CA, and not the CA of nodes under another name: a key that signs client certificates
    /// must not be able to impersonate a node.
    ///
    /// `of_nodes` is the file of the CA of nodes, if there is one beside `path`.
    fn check_authority(&mut self, path: &Path, of_nodes: Option<PathBuf>) {
        if !self.chain.leaf.is_ca {
            self.problems.push(format!(
                "{} is not a CA: it may not sign certificates. Was a node's or client's certificate copied there?",
                self.at
            ));
        }

        let Some(of_nodes) = of_nodes.filter(|of_nodes| of_nodes != path) else {
            return;
        };
        let Ok(node_cas) = read_certificates(&of_nodes) else {
            return;
        };

        if node_cas
            .iter()
            .any(|ca| ca.subject.fingerprint == self.chain.leaf.subject.fingerprint)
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
