//! `backup start|status|stop|expire`: controls continuous backup, and shows its status.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytesize::ByteSize;
use clap::Args;
use mainstay_api::admin::{ArchiveStatus, GetClusterStatusResponse, PutArchiveRequest};
use mainstay_api::record::ArchiveRecord;
use mainstay_backup::Key;
use mainstay_backup::archive::{Archive, Store};
use mainstay_base::Timestamp;
use mainstay_calendar::{rfc3339, rfc3339_nanos};
use mainstay_runtime::{AsyncRuntime, Runtime};
use mainstay_runtime_tokio::TokioRuntime;
use serde_json::json;

use super::key_of;
use crate::Failure;
use crate::client::{ClientFlags, Target};
use crate::commands::cluster::status;
use crate::durations;
use crate::global_flags::Global;
use crate::output::{print, say, tell, wants_json};

/// How long a server may take to open an archive.
const BEGIN_WITHIN: Duration = Duration::from_secs(120);
const LOOK_EVERY: Duration = Duration::from_millis(200);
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

/// The object store at an address, for a command: it retries.
pub fn open_store(address: &str) -> Result<Arc<dyn Store>, Failure> {
    mainstay_backup_store::open_with_retries(address, &|name| std::env::var(name).ok(), |notice| {
        tell(notice)
    })
    .map_err(|problem| problem.to_string())
}

/// The archive at an address.
pub async fn find(
    address: &str,
    cluster: Option<&str>,
    key: Option<Key>,
) -> Result<Archive, Failure> {
    Archive::find(open_store(address)?, cluster, key)
        .await
        .map_err(|problem| problem.to_string())
}

/// Whether there is an archive, and not a single backup.
pub fn is_archive(address: &Path) -> bool {
    address
        .to_str()
        .is_some_and(mainstay_backup_store::is_remote)
        || mainstay_backup::archive::is_in_directory(address)
}

/// An address that means the same wherever a command is typed.
pub fn whole_address(place: &str) -> Result<String, Failure> {
    if mainstay_backup_store::is_remote(place) {
        Ok(place.to_owned())
    } else {
        absolute(Path::new(place))
    }
}

pub fn absolute(path: &Path) -> Result<String, Failure> {
    let whole =
        std::path::absolute(path).map_err(|error| format!("{}: {error}", path.display()))?;
    whole
        .into_os_string()
        .into_string()
        .map_err(|_| format!("{} is no text", path.display()))
}

async fn put(target: &Target, archive: ArchiveRecord) -> Result<(), Failure> {
    let answer = target
        .admin()
        .await?
        .put_archive(PutArchiveRequest {
            archive: Some(archive),
        })
        .await;
    answer
        .map(|_| ())
        .map_err(|refusal| target.explain(&refusal))
}

/// The cluster's current archive and its status, once the archiver has reported.
pub fn written(status: &GetClusterStatusResponse) -> Option<(&ArchiveRecord, &ArchiveStatus)> {
    let record = status.archive.as_ref()?;
    let mut notes = status.nodes.iter().filter_map(|node| node.archive.as_ref());
    Some((record, notes.find(|note| note.begun_ns == record.begun_ns)?))
}

/// Starts continuous backup, and waits until the archive is open. On failure it is stopped again.
pub fn start(flags: &Start) -> Result<(), Failure> {
    let address = whole_address(&flags.place)?;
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
        let begun = Instant::now();
        loop {
            let status = status::of(&target).await?;
            let problem = match written(&status) {
                Some((_, note)) if !note.problem.is_empty() => Some(note.problem.clone()),
                // An earlier release drops the field that it does not know.
                Some((stored, _)) if stored.lease_s != record.lease_s => {
                    Some("the server's release does not know --lease; upgrade it first".into())
                }
                Some((record, _)) if record.is_open => None,
                _ if begun.elapsed() < BEGIN_WITHIN => {
                    TokioRuntime::sleep(LOOK_EVERY).await;
                    continue;
                }
                _ => Some(format!(
                    "{} was not opened within {} s",
                    record.address,
                    BEGIN_WITHIN.as_secs()
                )),
            };
            return match problem {
                None => Ok(()),
                Some(problem) => {
                    put(&target, ArchiveRecord::default()).await?;
                    Err(problem)
                }
            };
        }
    })?;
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
    Ok(())
}

