//! Certificate reloading: applies replaced files while the server runs, and warns early of expiry.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use mainstay_base::Timestamp;
use mainstay_base::sync::lock;
use mainstay_calendar::rfc3339;
use mainstay_node::Remarks;
use mainstay_runtime::{AsyncRuntime, Instant, Runtime};
use mainstay_runtime_tokio::TokioRuntime;
use mainstay_tls::expiry::{Chain, Urgency};
use mainstay_tls::{CertificateInfo, read_certificates, rejection};
use metrics::gauge;

use super::reload::Reload;
use super::tls::{Files, Ports};
use crate::{Failure, durations};

/// How often the log repeats what is wrong.
const LOG_INTERVAL: Duration = durations::DAY;
const DAY_S: i64 = durations::DAY_S.cast_signed();
/// What Temporal's gauge `certificates_expiring` counts.
const EXPIRING_WITHIN_S: i64 = 30 * DAY_S;

/// What a file of certificates is for: its name where `--certs-dir` finds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Node,
    ClientCa,
    Peer,
    PeerCa,
}

impl Role {
    fn name(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::ClientCa => "client-ca",
            Self::Peer => "peer",
            Self::PeerCa => "peer-ca",
        }
    }

    /// The command that renews it.
    fn renew_command(self, holder: &CertificateInfo) -> String {
        match self {
            Self::ClientCa | Self::PeerCa => "mainstay certs create-ca --renew".into(),
            Self::Node | Self::Peer => {
                format!(
                    "mainstay certs create-node {} --renew",
                    holder.subject.nodes().next().unwrap_or("NAME")
                )
            }
        }
    }
}

/// A file, and the certificates in it that count.
struct CertificateFile {
    role: Role,
    path: PathBuf,
    chain: Chain,
}

impl CertificateFile {
    /// Reads all readable files; the others were reported when they were loaded.
    fn read_all(files: &Files) -> Vec<Self> {
        let server = files
            .server
            .iter()
            .map(|pair| (Role::Node, &pair.certificate));
        let clients = files
            .client_ca
            .iter()
            .filter(|_| files.server.is_some())
            .map(|path| (Role::ClientCa, path));
        let peers = files
            .peer
            .iter()
            .flat_map(|(pair, ca)| [(Role::Peer, &pair.certificate), (Role::PeerCa, ca)]);
        server
            .chain(clients)
            .chain(peers)
            .filter_map(|(role, path)| Self::at(role, path))
            .collect()
    }

    fn at(role: Role, path: &Path) -> Option<Self> {
        let all = read_certificates(path).ok()?;
        let chain = match role {
            Role::Node | Role::Peer => Chain::new(all)?,
            // During a CA rotation there are two, and the newest one stays.
            Role::ClientCa | Role::PeerCa => Chain {
                leaf: all.into_iter().max_by_key(|one| one.subject.not_after)?,
                issuers: Vec::new(),
            },
        };
        Some(Self {
            role,
            path: path.to_owned(),
            chain,
        })
    }

    fn seconds_left(&self, now: Timestamp) -> i64 {
        self.chain.first_to_expire().seconds_left(now)
    }

    /// A warning about its validity period, and whether it is a problem.
    fn remark(&self, now: Timestamp) -> Option<(bool, String)> {
        let (path, leaf) = (self.path.display(), &self.chain.leaf);
        if leaf.not_before > now {
            let (begin, now) = (rfc3339(leaf.not_before), rfc3339(now));
            return Some((
                true,
                format!(
                    "{path} is valid only from {begin} on, and the clock here says {now}: set the clock"
                ),
            ));
        }
        let (urgency, ending) = self.chain.most_urgent(now)?;
        let (what, cure) = if ending == leaf {
            (
                path.to_string(),
                format!("renew it: {}", self.role.renew_command(leaf)),
            )
        } else {
            let name = &ending.subject.common_name;
            (
                format!("the intermediate CA {name:?} in {path}"),
                "get a new chain from its issuer".to_owned(),
            )
        };
        let end = rfc3339(ending.subject.not_after);
        let text = match urgency {
            Urgency::Expired => format!("{what} expired at {end}; {cure}"),
            _ => format!(
                "{what} expires at {end}, in {}; {cure}",
                ending.time_left(now)
            ),
        };
        Some((urgency > Urgency::Warning, text))
    }
}

