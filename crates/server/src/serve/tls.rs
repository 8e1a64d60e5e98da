//! TLS and mTLS settings: which certificate files there are, and what each port requires of its clients.
//!
//! | port | presents | requires |
//! |---|---|---|
//! | gRPC, HTTP API | `node.crt` | a client's certificate, if `client-ca.crt` is there; it may be required |
//! | web interface | `node.crt` | the same, never required |
//! | metrics and probes | `node.crt` | nothing |
//! | other nodes | `peer.crt` | a node's certificate |

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Args, ValueEnum};
use mainstay_runtime_tokio::{PeerIdentity, set_peer_identity};
use mainstay_tls::{
    Client, ClientCertificates, ClientOptions, HTTP_1, HTTP_2, Pair, Port, Server, ServerFiles,
    Verify,
};
use thiserror::Error;

use super::certificates;

/// Why the TLS settings cannot be used.
#[derive(Debug, Error)]
pub enum TlsError {
    #[error(
        "--certs-dir {folder} has neither node.crt nor peer.crt; make them: mainstay certs create-node NAME --host HOST --to {folder}"
    )]
    NoCertificates { folder: PathBuf },
    #[error(
        "--certs-dir {folder} cannot be read: this user lacks permission; let the server's group read it, and \
         enter the directories above it: chgrp -R GROUP {folder} && chmod -R g+rX {folder}"
    )]
    FolderDenied { folder: PathBuf },
    #[error("--certs-dir {folder} cannot be read: {source}")]
    FolderUnreadable { folder: PathBuf, source: io::Error },
    #[error(
        "there is no key for {certificate}: put {name} into --certs-dir, or name it with {flag}"
    )]
    NoKey {
        certificate: PathBuf,
        name: &'static str,
        flag: &'static str,
    },
    #[error(
        "there is no certificate for {key}: put {name} into --certs-dir, or name it with {flag}"
    )]
    NoCertificate {
        key: PathBuf,
        name: &'static str,
        flag: &'static str,
    },
    #[error(
        "--require-client-cert needs a server certificate and the CA of the client certificates: \
         --certs-dir with node.crt and client-ca.crt, or --tls-cert, --tls-key and --client-ca"
    )]
    IncompleteMutualTls,
    #[error(
        "{certificate} is there, but not the CA that verifies other nodes: copy peer-ca.crt beside it, or name it with --peer-ca"
    )]
    NoPeerCa { certificate: PathBuf },
    /// The TLS library rejects a certificate or a key.
    #[error("{reason}")]
    Unusable { reason: String },
    /// A certificate for other nodes has expired, or is not valid yet. A running server logs the same warning.
    #[error("{warning}")]
    OutsideValidity { warning: String },
    /// Replaced files were rejected, and the old ones stay in use.
    #[error("{}", reasons.join("; "))]
    NotReloaded { reasons: Vec<String> },
    #[error(
        "{flag} {listen} can be reached by other machines. Make certificates with `mainstay certs create-node NAME --host HOST` and add \
         --certs-dir, or add --insecure if the network is trusted"
    )]
    Exposed {
        flag: &'static str,
        listen: SocketAddr,
    },
}

/// Flags of both start commands.
#[derive(Clone, Debug, Default, Args)]
pub struct TlsFlags {
    /// Enables TLS with the certificates in this directory: node.crt and node.key for clients, client-ca.crt for mTLS
    /// with clients, and peer.crt, peer.key and peer-ca.crt for mTLS between nodes. `mainstay certs` creates them.
    /// Replaced files are reloaded within 10 seconds.
    #[arg(long, value_name = "DIR")]
    pub certs_dir: Option<PathBuf>,
    /// The server certificate, instead of node.crt.
    #[arg(long, value_name = "FILE", conflicts_with = "tls_outside")]
    pub tls_cert: Option<PathBuf>,
    /// The private key of the server certificate, instead of node.key.
    #[arg(long, value_name = "FILE", conflicts_with = "tls_outside")]
    pub tls_key: Option<PathBuf>,
    /// The CA that verifies client certificates (mTLS), instead of client-ca.crt.
    #[arg(long, value_name = "FILE", conflicts_with = "tls_outside")]
    pub client_ca: Option<PathBuf>,
    /// Requires mTLS: rejects gRPC and HTTP API clients without a client certificate.
    #[arg(long, conflicts_with = "tls_outside")]
    pub require_client_cert: bool,
    /// The certificate for mTLS between nodes, instead of peer.crt.
    #[arg(long, value_name = "FILE")]
    pub peer_cert: Option<PathBuf>,
    /// The private key of the peer certificate, instead of peer.key.
    #[arg(long, value_name = "FILE")]
    pub peer_key: Option<PathBuf>,
    /// The CA that verifies other nodes, instead of peer-ca.crt.
    #[arg(long, value_name = "FILE")]
    pub peer_ca: Option<PathBuf>,
    /// Whether other nodes must use mTLS. With optional, a cluster moves from plaintext to TLS in a rolling restart.
    #[arg(long, value_name = "WHEN", value_enum, default_value_t)]
    pub peer_tls: PeerTls,
    /// TLS is terminated in front of this server, by a load balancer or service mesh. Clients connect in plaintext, and
    /// must authenticate.
    #[arg(long)]
    pub tls_outside: bool,
}

