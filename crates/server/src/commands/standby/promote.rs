//! `standby promote`: turns a standby's directory into that of a new cluster's first node. It can be repeated after any
//! failure.

use std::fs;
use std::path::PathBuf;

use clap::Args;
use mainstay_backup::standby::{Promotion, PromotionMode, StandbyError};
use mainstay_base::Timestamp;
use mainstay_calendar::rfc3339_nanos;
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;
use mainstay_storage_rocksdb::RocksLog;

use super::StandbyCommandError;
use super::directory::{self, SOURCE, Source, StandbyDirectory};
use crate::commands::backup::archive::{absolute, open_store};
use crate::data_dir::create::{self, ClusterShape};
use crate::data_dir::{self, Identity, STANDBY};
use crate::output::{printable, say, tell};

/// Flags of `standby promote`.
#[derive(Debug, Args)]
pub struct Promote {
    /// The standby's directory.
    #[arg(long, value_name = "DIRECTORY")]
    pub data_dir: PathBuf,
    /// The name of the first node, if the new cluster is to have more than one.
    #[arg(long, value_name = "NAME")]
    pub node_name: Option<String>,
    /// Promotes although the primary is not fenced. What it acknowledged after its last restore point is lost.
    #[arg(long)]
    pub accept_loss: bool,
    /// Neither reads nor closes the archive. The primary and other standbys do not learn of the promotion.
    #[arg(long, requires = "accept_loss")]
    pub without_archive: bool,
    /// Promotes although the archive looks like a replica of the primary's. If it is one, the primary does not learn of the promotion.
    #[arg(long, conflicts_with = "without_archive")]
    pub allow_replica: bool,
    /// The file with the encryption key. Default: the one that `standby follow` used.
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
}

/// Promotes the standby, and prints what is lost and what to do next.
pub fn run(flags: &Promote) -> Result<(), StandbyCommandError> {
    let path = &flags.data_dir;
    let directory = StandbyDirectory::lock(path)?;
    let mut source: Source = directory::read(path, SOURCE)?.ok_or(StandbyError::NotLoaded)?;
    if let Some(key_file) = &flags.key_file {
        source.key_file = Some(absolute(key_file)?);
    }

    // A single-node server has no name, and always the id 1.
    let name = flags.node_name.clone().unwrap_or_default();
    let node = if name.is_empty() {
        1
    } else {
        data_dir::new_node_id()
    };
    let mode = match (flags.accept_loss, flags.without_archive) {
        (_, true) => PromotionMode::WithoutArchive,
        (true, _) => PromotionMode::AcceptLoss,
        _ => PromotionMode::Planned,
    };

    let promotion = TokioRuntime::new(2).block_on(async {
        let store = match mode {
            PromotionMode::WithoutArchive => mainstay_backup_store::empty(&source.address),
            _ => open_store(&source.address).map_err(StandbyCommandError::PromotionStore)?,
        };
        let standby = directory.open(&source, store).await?;

        if let Some(lease) = standby.lease().filter(|_| flags.accept_loss) {
            tell(format_args!(
                "the primary has a lease of {} s; unless it is fenced, the promotion waits for its end",
                lease.as_secs()
            ));
        }

        // A standby has no log of its own, unless an interrupted promotion has left one.
        let _absent = fs::remove_dir_all(path.join("log"));
        let log = RocksLog::open(&path.join("log"))?;
        standby
            .allow_replica(flags.allow_replica)
            .promote::<TokioRuntime>(mode, node, &log)
            .await
            .map_err(StandbyCommandError::Promotion)
    })?;

    // With an identity the directory is no standby any more, and a server can start on it.
    let shape = ClusterShape {
        name,
        level: promotion.level,
        shards: promotion.shards,
        replicas: promotion.replicas,
    };
    let identity = Identity {
        cluster_id: promotion.cluster_id.clone(),
        ..create::identity(shape, node)
    };
    data_dir::write_identity(path, &identity)
        .map_err(|error| data_dir::cannot("write to", path, error))?;

    // Beside an identity the standby's files mean nothing, so a failure to remove them is harmless.
    let _removed = fs::remove_dir_all(path.join(STANDBY));

    report(flags, &source, &promotion);
    Ok(())
}

/// Describes what the promotion of a standby has lost, and whether the old primary may still work. A fenced primary
/// starts no new work. One with a lease stops by itself when it has not found its archive open for that long.
fn fate_of_primary(promotion: &Promotion) -> String {
    const LOST: &str = "what the old primary acknowledged after that is lost";

    // The primary fences itself when it finds its archive closed. It does not see that in a replica of the archive.
    let is_primary_notified = promotion.is_closed && !promotion.is_replica;
    match (promotion.is_lossless, is_primary_notified, promotion.awaited_lease_s) {
        (true, true, _) => "nothing is lost, and the old primary stays fenced".into(),
        (true, false, _) => "nothing is lost unless the old primary was released meanwhile. It does not learn of a promotion through a \
                             replica, so never release it"
            .into(),
        (false, true, Some(lease_s)) => format!("{LOST}. Its lease of {lease_s} s has run out, so it has stopped"),
        (false, true, None) => format!(
            "{LOST}. It fences itself when it reads the archive; if it cannot, cut it off from its workers, or work runs twice"
        ),
        (false, false, Some(_)) => format!(
            "{LOST}. It is NOT fenced, and its lease stops it only while it cannot read its archive: stop it or cut it off from its \
             workers, or work runs twice"
        ),
        (false, false, None) => {
            format!("{LOST}. It is NOT fenced: stop it or cut it off from its workers, or work runs twice")
        }
    }
}

/// Prints the result of the promotion, and the next commands.
///
/// The new cluster does no work until `cluster release`, whose `--missed run` runs the actions that schedules have
/// missed. After a promotion without the archive, the release must skip its check of the archive too.
fn report(flags: &Promote, source: &Source, promotion: &Promotion) {
    let path = flags.data_dir.display();
    let time = rfc3339_nanos(Timestamp::from_nanos(promotion.point.taken_ns));
    say(format_args!(
        "{path} is now cluster {}, with cluster {} as of {time}",
        promotion.cluster_id, source.cluster
    ));
    say(fate_of_primary(promotion));

    for warning in &promotion.warnings {
        say(format_args!("warning: {}", printable(warning)));
    }
    for workflow in &promotion.incomplete_workflows {
        say(format_args!(
            "warning: workflow {workflow:?} may lack work that the primary acknowledged"
        ));
    }

    let name = flags
        .node_name
        .as_ref()
        .map(|name| format!(" --node-name {name} …"))
        .unwrap_or_default();
    let offline = if flags.without_archive {
        " --without-archive"
    } else {
        ""
    };
    say(format_args!(
        "Next:\n  mainstay server start --data-dir {path}{name}\n  mainstay cluster release --missed run{offline}\n  mainstay backup start …"
    ));
}
