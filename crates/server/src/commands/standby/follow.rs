//! `standby follow`: runs a standby, and publishes its status as a file and as metrics.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clap::Args;
use mainstay_backup::Problem;
use mainstay_backup::archive::{Archive, Store};
use mainstay_backup::standby::StandbyStatus;
use mainstay_base::sync::lock;
use mainstay_frontend::SERVER_VERSION;
use mainstay_http::Socket;
use mainstay_ops::{Check, Host, Readiness, Version};
use mainstay_runtime::{AsyncRuntime, Runtime};
use mainstay_runtime_tokio::TokioRuntime;
use mainstay_tls::Port;
use metrics::gauge;

use super::directory::{self, SOURCE, Source, StandbyDirectory};
use super::status::{Report, STATUS};
use crate::Failure;
use crate::commands::backup::archive::{absolute, whole_address};
use crate::commands::backup::key_of;
use crate::global_flags::Global;
use crate::output::is_unprintable;
use crate::serve::signals::{stop_requested, stop_signal};
use crate::serve::{not_bound, ops};
use crate::telemetry::{self, LogLevel};

const REPORT_EVERY: Duration = Duration::from_millis(500);
const LOOK_EVERY: Duration = Duration::from_secs(1);
const CONNECTIONS_MAX: usize = 64;

/// Flags of `standby follow`.
#[derive(Debug, Args)]
pub struct Follow {
    /// The primary's archive: a directory, or s3://bucket/prefix, gs://bucket/prefix or az://container/prefix.
    #[arg(value_name = "DIRECTORY|URL")]
    pub place: String,
    /// A new or empty directory, or the one that this standby has used before.
    #[arg(long, value_name = "DIRECTORY")]
    pub data_dir: PathBuf,
    /// The file with the encryption key, if the archive is encrypted.
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    /// The cluster id, if the location holds several archives that no promotion has closed.
    #[arg(long, value_name = "ID")]
    pub cluster: Option<String>,
    /// Where to serve /metrics, /livez and /readyz, without TLS, such as 0.0.0.0:9233. Default: nowhere.
    #[arg(long, value_name = "IP:PORT")]
    pub metrics_address: Option<SocketAddr>,
}

/// Follows until SIGINT or SIGTERM.
pub fn run(global: &Global, flags: &Follow) -> Result<(), Failure> {
    telemetry::start(&global.log.settings(LogLevel::Info)?, None);
    TokioRuntime::new(2).block_on(async {
        let address = whole_address(&flags.place)?;
        let store = mainstay_backup_store::open(&address, &|name| std::env::var(name).ok());
        let store = store.map_err(|problem| problem.to_string())?;
        let cluster = cluster_to_follow(flags, &store).await?;
        let source = Source {
            address,
            cluster,
            key_file: flags.key_file.as_deref().map(absolute).transpose()?,
        };
        directory::create(&flags.data_dir)?;
        let directory = StandbyDirectory::lock(&flags.data_dir)?;
        let mut standby = directory.open(&source, store).await?;
        directory.write(SOURCE, &source)?;
        let probes = Arc::new(Probes {
            status: standby.status(),
            begun_ns: TokioRuntime::wall_clock().as_nanos(),
        });
        if let Some(listen) = flags.metrics_address {
            let socket = Socket::bind(listen, Port::Plain)
                .await
                .map_err(|error| not_bound(listen, &error))?;
            let serving = ops::run(
                socket,
                CONNECTIONS_MAX,
                mainstay_ops::install(is_unprintable)?,
                probes.clone(),
            );
            TokioRuntime::spawn_supervised("ops listener", serving);
        }
        let stop =
            stop_signal(false).map_err(|error| format!("signals cannot be handled: {error}"))?;
        tracing::info!(
            component = "standby",
            archive = source.address,
            cluster = source.cluster,
            "following"
        );
        let reporting = async {
            loop {
                // A full disk must not end the metrics, and `status` notices an old report.
                let _written = directory.write(STATUS, &probes.report(true));
                TokioRuntime::sleep(REPORT_EVERY).await;
            }
        };
        let ended = tokio::select! {
            biased;
            () = stop_requested(stop) => Ok(()),
            error = standby.follow::<TokioRuntime>() => Err(error.to_string()),
            never = reporting => never,
        };
        // So that a promotion has less to apply again.
        let flushed = standby
            .flush::<TokioRuntime>()
            .await
            .map_err(|error| error.to_string());
        ended
            .and(flushed)
            .and(directory.write(STATUS, &probes.report(false)))
    })
}

/// The one that the directory has begun with. For a new directory the archive and its key are checked first.
async fn cluster_to_follow(flags: &Follow, store: &Arc<dyn Store>) -> Result<String, Failure> {
    if let Some(Source { cluster, .. }) = directory::read(&flags.data_dir, SOURCE)? {
        return match &flags.cluster {
            Some(other) if *other != cluster => Err(format!(
                "{} follows cluster {cluster}; choose a new directory for cluster {other}",
                flags.data_dir.display()
            )),
            _ => Ok(cluster),
        };
    }
    let (key, text) = (key_of(flags.key_file.as_deref())?, |problem: Problem| {
        problem.to_string()
    });
    let (mut open, mut was_told) = (Vec::from_iter(flags.cluster.clone()), false);
    while open.is_empty() {
        open = Archive::open_clusters(Arc::clone(store))
            .await
            .map_err(text)?;
        if open.is_empty() {
            if !std::mem::replace(&mut was_told, true) {
                tracing::warn!(
                    component = "standby",
                    "no cluster writes there yet; waiting for mainstay backup start"
                );
            }
            TokioRuntime::sleep(LOOK_EVERY).await;
        }
    }
    let cluster = open.first().filter(|_| open.len() == 1).map(String::as_str);
    let archive = Archive::find(Arc::clone(store), cluster, key)
        .await
        .map_err(text)?;
    archive.end().await.map_err(text)?;
    Ok(archive.cluster().to_owned())
}

struct Probes {
    status: Arc<Mutex<StandbyStatus>>,
    begun_ns: i64,
}

impl Probes {
    fn report(&self, is_running: bool) -> Report {
        let (status, written_ns) = (
            lock(&self.status).clone(),
            TokioRuntime::wall_clock().as_nanos(),
        );
        Report {
            status,
            begun_ns: self.begun_ns,
            written_ns,
            is_running,
        }
    }
}

impl Host for Probes {
    fn measure(&self) {
        let report = self.report(true);
        gauge!("mainstay_standby_lag_seconds").set(report.lag_seconds(report.written_ns));
        gauge!("mainstay_standby_timestamp_seconds")
            .set(report.status.restore_point_ns.unwrap_or_default() as f64 / 1e9);
    }

    fn readiness(&self) -> Pin<Box<dyn Future<Output = Readiness> + Send + '_>> {
        let StandbyStatus {
            problem,
            restore_point_ns,
            ..
        } = lock(&self.status).clone();
        // Probes are for everybody, and a problem names the bucket.
        let problem = (problem.is_some() || restore_point_ns.is_none())
            .then(|| "see mainstay standby status".into());
        Box::pin(async {
            Readiness {
                checks: vec![Check {
                    name: "standby".into(),
                    problem,
                }],
            }
        })
    }

    fn version(&self) -> Version {
        Version {
            version: env!("CARGO_PKG_VERSION"),
            server_version: SERVER_VERSION,
        }
    }
}
