//! `backup start|status|stop|expire`: controls continuous backup, and shows its status.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytesize::ByteSize;
use clap::Args;
use mainstay_api::admin::{ArchiveStatus, GetClusterStatusResponse, PutArchiveRequest};
use mainstay_api::record::ArchiveRecord;
use mainstay_backup::archive::{Archive, Store};
use mainstay_backup::{Key, Problem};
use mainstay_base::Timestamp;
use mainstay_calendar::{rfc3339, rfc3339_nanos};
use mainstay_runtime::{AsyncRuntime, Runtime};
use mainstay_runtime_tokio::TokioRuntime;
use serde_json::json;

use super::{BackupError, PathError, read_key};
use crate::client::{ClientError, ClientFlags, Target};
use crate::commands::cluster::status;
use crate::durations;
use crate::global_flags::Global;
use crate::output::{print, say, tell, wants_json};

/// How long a server may take to open an archive.
const OPEN_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const SECOND_NS: i64 = 1_000_000_000;

/// Flags of `backup start`.
#[derive(Debug, Args)]
pub struct Start {
    /// A directory that all nodes share, or s3://bucket/prefix, gs://bucket/prefix or az://container/prefix. Each node
    /// takes the credentials from its own environment.
    #[arg(value_name = "DIRECTORY|URL")]
    pub place: String,
    /// The retention: how far back you can restore, such as 14d. Older data is deleted. Default: forever.
    #[arg(long, value_name = "SPAN", value_parser = durations::some_seconds)]
    pub keep: Option<u64>,
    /// The interval of restore points, from 1s to 2m: about as much is lost with the cluster. Default: 10s.
    #[arg(long, value_name = "SPAN", value_parser = durations::some_seconds)]
    pub every: Option<u64>,
    /// Makes the cluster read-only once it has not reached the archive for so long, from 5s to 1h, so that it never works beside a
    /// promoted standby. Default: it works on.
    #[arg(long, value_name = "SPAN", value_parser = durations::some_seconds)]
    pub lease: Option<u64>,
    /// Encrypts the archive with the key in this file: 32 or more random characters. Every node needs it at the same
    /// path.
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    #[command(flatten)]
    pub client: ClientFlags,
}

/// Flags of `backup expire`.
#[derive(Debug, Args)]
pub struct Expire {
    /// The archive: a directory, or s3://bucket/prefix, gs://bucket/prefix or az://container/prefix.
    #[arg(value_name = "DIRECTORY|URL")]
    pub place: String,
    /// The retention: how far back you can still restore afterwards, such as 14d.
    #[arg(long, value_name = "SPAN", value_parser = durations::seconds)]
    pub keep: u64,
    /// The cluster id, if the location holds archives of several clusters.
    #[arg(long, value_name = "ID")]
    pub cluster: Option<String>,
    /// The file with the encryption key, if the archive is encrypted.
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
}

/// Opens the object store at an address for a command. It retries failed requests, and says so on stderr.
pub fn open_store(address: &str) -> Result<Arc<dyn Store>, Problem> {
    mainstay_backup_store::open_with_retries(address, &|name| std::env::var(name).ok(), |notice| {
        tell(notice)
    })
}

/// Finds the archive at an address. `cluster` selects one if there are several.
pub async fn find(
    address: &str,
    cluster: Option<&str>,
    key: Option<Key>,
) -> Result<Archive, Problem> {
    Archive::find(open_store(address)?, cluster, key).await
}

/// Whether an address is that of an archive, and not of a single backup. A bucket always counts as an archive.
pub fn is_archive(address: &Path) -> bool {
    address
        .to_str()
        .is_some_and(mainstay_backup_store::is_remote)
        || mainstay_backup::archive::is_in_directory(address)
}

/// Makes the address of an object store independent of the working directory. A URL is so already.
pub fn absolute_address(place: &str) -> Result<String, PathError> {
    if mainstay_backup_store::is_remote(place) {
        Ok(place.to_owned())
    } else {
        absolute(Path::new(place))
    }
}

/// Makes a path absolute, as text that another process can use.
pub fn absolute(path: &Path) -> Result<String, PathError> {
    let absolute = std::path::absolute(path).map_err(|source| PathError::NotAbsolute {
        path: path.to_owned(),
        source,
    })?;
    absolute
        .into_os_string()
        .into_string()
        .map_err(|_| PathError::NotUnicode {
            path: path.to_owned(),
        })
}

/// Replaces the cluster's settings of continuous backup. An empty record turns it off.
async fn put(target: &Target, archive: ArchiveRecord) -> Result<(), ClientError> {
    let request = PutArchiveRequest {
        archive: Some(archive),
    };
    let response = target.admin().await?.put_archive(request).await;
    response
        .map(drop)
        .map_err(|status| target.call_error(&status))
}

