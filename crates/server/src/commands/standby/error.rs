//! The errors of `mainstay standby`.

use std::io;
use std::path::PathBuf;

use mainstay_backup::Problem;
use mainstay_backup::standby::StandbyError;
use mainstay_storage::StorageError;

use crate::commands::backup::PathError;
use crate::data_dir::DataDirError;
use crate::output::{UnknownFormat, printable};
use crate::serve::BindError;
use crate::telemetry::TelemetryError;

/// How to promote a standby whose archive cannot be used.
const WITHOUT_ARCHIVE_HINT: &str =
    "if the archive is lost or out of reach, add --accept-loss --without-archive";

/// Why a `standby` command failed.
#[derive(Debug, thiserror::Error)]
pub enum StandbyCommandError {
    #[error(transparent)]
    Format(#[from] UnknownFormat),
    #[error(transparent)]
    Telemetry(#[from] TelemetryError),
    #[error(transparent)]
    Path(#[from] PathError),
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The archive or its key cannot be used.
    #[error(transparent)]
    Archive(#[from] Problem),
    #[error(transparent)]
    Standby(#[from] StandbyError),
    #[error(transparent)]
    Bind(#[from] BindError),

    #[error("{path} holds the data of a server: it was promoted, or never was a standby")]
    HoldsServer { path: PathBuf },
    #[error("{path} holds no standby; start one: mainstay standby follow")]
    NoStandby { path: PathBuf },
    #[error("{file} is damaged ({source}); delete it, and mainstay standby follow writes it again")]
    DamagedFile {
        file: PathBuf,
        source: serde_json::Error,
    },
    #[error("{path} is in use by process {process_id}; stop mainstay standby follow first")]
    InUse { path: PathBuf, process_id: u32 },
    #[error("{path} follows cluster {followed}; choose a new directory for cluster {requested}")]
    FollowsOtherCluster {
        path: PathBuf,
        followed: String,
        requested: String,
    },

    /// `mainstay_ops` cannot install the recorder of metrics.
    #[error("{reason}")]
    Metrics { reason: String },
    #[error("signals cannot be handled: {0}")]
    Signals(#[source] io::Error),
    /// `standby status` has found that the follower reports a problem, or does not run.
    #[error("{}", printable(.reason))]
    Unhealthy { reason: String },

    /// A promotion cannot open the archive's object store.
    #[error("{0}; {WITHOUT_ARCHIVE_HINT}")]
    PromotionStore(#[source] Problem),
    #[error("{}", explain_promotion(.0))]
    Promotion(#[source] StandbyError),
}

/// Why a promotion failed, with the flag that overrides the obstacle if there is one.
fn explain_promotion(error: &StandbyError) -> String {
    use Problem::{Cold, Damaged, Denied, NoArchive, Unreachable};

    match error {
        StandbyError::Closed(cluster) => format!(
            "another standby was promoted first, to cluster {cluster}; if that one is gone for good, add --accept-loss --without-archive"
        ),
        StandbyError::Archive(
            Unreachable { .. } | Denied { .. } | NoArchive(_) | Cold(_) | Damaged { .. },
        ) => format!("{error}; {WITHOUT_ARCHIVE_HINT}"),
        StandbyError::Replica(_) => format!(
            "{error}. If you have stopped the primary yourself, or this is its storage under another name, add --allow-replica"
        ),
        StandbyError::Gap(_) | StandbyError::Stalled(..) => {
            format!("{error}. To promote it as it is, add --accept-loss")
        }
        _ => error.to_string(),
    }
}