/// Whether connections between nodes must use TLS, if there are certificates for them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum PeerTls {
    Optional,
    #[default]
    Required,
}

/// The paths of the certificate files that are configured.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Files {
    pub server: Option<Pair>,
    pub client_ca: Option<PathBuf>,
    /// The peer certificate, and the CA of all peer certificates.
    pub peer: Option<(Pair, PathBuf)>,
}

/// The two places where a certificate or a key is looked for: its flag, or else its name in `--certs-dir`.
#[derive(Clone, Copy)]
struct FileSource<'a> {
    flag: &'static str,
    value: &'a Option<PathBuf>,
    name: &'static str,
}

impl TlsFlags {
    /// Finds the files, and checks that none lacks its counterpart. They are not read.
    pub fn files(&self) -> Result<Files, TlsError> {
        let source = |flag, value, name| FileSource { flag, value, name };
        let server = self.pair(
            source("--tls-cert", &self.tls_cert, "node.crt"),
            source("--tls-key", &self.tls_key, "node.key"),
        )?;
        let peer = self.pair(
            source("--peer-cert", &self.peer_cert, "peer.crt"),
            source("--peer-key", &self.peer_key, "peer.key"),
        )?;
        if let (Some(folder), None, None) = (&self.certs_dir, &server, &peer) {
            return Err(TlsError::NoCertificates {
                folder: folder.clone(),
            });
        }

        // With `--tls-outside`, clients connect in plaintext even if the directory has a server certificate.
        let server = server.filter(|_| !self.tls_outside);
        let client_ca = self.find(&self.client_ca, "client-ca.crt")?;
        if self.require_client_cert && (client_ca.is_none() || server.is_none()) {
            return Err(TlsError::IncompleteMutualTls);
        }

        let peer_ca = self.find(&self.peer_ca, "peer-ca.crt")?;
        let peer = match (peer, peer_ca) {
            (Some(pair), Some(authority)) => Some((pair, authority)),
            (Some(pair), None) => {
                return Err(TlsError::NoPeerCa {
                    certificate: pair.certificate,
                });
            }
            (None, _) => None,
        };

        Ok(Files {
            server,
            client_ca,
            peer,
        })
    }

    /// The path that a flag gives, or else the file `name` in `--certs-dir` if it exists.
    fn find(&self, flag: &Option<PathBuf>, name: &str) -> Result<Option<PathBuf>, TlsError> {
        let (None, Some(folder)) = (flag, &self.certs_dir) else {
            return Ok(flag.clone());
        };

        let path = folder.join(name);
        let folder = folder.clone();
        match path.try_exists() {
            Ok(exists) => Ok(exists.then_some(path)),
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                Err(TlsError::FolderDenied { folder })
            }
            Err(source) => Err(TlsError::FolderUnreadable { folder, source }),
        }
    }

    /// Finds a certificate and its key. One without the other is an error.
    fn pair(
        &self,
        certificate: FileSource<'_>,
        key: FileSource<'_>,
    ) -> Result<Option<Pair>, TlsError> {
        let certificate_path = self.find(certificate.value, certificate.name)?;
        let key_path = self.find(key.value, key.name)?;

        match (certificate_path, key_path) {
            (Some(certificate), Some(key)) => Ok(Some(Pair { certificate, key })),
            (None, None) => Ok(None),
            (Some(certificate), None) => Err(TlsError::NoKey {
                certificate,
                name: key.name,
                flag: key.flag,
            }),
            (None, Some(key)) => Err(TlsError::NoCertificate {
                key,
                name: certificate.name,
                flag: certificate.flag,
            }),
        }
    }
}

/// The TLS configuration of each port.
#[derive(Clone, Default)]
pub struct Ports {
    pub files: Files,
    pub api: Port,
    pub http: Port,
    pub pages: Port,
    pub ops: Port,
    pub peers: Port,
}