/// The cluster's current archive and the archiver's report on it. `None` until the archiver has reported.
pub fn reported_archive(
    status: &GetClusterStatusResponse,
) -> Option<(&ArchiveRecord, &ArchiveStatus)> {
    let record = status.archive.as_ref()?;

    // A node may still report on an earlier archive, which began at another time.
    let mut reports = status.nodes.iter().filter_map(|node| node.archive.as_ref());
    let report = reports.find(|report| report.begun_ns == record.begun_ns)?;
    Some((record, report))
}

/// Starts continuous backup, and waits until the archive is open. If it does not open, continuous backup is stopped again.
pub fn start(flags: &Start) -> Result<(), BackupError> {
    let address = absolute_address(&flags.place)?;
    let key_file = flags
        .key_file
        .as_deref()
        .map(absolute)
        .transpose()?
        .unwrap_or_default();
    let record = ArchiveRecord {
        address,
        keep_s: flags.keep.unwrap_or_default(),
        key_file,
        every_s: flags.every.unwrap_or_default(),
        lease_s: flags.lease.unwrap_or_default(),
        ..ArchiveRecord::default()
    };

    let target = Target::new(&flags.client.connect, None)?;
    TokioRuntime::new(1).block_on(async {
        put(&target, record.clone()).await?;
        let Some(failure) = await_opening(&target, &record).await? else {
            return Ok(());
        };
        // An empty record turns continuous backup off.
        put(&target, ArchiveRecord::default()).await?;
        Err(failure)
    })?;

    announce_start(flags, &record);
    Ok(())
}

/// Polls the cluster until it has opened the archive of `requested`. Returns why it has not, if it reports a problem or
/// takes too long. An `Err` means that the cluster's status cannot be read.
async fn await_opening(
    target: &Target,
    requested: &ArchiveRecord,
) -> Result<Option<BackupError>, ClientError> {
    let begun = Instant::now();
    loop {
        let status = status::of(target).await?;
        if let Some((stored, report)) = reported_archive(&status) {
            if !report.problem.is_empty() {
                return Ok(Some(BackupError::Archiver {
                    reason: report.problem.clone(),
                }));
            }
            // An earlier release drops the field that it does not know.
            if stored.lease_s != requested.lease_s {
                return Ok(Some(BackupError::LeaseUnsupported));
            }
            if stored.is_open {
                return Ok(None);
            }
        }

        if begun.elapsed() >= OPEN_TIMEOUT {
            return Ok(Some(BackupError::OpenTimedOut {
                address: requested.address.clone(),
                timeout: OPEN_TIMEOUT,
            }));
        }
        TokioRuntime::sleep(POLL_INTERVAL).await;
    }
}

/// Tells the operator that continuous backup has started, and what its flags entail.
fn announce_start(flags: &Start, record: &ArchiveRecord) {
    let every = flags.every.unwrap_or(10);
    say(format_args!(
        "continuous backup to {} has started, with a restore point every {every} seconds",
        record.address
    ));
    say(
        "The first full copy has begun; you can restore as soon as it is complete: mainstay backup status",
    );

    if let Some(lease_s) = flags.lease {
        say(format_args!(
            "The cluster becomes read-only whenever it has not reached the archive for {lease_s} seconds."
        ));
    }
    if flags.keep.is_some() {
        mention_versioning(&record.address);
    }
    if !record.key_file.is_empty() {
        say(
            "Keep a copy of the key away from the archive and from the servers: without it nobody can restore.",
        );
    }
}

/// Warns that a deletion frees no space in a bucket with versioning. The warning is unconditional, since the credentials
/// of a backup seldom allow reading that setting.
fn mention_versioning(address: &str) {
    if mainstay_backup_store::is_remote(address) {
        say(
            "If the bucket has versioning, deleted objects take space until a lifecycle rule expires their noncurrent versions.",
        );
    }
}

/// Stops continuous backup. The archive stays.
pub fn stop(client: &ClientFlags) -> Result<(), BackupError> {
    let target = Target::new(&client.connect, None)?;
    let address = TokioRuntime::new(1).block_on(async {
        let archive = status::of(&target)
            .await?
            .archive
            .ok_or(BackupError::ContinuousBackupOff)?;
        put(&target, ArchiveRecord::default()).await?;
        Ok::<_, BackupError>(archive.address)
    })?;

    say(format_args!(
        "continuous backup has stopped; the archive stays at {address}"
    ));
    Ok(())
}

/// Prints the times that can be restored, and the archiver's problems.
pub fn status(global: &Global, client: &ClientFlags) -> Result<(), BackupError> {
    let is_json = wants_json(global)?;
    let target = Target::new(&client.connect, None)?;
    let status = TokioRuntime::new(1).block_on(status::of(&target))?;

    let now_ns = TokioRuntime::wall_clock().as_nanos();
    print(if is_json {
        json(&status) + "\n"
    } else {
        describe(&status, now_ns)
    });
    Ok(())
}

fn time(nanos: i64) -> String {
    rfc3339(Timestamp::from_nanos(nanos))
}

