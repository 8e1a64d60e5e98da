//! What `cluster dev --secure` does besides: certificates for each node, the first key, and the lines with which
//! clients connect.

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

use crate::Failure;
use crate::client::{Admin, ConnectFlags, Target};
use crate::commands::certs::sdk::{self, Way};
use crate::commands::certs::{CreateNode, Directory, IssueFlags, YEAR, files, make};
use crate::commands::cluster::status;

/// The name of the first key.
const KEY: &str = "cluster-dev";
const READY_WITHIN: Duration = Duration::from_secs(30);
const AGAIN: Duration = Duration::from_millis(50);

/// A cluster's certificates: the CAs in one directory, and in it a directory for each node.
pub struct SecureSetup {
    certificates: PathBuf,
}

impl SecureSetup {
    /// Makes what is missing, and renews what expires soon.
    pub fn prepare(data: &Path, nodes: &[String]) -> Result<Self, Failure> {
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

    pub fn certificates_of(&self, node: &str) -> PathBuf {
        self.certificates.join(node)
    }

    /// Enforces authentication, creates the first API key if there is none, and says how to connect. `data` is a node's
    /// directory, whose admin socket needs no key.
    pub async fn open(&self, data: &Path, address: &str) -> Result<String, Failure> {
        let socket = ConnectFlags {
            data_dir: Some(data.to_owned()),
            ..ConnectFlags::default()
        };
        let target = Target::new(&socket, None)?;
        let refused = |status: Status| {
            format!(
                "the cluster's first key cannot be made: {}",
                target.explain(&status)
            )
        };
        let (mut admin, cluster) = ready(&target).await?;
        let known = admin
            .list_keys(ListKeysRequest {})
            .await
            .map_err(refused)?
            .into_inner()
            .keys;
        let key = if known
            .iter()
            .any(|key| key.name == KEY && key.revoked_ns == 0)
        {
            None
        } else {
            let grants = vec!["cluster:admin".to_owned()];
            let request = CreateKeyRequest {
                name: KEY.to_owned(),
                grants,
                ttl_s: 0,
                calls_per_second: 0,
            };
            Some(
                admin
                    .create_key(request)
                    .await
                    .map_err(refused)?
                    .into_inner()
                    .key,
            )
        };
        let enforce = EnforceAccessRequest {
            enforce: true,
            dry_run: false,
        };
        admin.enforce_access(enforce).await.map_err(refused)?;
        Ok(status::nodes(&cluster) + &self.told(data, address, key.as_deref()))
    }

    fn told(&self, data: &Path, address: &str, key: Option<&str>) -> String {
        let ca = files::certificate(&self.certificates, files::CA);
        let mut told = format!(
            "\naddress    {address}, with TLS\nCA         {}\n",
            ca.display()
        );
        let _ = match key {
            Some(key) => writeln!(
                told,
                "key        {key}\n           may do everything, and is shown only now"
            ),
            None => writeln!(
                told,
                "key        that of the first start; `mainstay auth key rotate {KEY} --data-dir {}` makes another",
                data.display()
            ),
        };
        let key = key.unwrap_or("API_KEY");
        let _ = write!(
            told,
            "\n`mainstay`, `temporal` and SDKs that read their configuration need only:\n\
             export TEMPORAL_ADDRESS={address} TEMPORAL_TLS_SERVER_CA_CERT_PATH={}\nexport TEMPORAL_API_KEY={key}\n",
            ca.display()
        );
        let way = Way {
            address,
            ca: Some(&ca),
            certificate: None,
            key: Some(key),
        };
        for (name, lines) in sdk::lines(&way)
            .iter()
            .filter(|(name, _)| *name != "temporal")
        {
            let _ = write!(told, "\n{name}:\n{lines}\n");
        }
        told + "\n"
    }
}

/// Waits until keys can be made. The node listens for its clients a moment before it opens its socket, and a new
/// cluster first finds out what all its nodes know.
async fn ready(target: &Target) -> Result<(Admin, GetClusterStatusResponse), Failure> {
    let begun = Instant::now();
    loop {
        let is_late = begun.elapsed() > READY_WITHIN;
        match reach(target).await {
            Ok((_, cluster)) if cluster.level < OPERATION_PUT_ACCESS && !is_late => {}
            Err(_) if !is_late => {}
            reached => return reached,
        }
        TokioRuntime::sleep(AGAIN).await;
    }
}

async fn reach(target: &Target) -> Result<(Admin, GetClusterStatusResponse), Failure> {
    let mut admin = target.admin().await?;
    let cluster = admin.get_cluster_status(GetClusterStatusRequest {}).await;
    Ok((
        admin,
        cluster
            .map_err(|status| target.explain(&status))?
            .into_inner(),
    ))
}