impl Ports {
    /// Reads the certificates, and refuses those for other nodes if they are outside their validity period.
    pub fn open(flags: &TlsFlags) -> Result<Self, TlsError> {
        let files = flags.files()?;
        certificates::check(&files)?;
        Self::load(flags)
    }

    /// Reads the certificate files, and decides the TLS mode of each port. Unlike [`Self::open`], it leaves out the
    /// checks that depend on the clock.
    pub fn load(flags: &TlsFlags) -> Result<Self, TlsError> {
        let files = flags.files()?;
        let mut ports = Self {
            files: files.clone(),
            ..Self::default()
        };

        if let Some(pair) = &files.server {
            let optional = files
                .client_ca
                .clone()
                .map_or(ClientCertificates::No, ClientCertificates::Optional);
            let clients = match &files.client_ca {
                Some(authority) if flags.require_client_cert => {
                    ClientCertificates::Required(authority.clone())
                }
                _ => optional.clone(),
            };

            let port = |clients: &ClientCertificates, protocols: &[&'static [u8]]| {
                Server::open(ServerFiles {
                    pair: pair.clone(),
                    clients: clients.clone(),
                    protocols: protocols.to_vec(),
                })
                .map(Port::Tls)
                .map_err(|reason| TlsError::Unusable { reason })
            };
            // The gRPC and HTTP APIs can require a client certificate. The web interface (`pages`) accepts one, and the
            // port of metrics and probes (`ops`) asks for none.
            ports.api = port(&clients, &[HTTP_2])?;
            ports.http = port(&clients, &[HTTP_2, HTTP_1])?;
            ports.pages = port(&optional, &[HTTP_2, HTTP_1])?;
            ports.ops = port(&ClientCertificates::No, &[HTTP_2, HTTP_1])?;
        }

        if let Some((pair, authority)) = &files.peer {
            let clients = ClientCertificates::Nodes(authority.clone());
            let server = Server::open(ServerFiles {
                pair: pair.clone(),
                clients,
                protocols: Vec::new(),
            })
            .map_err(|reason| TlsError::Unusable { reason })?;
            ports.peers = match flags.peer_tls {
                PeerTls::Optional => Port::Both(server),
                PeerTls::Required => Port::Tls(server),
            };
            ports.load_peer_identity()?;
        }
        Ok(ports)
    }

    /// Loads the current peer certificate for outgoing connections to other nodes.
    pub fn load_peer_identity(&self) -> Result<(), TlsError> {
        let Some(files) = self.peers.server().map(Server::files) else {
            return Ok(());
        };
        let ClientCertificates::Nodes(authority) = &files.clients else {
            return Ok(());
        };

        let options = ClientOptions {
            ca_file: Some(authority.clone()),
            pair: Some(files.pair.clone()),
            verify: Verify::ChainOnly,
            ..ClientOptions::default()
        };
        set_peer_identity(PeerIdentity {
            client: Client::new(&options).map_err(|reason| TlsError::Unusable { reason })?,
            allows_plaintext: matches!(self.peers, Port::Both(_)),
        });
        Ok(())
    }

    /// The TLS server of each port that has one.
    pub fn servers(&self) -> impl Iterator<Item = &Server> {
        [&self.api, &self.http, &self.pages, &self.ops, &self.peers]
            .into_iter()
            .filter_map(Port::server)
    }
}

/// The host names in a port's certificate, which browsers may therefore use. Wildcards are left out: they also cover
/// other people's sites, which must not count as this server's origin.
pub fn host_names(port: &Port) -> Vec<String> {
    let names = port
        .server()
        .into_iter()
        .flat_map(|server| server.certificate().subject.dns_names);
    names.filter(|name| !name.contains('*')).collect()
}

/// What a start command requires of ports that other machines can reach: TLS and authentication, or --insecure.
#[derive(Clone, Copy, Debug)]
pub struct ExposurePolicy {
    /// Whether clients use TLS, here or in front of the server.
    pub clients: bool,
    /// Whether nodes use TLS between them.
    pub nodes: bool,
    /// Whether the network is trusted.
    pub insecure: bool,
}

impl ExposurePolicy {
    pub fn new(flags: &TlsFlags, insecure: bool) -> Result<Self, TlsError> {
        let files = flags.files()?;
        Ok(Self {
            clients: files.server.is_some() || flags.tls_outside,
            nodes: files.peer.is_some(),
            insecure,
        })
    }