/// Refuses to start with a peer certificate outside its validity period, since other nodes would reject it. Clients
/// decide for themselves about an expired server certificate.
pub fn check(files: &Files) -> Result<(), Failure> {
    let now = TokioRuntime::wall_clock();
    let peers = CertificateFile::read_all(files)
        .into_iter()
        .filter(|file| matches!(file.role, Role::Peer | Role::PeerCa));
    // Whether other nodes need an expired intermediate shows when the chain is verified.
    let wrong = peers
        .filter(|file| file.chain.leaf.not_before > now || file.chain.leaf.seconds_left(now) <= 0);
    match wrong.filter_map(|file| file.remark(now)).next() {
        Some((_, problem)) => Err(problem),
        None => Ok(()),
    }
}

/// Keys that every user of the machine can read.
fn open_keys(files: &Files) -> Vec<String> {
    let keys = files
        .server
        .iter()
        .chain(files.peer.iter().map(|(pair, _)| pair))
        .map(|pair| &pair.key);
    let is_open = |key: &&PathBuf| {
        std::fs::metadata(key).is_ok_and(|found| found.permissions().mode() & 0o004 != 0)
    };
    let open = keys.filter(is_open).map(|key| key.display());
    open.map(|key| format!("{key} can be read by every user of this machine: chmod 600 {key}"))
        .collect()
}

/// Reloads the certificates of a running server.
pub struct CertificateReloader {
    pub ports: Ports,
    /// This node, and the host at which clients reach it, if that was said.
    pub named: Option<(String, String)>,
    /// What operators should know besides, from the flags.
    pub reminders: Vec<String>,
    pub remarks: Arc<Mutex<Remarks>>,
}

impl CertificateReloader {
    /// Logs the warnings now, and registers the certificates for reload.
    pub fn start(self, reload: &Reload) {
        let mut logged = (
            self.inspect(),
            <TokioRuntime as AsyncRuntime>::Instant::now(),
        );
        log_remarks(&logged.0);
        if self.ports.servers().next().is_none() {
            return;
        }
        reload.add("certificates", move || {
            let refreshed = refresh(&self.ports);
            let found = self.inspect();
            if found != logged.0 || logged.1.elapsed() > LOG_INTERVAL {
                log_remarks(&found);
                logged = (found, <TokioRuntime as AsyncRuntime>::Instant::now());
            }
            refreshed
        });
    }

    fn inspect(&self) -> Remarks {
        let mut reminders = self.reminders.clone();
        reminders.extend(
            self.named
                .as_ref()
                .and_then(|(name, host)| missing_host(&self.ports, name, host)),
        );
        let found = inspect(&self.ports, reminders);
        *lock(&self.remarks) = found.clone();
        found
    }
}

fn log_remarks(found: &Remarks) {
    let all = found.problems.iter().chain(&found.remarks);
    all.for_each(|remark| tracing::warn!(component = "security", "{remark}"));
}

/// Clients verify the host name, and reject the server if the certificate lacks it.
fn missing_host(ports: &Ports, name: &str, host: &str) -> Option<String> {
    let server = ports.api.server()?;
    let (holder, file) = (
        server.certificate().subject,
        server.files().pair.certificate.display(),
    );
    let host = host.trim_matches(['[', ']']);
    (!holder.names_host(host)).then(|| {
        format!(
            "{file} does not name {host}, at which clients reach this node, so they refuse it; make it again: mainstay certs create-node \
             {name} --renew --host {host}"
        )
    })
}