/// Formats an age in the unit that suits it, from seconds to days.
pub fn age(nanos: i64) -> String {
    match nanos.max(0) / SECOND_NS {
        seconds @ 0..120 => format!("{seconds} seconds"),
        seconds @ 120..7_200 => format!("{} minutes", seconds / 60),
        seconds @ 7_200..172_800 => format!("{} hours", seconds / 3_600),
        seconds => format!("{} days", seconds / durations::DAY_S.cast_signed()),
    }
}

/// The text of `backup status`.
fn describe(status: &GetClusterStatusResponse, now_ns: i64) -> String {
    let Some(record) = &status.archive else {
        return "continuous backup is off; to start it: mainstay backup start DIRECTORY|URL\n"
            .into();
    };
    // A successor is the cluster that a standby became when it was promoted.
    if let Some(fence) = status
        .fence
        .as_ref()
        .filter(|fence| !fence.successor.is_empty())
    {
        return format!(
            "{}: it was closed by the promotion of cluster {}\n",
            record.address, fence.successor
        );
    }
    let Some((_, report)) = reported_archive(status) else {
        return format!(
            "{}: the node that writes it has not reported yet\n",
            record.address
        );
    };

    let mut text = format!("{}: ", record.address);
    match report.spans.split_last() {
        None => text += "you cannot restore from it yet, since there is no full copy\n",
        Some((last, earlier)) => {
            text += "you can restore to any time\n";
            for span in earlier {
                text += &format!(
                    "  from {} to {}, and then there is a gap\n",
                    time(span.from_ns),
                    time(span.to_ns)
                );
            }
            // The archive is complete beyond its last restore point if nothing has happened since.
            let until = last.to_ns.max(report.complete_ns);
            text += &format!(
                "  from {} to {} ({} ago)\n",
                time(last.from_ns),
                time(until),
                age(now_ns - until)
            );
        }
    }

    // With a lease, the cluster stops working when it has not reached the archive for that long.
    if record.lease_s != 0 {
        text += &format!(
            "the cluster holds a lease of {} seconds on it\n",
            record.lease_s
        );
    }
    if report.base_bytes > 0 {
        text += &format!(
            "a full copy is in progress, and has written {}\n",
            ByteSize(report.base_bytes)
        );
    }
    if !report.problem.is_empty() {
        text += &format!("problem: {}\n", report.problem);
    }

    for node in status
        .nodes
        .iter()
        .filter(|node| !node.archive_hindrance.is_empty() && node.archive.is_none())
    {
        let name = node.member.as_ref().map_or("", |member| &member.name);
        text += &format!(
            "node {name} cannot write the archive: {}\n",
            node.archive_hindrance
        );
    }
    text
}

/// What `backup status -o json` prints. Times have nanoseconds, so that they can be passed to `restore --at`.
fn json(status: &GetClusterStatusResponse) -> String {
    let time = |nanos| rfc3339_nanos(Timestamp::from_nanos(nanos));
    let report = reported_archive(status)
        .map(|(_, report)| report.clone())
        .unwrap_or_default();
    let spans: Vec<_> = report
        .spans
        .iter()
        .map(|span| json!({"from": time(span.from_ns), "to": time(span.to_ns)}))
        .collect();

    json!({
        "address": status.archive.as_ref().map(|record| &record.address),
        "spans": spans,
        "complete_until": (report.complete_ns != 0).then(|| time(report.complete_ns)),
        "copying_bytes": report.base_bytes,
        "problem": report.problem,
    })
    .to_string()
}

/// An example of what `backup status -o json` prints.
#[cfg(test)]
pub fn json_example() -> String {
    use mainstay_api::admin::{ArchivedSpan, NodeStatus};
    let note = ArchiveStatus {
        spans: vec![ArchivedSpan::default()],
        complete_ns: 1,
        ..ArchiveStatus::default()
    };
    let node = NodeStatus {
        archive: Some(note),
        ..NodeStatus::default()
    };
    let archive = Some(ArchiveRecord::default());
    json(&GetClusterStatusResponse {
        nodes: vec![node],
        archive,
        ..GetClusterStatusResponse::default()
    })
}

/// Deletes what is older than the retention.
pub fn expire(flags: &Expire) -> Result<(), BackupError> {
    let key = read_key(flags.key_file.as_deref())?;
    let now_ns = TokioRuntime::wall_clock().as_nanos();
    let keep_ns = i64::try_from(flags.keep)
        .unwrap_or(i64::MAX)
        .saturating_mul(SECOND_NS);

    let expired = TokioRuntime::new(1).block_on(async {
        let archive = find(&flags.place, flags.cluster.as_deref(), key).await?;
        archive.expire(now_ns.saturating_sub(keep_ns), now_ns).await
    })?;

    let Some(first_ns) = expired.first_ns else {
        return Err(BackupError::NothingToExpire {
            place: flags.place.clone(),
        });
    };

    say(format_args!(
        "removed: full copies: {}, parts of the log: {}; the archive begins at {}",
        expired.copies,
        expired.parts,
        time(first_ns)
    ));
    mention_versioning(&flags.place);
    Ok(())
}
