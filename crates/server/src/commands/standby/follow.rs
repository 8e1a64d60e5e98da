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
use mainstay_ops::{Check, Host, LabelStyle, Readiness, Version};
use mainstay_runtime::{AsyncRuntime, Runtime};
use mainstay_runtime_tokio::TokioRuntime;
use mainstay_tls::Port;
use metrics::gauge;

use super::StandbyCommandError;
use super::directory::{self, SOURCE, Source, StandbyDirectory};
use super::status::{Report, STATUS};
use crate::commands::backup::archive::{absolute, absolute_address};
use crate::commands::backup::read_key;
use crate::global_flags::Global;
use crate::output::is_unprintable;
use crate::serve::signals::{stop_requested, stop_signal};
use crate::serve::{not_bound, ops};
use crate::telemetry::{self, LogLevel};

/// How often the status file is written.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);
/// How often an empty location is searched for an archive.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The limit of connections to the port of metrics.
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

/// Follows the archive until SIGINT or SIGTERM, or until the standby fails.
pub fn run(global: &Global, flags: &Follow) -> Result<(), StandbyCommandError> {
    telemetry::start(&global.log.settings(LogLevel::Info)?, None);

    TokioRuntime::new(2).block_on(async {
        let address = absolute_address(&flags.place)?;
        let store = mainstay_backup_store::open(&address, &|name| std::env::var(name).ok())?;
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
        if let Some(address) = flags.metrics_address {
            serve_probes(address, &probes).await?;
        }

        // The end of stdin does not stop a standby.
        let stop = stop_signal(false).map_err(StandbyCommandError::Signals)?;
        tracing::info!(
            component = "standby",
            archive = source.address,
            cluster = source.cluster,
            "following"
        );

        let reporting = async {
            loop {
                // A failed write is ignored: a full disk must not end the metrics, and `status` notices a stale report.
                let _written = directory.write(STATUS, &probes.report(true));
                TokioRuntime::sleep(REPORT_INTERVAL).await;
            }
        };
        let ended = tokio::select! {
            biased;
            () = stop_requested(stop) => Ok(()),
            error = standby.follow::<TokioRuntime>() => Err(error),
            never = reporting => never,
        };

        // Both steps are taken even after a failure. The flush leaves less for a promotion to apply again, and the last
        // report says that the follower no longer runs.
        let flushed = standby.flush::<TokioRuntime>().await;
        let reported = directory.write(STATUS, &probes.report(false));
        ended.and(flushed)?;
        Ok(reported?)
    })
}

/// Serves `/metrics`, `/livez` and `/readyz` at an address, in a task of its own.
async fn serve_probes(
    address: SocketAddr,
    probes: &Arc<Probes>,
) -> Result<(), StandbyCommandError> {
    let socket = Socket::bind(address, Port::Plain)
        .await
        .map_err(|error| not_bound(address, error))?;
    let recorder = mainstay_ops::install(LabelStyle::default(), is_unprintable)
        .map_err(|reason| StandbyCommandError::Metrics { reason })?;

    let serving = ops::run(socket, CONNECTIONS_MAX, recorder, probes.clone());
    TokioRuntime::spawn_supervised("ops listener", serving);
    Ok(())
}

/// The id of the cluster whose archive is followed. A directory keeps the cluster that it began with. For a new directory,
/// the archive and its key are checked first.
async fn cluster_to_follow(
    flags: &Follow,
    store: &Arc<dyn Store>,
) -> Result<String, StandbyCommandError> {
    if let Some(Source { cluster, .. }) = directory::read(&flags.data_dir, SOURCE)? {
        return match &flags.cluster {
            Some(requested) if *requested != cluster => {
                Err(StandbyCommandError::FollowsOtherCluster {
                    path: flags.data_dir.clone(),
                    followed: cluster,
                    requested: requested.clone(),
                })
            }
            _ => Ok(cluster),
        };
    }

    let key = read_key(flags.key_file.as_deref())?;
    let candidates = match &flags.cluster {
        Some(cluster) => vec![cluster.clone()],
        None => await_open_archives(store).await?,
    };

    // With several candidates, `find` fails and asks the operator to choose.
    let cluster = match &candidates[..] {
        [only] => Some(only.as_str()),
        _ => None,
    };
    let archive = Archive::find(Arc::clone(store), cluster, key).await?;
    // Reading the last part of the log shows early whether the archive can be read with this key.
    archive.end().await?;
    Ok(archive.cluster().to_owned())
}

/// Waits until the store has an archive that no promotion has closed. Returns the cluster ids of all such archives.
async fn await_open_archives(store: &Arc<dyn Store>) -> Result<Vec<String>, Problem> {
    let mut has_warned = false;
    loop {
        let clusters = Archive::open_clusters(Arc::clone(store)).await?;
        if !clusters.is_empty() {
            return Ok(clusters);
        }

        if !has_warned {
            has_warned = true;
            tracing::warn!(
                component = "standby",
                "no cluster writes there yet; waiting for mainstay backup start"
            );
        }
        TokioRuntime::sleep(POLL_INTERVAL).await;
    }
}

/// The source of the status file, the metrics and the readiness probe.
struct Probes {
    status: Arc<Mutex<StandbyStatus>>,
    /// When this process began to follow.
    begun_ns: i64,
}

impl Probes {
    fn report(&self, is_running: bool) -> Report {
        let status = lock(&self.status).clone();
        let written_ns = TokioRuntime::wall_clock().as_nanos();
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

        // The probe needs no credentials, so it must not show the problem itself, which may name the bucket.
        let is_ready = problem.is_none() && restore_point_ns.is_some();
        let problem = (!is_ready).then(|| "see mainstay standby status".into());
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