/// Checks all expiry dates, and sets the gauges.
fn inspect(ports: &Ports, standing: Vec<String>) -> Remarks {
    let now = TokioRuntime::wall_clock();
    let certificates = CertificateFile::read_all(&ports.files);
    let mut found = Remarks {
        problems: Vec::new(),
        remarks: standing,
    };
    found.remarks.extend(open_keys(&ports.files));
    let marked = certificates
        .iter()
        .filter(|file| file.role == Role::Node && file.chain.leaf.is_ca);
    found
        .remarks
        .extend(marked.map(|file| format!("{} {}", file.path.display(), rejection::MARKED_AS_CA)));
    for (is_problem, text) in certificates.iter().filter_map(|file| file.remark(now)) {
        if is_problem {
            found.problems.push(text)
        } else {
            found.remarks.push(text)
        }
    }
    for file in &certificates {
        gauge!("mainstay_certificate_seconds_left", "certificate" => file.role.name())
            .set(file.seconds_left(now) as f64);
        gauge!("mainstay_certificate_lifetime_seconds", "certificate" => file.role.name())
            .set(file.chain.first_to_expire().lifetime_seconds() as f64);
    }
    if !certificates.is_empty() {
        let within = |seconds: i64| {
            certificates
                .iter()
                .filter(|file| file.seconds_left(now) <= seconds)
                .count()
        };
        gauge!("certificates_expired").set(within(0) as f64);
        gauge!("certificates_expiring").set((within(EXPIRING_WITHIN_S) - within(0)) as f64);
    }
    found
}

/// Reloads changed files. Each port loads them separately; what is the same for several is logged once.
fn refresh(ports: &Ports) -> Result<bool, Failure> {
    let (mut news, mut problems, mut closed) = (BTreeSet::new(), BTreeSet::new(), 0);
    for server in ports.servers() {
        match server.refresh() {
            Ok(refreshed) => {
                closed += refreshed.closed;
                if refreshed.changed {
                    let until = rfc3339(server.certificate().subject.not_after);
                    news.insert(format!(
                        "{}, valid until {until}",
                        server.files().pair.certificate.display()
                    ));
                }
            }
            Err(problem) => {
                problems.insert(problem);
            }
        }
    }
    if !news.is_empty() {
        problems.extend(ports.load_peer_identity().err());
    }
    news.iter()
        .for_each(|new| tracing::info!(component = "security", "in use from now on: {new}"));
    if closed > 0 {
        let why = "connections were closed: their clients' certificates expired, or their CA is no longer trusted";
        tracing::warn!(component = "security", closed, "{why}");
    }
    match problems.is_empty() {
        true => Ok(!news.is_empty()),
        false => Err(problems.into_iter().collect::<Vec<_>>().join("; ")),
    }
}

#[cfg(test)]
mod tests {
    use mainstay_base::Certificate;
    use mainstay_base::certificate::uri_of_node;

    use super::*;

    fn at(days: i64) -> Timestamp {
        Timestamp::from_nanos(days * DAY_S * 1_000_000_000)
    }

    #[test]
    fn whoever_must_renew_hears_of_it_in_time_and_how() {
        let holder = Certificate {
            uris: vec![uri_of_node("a")],
            not_after: at(365),
            ..Certificate::default()
        };
        let certificate = CertificateInfo {
            subject: holder,
            not_before: at(0),
            issuer: String::new(),
            is_ca: false,
        };
        let chain = Chain {
            leaf: certificate,
            issuers: Vec::new(),
        };
        let file = CertificateFile {
            role: Role::Peer,
            path: "certs/peer.crt".into(),
            chain,
        };
        assert_eq!(file.remark(at(300)), None);
        let (is_problem, text) = file.remark(at(340)).expect("it is said");
        assert!(
            !is_problem && text.contains("in 25 days") && text.contains("create-node a --renew"),
            "{text}"
        );
        assert!(file.remark(at(360)).expect("it is said").0);
        let (is_problem, text) = file.remark(at(366)).expect("it is said");
        assert!(
            is_problem && text.contains("expired at 1971-01-01"),
            "{text}"
        );
        assert!(
            file.remark(at(-1))
                .expect("it is said")
                .1
                .contains("set the clock")
        );
    }
}