/// A deletion in a bucket with versioning succeeds and frees nothing, and the credentials of a backup seldom allow asking for that setting.
fn mention_versioning(address: &str) {
    if mainstay_backup_store::is_remote(address) {
        say(
            "If the bucket has versioning, deleted objects take space until a lifecycle rule expires their noncurrent versions.",
        );
    }
}

/// Stops continuous backup. The archive stays.
pub fn stop(client: &ClientFlags) -> Result<(), Failure> {
    let target = Target::new(&client.connect, None)?;
    let address = TokioRuntime::new(1).block_on(async {
        let archive = status::of(&target)
            .await?
            .archive
            .ok_or("continuous backup is off")?;
        put(&target, ArchiveRecord::default()).await?;
        Ok::<_, Failure>(archive.address)
    })?;
    say(format_args!(
        "continuous backup has stopped; the archive stays at {address}"
    ));
    Ok(())
}

/// Prints to which times one can restore.
pub fn status(global: &Global, client: &ClientFlags) -> Result<(), Failure> {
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

/// How long ago something was, for people.
pub fn age(nanos: i64) -> String {
    match nanos.max(0) / SECOND_NS {
        seconds @ 0..120 => format!("{seconds} seconds"),
        seconds @ 120..7_200 => format!("{} minutes", seconds / 60),
        seconds @ 7_200..172_800 => format!("{} hours", seconds / 3_600),
        seconds => format!("{} days", seconds / durations::DAY_S.cast_signed()),
    }
}

fn describe(status: &GetClusterStatusResponse, now_ns: i64) -> String {
    let Some(record) = &status.archive else {
        return "continuous backup is off; to start it: mainstay backup start DIRECTORY|URL\n"
            .into();
    };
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
    let Some((_, note)) = written(status) else {
        return format!(
            "{}: the node that writes it has not reported yet\n",
            record.address
        );
    };
    let mut text = format!("{}: ", record.address);
    match note.spans.split_last() {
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
            // Nothing has happened since the last restore point.
            let until = last.to_ns.max(note.complete_ns);
            text += &format!(
                "  from {} to {} ({} ago)\n",
                time(last.from_ns),
                time(until),
                age(now_ns - until)
            );
        }
    }
    if record.lease_s != 0 {
        text += &format!(
            "the cluster holds a lease of {} seconds on it\n",
            record.lease_s
        );
    }
    if note.base_bytes > 0 {
        text += &format!(
            "a full copy is in progress, and has written {}\n",
            ByteSize(note.base_bytes)
        );
    }
    if !note.problem.is_empty() {
        text += &format!("problem: {}\n", note.problem);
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

/// Times are exact, so that they can be given to `restore --at`.
fn json(status: &GetClusterStatusResponse) -> String {
    let time = |nanos| rfc3339_nanos(Timestamp::from_nanos(nanos));
    let note = written(status)
        .map(|(_, note)| note.clone())
        .unwrap_or_default();
    let spans: Vec<_> = note
        .spans
        .iter()
        .map(|span| json!({"from": time(span.from_ns), "to": time(span.to_ns)}))
        .collect();
    json!({
        "address": status.archive.as_ref().map(|record| &record.address),
        "spans": spans,
        "complete_until": (note.complete_ns != 0).then(|| time(note.complete_ns)),
        "copying_bytes": note.base_bytes,
        "problem": note.problem,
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
pub fn expire(flags: &Expire) -> Result<(), Failure> {
    let key = key_of(flags.key_file.as_deref())?;
    let now_ns = TokioRuntime::wall_clock().as_nanos();
    let keep_ns = i64::try_from(flags.keep)
        .unwrap_or(i64::MAX)
        .saturating_mul(SECOND_NS);
    let expired = TokioRuntime::new(1).block_on(async {
        let archive = find(&flags.place, flags.cluster.as_deref(), key).await?;
        archive
            .expire(now_ns.saturating_sub(keep_ns), now_ns)
            .await
            .map_err(|problem| problem.to_string())
    })?;
    let Some(first_ns) = expired.first_ns else {
        return Err(format!(
            "{} has no full copy yet, so nothing was removed",
            flags.place
        ));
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
