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
use super::tls::{Files, Ports, TlsError};
use crate::durations;

/// How often the log repeats what is wrong.
const LOG_INTERVAL: Duration = durations::DAY;
const DAY_S: i64 = durations::DAY_S.cast_signed();
/// Temporal's gauge `certificates_expiring` counts the certificates that have at most this long left.
const EXPIRING_THRESHOLD_S: i64 = 30 * DAY_S;

/// What a certificate file is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Node,
    ClientCa,
    Peer,
    PeerCa,
}

impl Role {
    /// The file's name in `--certs-dir` without its extension, which is also its label in metrics.
    fn name(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::ClientCa => "client-ca",
            Self::Peer => "peer",
            Self::PeerCa => "peer-ca",
        }
    }

    /// The command that renews a certificate of this role.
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

/// A warning about a certificate's validity period.
#[derive(Debug, PartialEq, Eq)]
struct ValidityWarning {
    /// Whether `cluster check` lists it as a problem, and not only as a remark.
    is_problem: bool,
    text: String,
}

/// A certificate file, with those of its certificates whose validity is watched.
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
            .filter_map(|(role, path)| Self::read(role, path))
            .collect()
    }

    fn read(role: Role, path: &Path) -> Option<Self> {
        let certificates = read_certificates(path).ok()?;
        let chain = match role {
            Role::Node | Role::Peer => Chain::new(certificates)?,
            // During a CA rotation there are two, and the newest one stays.
            Role::ClientCa | Role::PeerCa => Chain {
                leaf: certificates
                    .into_iter()
                    .max_by_key(|certificate| certificate.subject.not_after)?,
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

    /// A warning if the certificate is not valid yet, or if it or an intermediate CA has expired or soon will.
    fn remark(&self, now: Timestamp) -> Option<ValidityWarning> {
        let path = self.path.display();
        let leaf = &self.chain.leaf;

        if leaf.not_before > now {
            let begin = rfc3339(leaf.not_before);
            let now = rfc3339(now);
            return Some(ValidityWarning {
                is_problem: true,
                text: format!(
                    "{path} is valid only from {begin} on, and the clock here says {now}: set the clock"
                ),
            });
        }

        let (urgency, expiring) = self.chain.most_urgent(now)?;
        let (what, cure) = if expiring == leaf {
            (
                path.to_string(),
                format!("renew it: {}", self.role.renew_command(leaf)),
            )
        } else {
            let name = &expiring.subject.common_name;
            (
                format!("the intermediate CA {name:?} in {path}"),
                "get a new chain from its issuer".to_owned(),
            )
        };

        let end = rfc3339(expiring.subject.not_after);
        let text = match urgency {
            Urgency::Expired => format!("{what} expired at {end}; {cure}"),
            _ => format!(
                "{what} expires at {end}, in {}; {cure}",
                expiring.time_left(now)
            ),
        };
        Some(ValidityWarning {
            is_problem: urgency > Urgency::Warning,
            text,
        })
    }
}

/// Refuses to start with a peer certificate outside its validity period, since other nodes would reject it. Clients
/// decide for themselves about an expired server certificate.
pub fn check(files: &Files) -> Result<(), TlsError> {
    let now = TokioRuntime::wall_clock();
    let peers = CertificateFile::read_all(files)
        .into_iter()
        .filter(|file| matches!(file.role, Role::Peer | Role::PeerCa));

    // Only the leaf counts here. Whether other nodes need an expired intermediate shows when the chain is verified.
    let invalid = peers
        .filter(|file| file.chain.leaf.not_before > now || file.chain.leaf.seconds_left(now) <= 0);
    match invalid.filter_map(|file| file.remark(now)).next() {
        Some(warning) => Err(TlsError::OutsideValidity {
            warning: warning.text,
        }),
        None => Ok(()),
    }
}

/// A warning for each private key that every user of the machine can read.
fn world_readable_keys(files: &Files) -> Vec<String> {
    let keys = files
        .server
        .iter()
        .chain(files.peer.iter().map(|(pair, _)| pair))
        .map(|pair| &pair.key);
    let is_world_readable = |key: &&PathBuf| {
        std::fs::metadata(key).is_ok_and(|metadata| metadata.permissions().mode() & 0o004 != 0)
    };

    keys.filter(is_world_readable)
        .map(|key| key.display())
        .map(|key| format!("{key} can be read by every user of this machine: chmod 600 {key}"))
        .collect()
}

/// A node's name, and its host from `--advertise`.
pub struct AdvertisedNode {
    pub name: String,
    pub host: String,
}

/// Reloads the certificates of a running server.
pub struct CertificateReloader {
    pub ports: Ports,
    /// `None` without `--advertise`.
    pub advertised: Option<AdvertisedNode>,
    /// Warnings that follow from the flags. They are reported together with those about certificates.
    pub reminders: Vec<String>,
    /// Where the node finds the current warnings, for `cluster check`.
    pub remarks: Arc<Mutex<Remarks>>,
}

impl CertificateReloader {
    /// Logs the warnings now, and registers the certificates for reload.
    pub fn start(self, reload: &Reload) {
        // `inspect` collects the current warnings, such as of expiry, and publishes them to the node.
        let mut logged = self.inspect();
        let mut logged_at = <TokioRuntime as AsyncRuntime>::Instant::now();
        log_remarks(&logged);

        if self.ports.servers().next().is_none() {
            return;
        }
        reload.add("certificates", move || {
            let refreshed = refresh(&self.ports);

            // Warnings are logged again when they change, and at intervals as a reminder.
            let current = self.inspect();
            if current != logged || logged_at.elapsed() > LOG_INTERVAL {
                log_remarks(&current);
                logged = current;
                logged_at = <TokioRuntime as AsyncRuntime>::Instant::now();
            }

            refreshed
        });
    }

    /// Collects the current warnings, and publishes them to the node.
    fn inspect(&self) -> Remarks {
        let mut reminders = self.reminders.clone();
        if let Some(node) = &self.advertised {
            reminders.extend(missing_host(&self.ports, &node.name, &node.host));
        }

        let findings = inspect(&self.ports, reminders);
        *lock(&self.remarks) = findings.clone();
        findings
    }
}

fn log_remarks(findings: &Remarks) {
    for remark in findings.problems.iter().chain(&findings.remarks) {
        tracing::warn!(component = "security", "{remark}");
    }
}

/// A warning if the server certificate does not name the advertised host, since clients then reject the server.
fn missing_host(ports: &Ports, name: &str, host: &str) -> Option<String> {
    let server = ports.api.server()?;
    let holder = server.certificate().subject;
    let file = server.files().pair.certificate.display();
    let host = host.trim_matches(['[', ']']);

    (!holder.names_host(host)).then(|| {
        format!(
            "{file} does not name {host}, at which clients reach this node, so they refuse it; make it again: mainstay certs create-node \
             {name} --renew --host {host}"
        )
    })
}

/// Checks the certificate and key files, and sets the expiry gauges. Returns the urgent warnings as problems, and the
/// others as remarks, after the `reminders` about insecure settings.
fn inspect(ports: &Ports, reminders: Vec<String>) -> Remarks {
    let now = TokioRuntime::wall_clock();
    let certificates = CertificateFile::read_all(&ports.files);
    let mut problems = Vec::new();
    let mut remarks = reminders;

    remarks.extend(world_readable_keys(&ports.files));
    for file in &certificates {
        if file.role == Role::Node && file.chain.leaf.is_ca {
            remarks.push(format!(
                "{} {}",
                file.path.display(),
                rejection::MARKED_AS_CA
            ));
        }
    }
    for warning in certificates.iter().filter_map(|file| file.remark(now)) {
        if warning.is_problem {
            problems.push(warning.text);
        } else {
            remarks.push(warning.text);
        }
    }

    set_gauges(&certificates, now);
    Remarks { problems, remarks }
}

fn set_gauges(certificates: &[CertificateFile], now: Timestamp) {
    for file in certificates {
        gauge!("mainstay_certificate_seconds_left", "certificate" => file.role.name())
            .set(file.seconds_left(now) as f64);
        gauge!("mainstay_certificate_lifetime_seconds", "certificate" => file.role.name())
            .set(file.chain.first_to_expire().lifetime_seconds() as f64);
    }

    if !certificates.is_empty() {
        let ending_within = |seconds: i64| {
            certificates
                .iter()
                .filter(|file| file.seconds_left(now) <= seconds)
                .count()
        };
        let expired = ending_within(0);
        gauge!("certificates_expired").set(expired as f64);
        gauge!("certificates_expiring").set((ending_within(EXPIRING_THRESHOLD_S) - expired) as f64);
    }
}

/// Reloads changed files, and returns whether any had changed.
fn refresh(ports: &Ports) -> Result<bool, TlsError> {
    // Each port loads the files separately. The sets report once what is the same for several ports.
    let mut reloaded = BTreeSet::new();
    let mut problems = BTreeSet::new();
    let mut closed = 0;

    for server in ports.servers() {
        match server.refresh() {
            Ok(refreshed) => {
                closed += refreshed.closed;
                if refreshed.changed {
                    let until = rfc3339(server.certificate().subject.not_after);
                    reloaded.insert(format!(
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

    // Outgoing connections to other nodes have their own copy of the peer certificate.
    if !reloaded.is_empty()
        && let Err(error) = ports.load_peer_identity()
    {
        problems.insert(error.to_string());
    }

    for certificate in &reloaded {
        tracing::info!(component = "security", "in use from now on: {certificate}");
    }
    if closed > 0 {
        let why = "connections were closed: their clients' certificates expired, or their CA is no longer trusted";
        tracing::warn!(component = "security", closed, "{why}");
    }

    if problems.is_empty() {
        Ok(!reloaded.is_empty())
    } else {
        Err(TlsError::NotReloaded {
            reasons: problems.into_iter().collect(),
        })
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
        let ValidityWarning { is_problem, text } = file.remark(at(340)).expect("it is said");
        assert!(
            !is_problem && text.contains("in 25 days") && text.contains("create-node a --renew"),
            "{text}"
        );
        assert!(file.remark(at(360)).expect("it is said").is_problem);
        let ValidityWarning { is_problem, text } = file.remark(at(366)).expect("it is said");
        assert!(
            is_problem && text.contains("expired at 1971-01-01"),
            "{text}"
        );
        assert!(
            file.remark(at(-1))
                .expect("it is said")
                .text
                .contains("set the clock")
        );
    }
}
