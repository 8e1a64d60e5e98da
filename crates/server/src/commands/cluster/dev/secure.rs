//! The additional steps of `cluster dev --secure`: certificates for each node, the first API key, and the snippets with
//! which clients connect.

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use mainstay_api::admin::{
    CreateKeyRequest, EnforceAccessRequest, GetClusterStatusRequest, GetClusterStatusResponse,
    ListKeysRequest,
};
use mainstay_base::features::OPERATION_PUT_ACCESS;
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;
use tonic::Status;

use crate::client::{Admin, ClientError, ConnectFlags, Target};
use crate::commands::certs::sdk::{self, Connection};
use crate::commands::certs::{CertsError, CreateNode, Directory, IssueFlags, YEAR, files, make};
use crate::commands::cluster::error::DevError;
use crate::commands::cluster::status;

/// The name of the first key.
const KEY_NAME: &str = "cluster-dev";
const READY_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A cluster's certificates: the CAs in one directory, and in it a directory for each node.
pub struct SecureSetup {
    certificates: PathBuf,
}

impl SecureSetup {
    /// Creates the certificates that are missing below `data`, and renews those that expire soon or have a problem.
    pub fn prepare(data: &Path, nodes: &[String]) -> Result<Self, CertsError> {
        let secured = Self {
            certificates: data.join("certs"),
        };
        let certificates = &secured.certificates;
        if !files::certificate(certificates, files::CA).exists() {
            make::authorities(certificates)?;
        }

        for name in nodes {
            let to = secured.certificates_of(name);
            if make::is_good_for_long(&to) {
                continue;
            }

            let directory = Directory {
                dir: certificates.clone(),
            };
            let issue = IssueFlags {
                directory,
                ttl: YEAR,
                renew: true,
            };
            make::node(&CreateNode {
                name: name.clone(),
                host: Vec::new(),
                to: Some(to),
                issue,
            })?;
        }
        Ok(secured)
    }

    /// The directory for a node's `--certs-dir`.
    pub fn certificates_of(&self, node: &str) -> PathBuf {
        self.certificates.join(node)
    }

    /// Creates the first API key if there is none, and enforces authentication. Returns the text to print: the nodes, and how
    /// to connect. `data` is a node's directory, whose admin socket needs no key.
    pub async fn enforce_access(&self, data: &Path, address: &str) -> Result<String, DevError> {
        let socket = ConnectFlags {
            data_dir: Some(data.to_owned()),
            ..ConnectFlags::default()
        };
        let target = Target::new(&socket, None)?;
        let refused = |status: Status| DevError::FirstKey(target.call_error(&status));
        let (mut admin, cluster) = await_ready(&target).await?;

        let response = admin.list_keys(ListKeysRequest {}).await.map_err(refused)?;
        let keys = response.into_inner().keys;
        let has_key = keys
            .iter()
            .any(|key| key.name == KEY_NAME && key.revoked_ns == 0);

        let mut new_key = None;
        if !has_key {
            // The two zeros mean that the key does not expire, and has no rate limit.
            let request = CreateKeyRequest {
                name: KEY_NAME.to_owned(),
                grants: vec!["cluster:admin".to_owned()],
                ttl_s: 0,
                calls_per_second: 0,
            };
            let response = admin.create_key(request).await.map_err(refused)?;
            new_key = Some(response.into_inner().key);
        }

        let enforce = EnforceAccessRequest {
            enforce: true,
            dry_run: false,
        };
        admin.enforce_access(enforce).await.map_err(refused)?;
        Ok(status::nodes(&cluster) + &self.how_to_connect(data, address, new_key.as_deref()))
    }

    /// The settings and the snippets for clients. `key` is `None` if an earlier start has created it.
    fn how_to_connect(&self, data: &Path, address: &str, key: Option<&str>) -> String {
        let ca = files::certificate(&self.certificates, files::CA);
        let mut text = format!(
            "\naddress    {address}, with TLS\nCA         {}\n",
            ca.display()
        );
        let _ = match key {
            Some(key) => writeln!(
                text,
                "key        {key}\n           may do everything, and is shown only now"
            ),
            None => writeln!(
                text,
                "key        that of the first start; `mainstay auth key rotate {KEY_NAME} --data-dir {}` makes another",
                data.display()
            ),
        };

        let key = key.unwrap_or("API_KEY");
        let _ = write!(
            text,
            "\n`mainstay`, `temporal` and SDKs that read their configuration need only:\n\
             export TEMPORAL_ADDRESS={address} TEMPORAL_TLS_SERVER_CA_CERT_PATH={}\nexport TEMPORAL_API_KEY={key}\n",
            ca.display()
        );

        let connection = Connection {
            address,
            ca: Some(&ca),
            certificate: None,
            key: Some(key),
        };
        for (name, lines) in sdk::lines(&connection)
            .iter()
            .filter(|(name, _)| *name != "temporal")
        {
            let _ = write!(text, "\n{name}:\n{lines}\n");
        }
        text + "\n"
    }
}

/// Waits until keys can be created: the node opens its admin socket a moment after its gRPC port, and a new cluster needs
/// a moment to raise its feature level. After [`READY_TIMEOUT`] it returns the last result, whatever that is.
async fn await_ready(target: &Target) -> Result<(Admin, GetClusterStatusResponse), ClientError> {
    let begun = Instant::now();
    loop {
        let is_late = begun.elapsed() > READY_TIMEOUT;
        match connect(target).await {
            Ok((_, cluster)) if cluster.level < OPERATION_PUT_ACCESS && !is_late => {}
            Err(_) if !is_late => {}
            result => return result,
        }
        TokioRuntime::sleep(POLL_INTERVAL).await;
    }
}

/// Connects to the node, and fetches the cluster's status.
async fn connect(target: &Target) -> Result<(Admin, GetClusterStatusResponse), ClientError> {
    let mut admin = target.admin().await?;
    let cluster = admin.get_cluster_status(GetClusterStatusRequest {}).await;
    let cluster = cluster.map_err(|status| target.call_error(&status))?;
    Ok((admin, cluster.into_inner()))
}