    /// Refuses an address that other machines can reach without TLS, unless the network is trusted.
    pub fn check(self, flag: &'static str, listen: SocketAddr) -> Result<(), TlsError> {
        let has_tls = if flag == "--peer-listen" {
            self.nodes
        } else {
            self.clients
        };

        if listen.ip().is_loopback() || self.insecure || has_tls {
            return Ok(());
        }
        Err(TlsError::Exposed { flag, listen })
    }

    /// Warnings about insecure settings, given the addresses for clients and for other nodes.
    pub fn reminders(
        self,
        clients: &[SocketAddr],
        nodes: Option<SocketAddr>,
        peer_tls: PeerTls,
    ) -> Vec<String> {
        let is_remote = |address: &SocketAddr| !address.ip().is_loopback();
        let exposes_clients = clients.iter().any(is_remote);
        // `self.nodes` says whether nodes use TLS between them.
        let exposes_nodes = nodes.as_ref().is_some_and(is_remote) && !self.nodes;

        let mut reminders = Vec::new();
        if self.insecure && (exposes_clients || exposes_nodes) {
            reminders.push(
                "runs with --insecure: whoever reaches its ports can read and change everything; `mainstay certs` and \
                 `mainstay auth key create` close them"
                    .into(),
            );
        }

        if self.nodes && nodes.is_some() && peer_tls == PeerTls::Optional {
            reminders.push(
                "connects to other nodes without TLS if they have no certificate; once all have certificates, start each without --peer-tls=optional"
                    .into(),
            );
        }
        reminders
    }

    /// Whether a port requires authentication.
    pub fn requires_auth(self, listen: SocketAddr, tls_outside: bool) -> bool {
        // A proxy in front of the server may forward anonymous clients to the loopback address.
        tls_outside || (!listen.ip().is_loopback() && !self.insecure)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flags(folder: &std::path::Path) -> TlsFlags {
        TlsFlags {
            certs_dir: Some(folder.to_owned()),
            ..TlsFlags::default()
        }
    }

    #[test]
    fn files_are_found_by_name_or_flag_and_a_missing_one_is_named() {
        let folder = tempfile::tempdir().expect("a folder");
        let put = |name: &str| std::fs::write(folder.path().join(name), "").expect("is written");
        let refused = |flags: &TlsFlags| flags.files().expect_err("is refused").to_string();
        assert_eq!(TlsFlags::default().files().ok(), Some(Files::default()));
        assert!(refused(&flags(folder.path())).contains("certs create-node NAME"));
        put("node.crt");
        assert!(refused(&flags(folder.path())).contains("node.key"));
        put("node.key");
        let files = flags(folder.path()).files().expect("both are there");
        assert!(files.server.is_some() && files.client_ca.is_none() && files.peer.is_none());
        let strict = TlsFlags {
            require_client_cert: true,
            ..flags(folder.path())
        };
        assert!(refused(&strict).contains("client-ca.crt"));
        let named = TlsFlags {
            client_ca: Some("other.crt".into()),
            ..strict
        };
        assert_eq!(
            named.files().expect("is named").client_ca,
            Some("other.crt".into())
        );
        put("peer.crt");
        put("peer.key");
        assert!(refused(&flags(folder.path())).contains("--peer-ca"));
        put("peer-ca.crt");
        assert!(
            flags(folder.path())
                .files()
                .expect("all are there")
                .peer
                .is_some()
        );
        let outside = TlsFlags {
            tls_outside: true,
            ..flags(folder.path())
        };
        let files = outside.files().expect("all are there");
        assert!(
            files.server.is_none() && files.peer.is_some(),
            "nodes do without the balancer"
        );
    }

    #[test]
    fn other_machines_need_tls_or_trust() {
        let (near, far) = (
            "127.0.0.1:1".parse().expect("parses"),
            "0.0.0.0:1".parse().expect("parses"),
        );
        let open = ExposurePolicy {
            clients: false,
            nodes: false,
            insecure: false,
        };
        assert!(
            open.check("--listen", near).is_ok()
                && !open.requires_auth(near, false)
                && open.requires_auth(near, true)
        );
        let refused = open
            .check("--listen", far)
            .expect_err("is refused")
            .to_string();
        assert!(
            refused.contains("--certs-dir") && refused.contains("--insecure"),
            "{refused}"
        );
        let trusted = ExposurePolicy {
            insecure: true,
            ..open
        };
        assert!(trusted.check("--listen", far).is_ok() && !trusted.requires_auth(far, false));
        let tls = ExposurePolicy {
            clients: true,
            ..open
        };
        assert!(tls.check("--listen", far).is_ok() && tls.requires_auth(far, false));
        assert!(
            tls.check("--peer-listen", far).is_err(),
            "nodes have certificates of their own"
        );
    }
}
