//! Archives the cluster on whichever node leads its metadata group, to a store that all nodes reach. The archive and the log are the product's.
//! When to do what is decided here, sooner and more often than a server does (`crates/server/src/serve/archiving`).

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use mainstay_api::admin::{BackupPart, BackupPoint};
use mainstay_api::record::ArchiveRecord;
use mainstay_backup::archive::{Archive, Copy, CopyWriter, End, Next, Store, Upload};
use mainstay_node::service::BackupParts;
use mainstay_node::{Node, Service};
use mainstay_runtime::{AsyncRuntime, Runtime};
use mainstay_sim_runtime::{SimRuntime, draw, trace};

/// How often a node looks whether it is the one.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// Between attempts to store something, and to read what is not applied here yet.
const AGAIN_AFTER: Duration = Duration::from_millis(50);

/// A deliberate bug of whoever archives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ArchivistBug {
    /// Now and then an entry is left out.
    SkipsEntries,
    /// The log is let go before it is in the archive.
    PurgesEarly,
}

/// Archives whenever this node is to do it.
pub(crate) async fn run(node: Node<SimRuntime>, store: Arc<dyn Store>, bug: Option<ArchivistBug>) {
    loop {
        SimRuntime::sleep(LOOK_EVERY).await;
        let Some(record) = node.archive_to_write() else { continue };
        let mut archivist = Archivist { node: node.clone(), record, store: Arc::clone(&store), bug };
        if let Err(reason) = archivist.archive().await {
            trace::event(format!("archiving ends: {reason}"));
        }
        node.note_archived(None);
    }
}

struct Archivist {
    node: Node<SimRuntime>,
    record: ArchiveRecord,
    store: Arc<dyn Store>,
    bug: Option<ArchivistBug>,
}

/// Why it begins again.
type Reason = String;

fn said(error: impl Display) -> Reason {
    error.to_string()
}

impl Archivist {
    /// Goes on where the archive ends, until something is wrong or another node leads.
    async fn archive(&mut self) -> Result<(), Reason> {
        let (cluster, is_new) = (Service::cluster_id(&self.node), !self.record.is_open);
        let opened = Archive::open(Arc::clone(&self.store), &cluster, None, is_new).await;
        let (archive, mut copies, mut end) = opened.map_err(said)?;
        if is_new {
            let open = ArchiveRecord { is_open: true, ..self.record.clone() };
            Service::put_archive(&self.node, open).await.map_err(said)?;
        }
        let mut archived = Vec::new();
        loop {
            self.still_writes()?;
            let ends = self.node.log_ends();
            if ends == archived && end.is_some() {
                SimRuntime::sleep(LOOK_EVERY).await;
                continue;
            }
            let before = match end.take() {
                Some(end) => end,
                None => self.begin(&archive, 0).await?,
            };
            let led_to = copies.last().map(|copy: &Copy| copy.unbroken_since);
            // A moment may have waited for the store, and so be older than the copy that it follows.
            let waited = match draw(0..3) {
                0 => Some(self.node.archive_restore_point().await.map_err(said)?),
                _ => None,
            };
            let rows = match led_to != Some(before.unbroken_since) || draw(0..4) == 0 {
                true => Some(rows(self.node.clone()).await?),
                false => None,
            };
            // The log goes on while rows are copied.
            let delivered = self.deliver(&archive, &before, waited).await?;
            if let Some((point, parts)) = rows {
                copies.push(self.copy(&archive, &before, &point, parts).await?);
            }
            end = Some(match delivered {
                Some(end) => end,
                // The log was purged before it was archived.
                None => self.begin(&archive, before.number).await?,
            });
            archived = ends;
            SimRuntime::sleep(Duration::from_millis(draw(50..2_000))).await;
        }
    }

    fn still_writes(&self) -> Result<(), Reason> {
        let writes = self.node.archive_to_write().is_some_and(|now| now.begun_ns == self.record.begun_ns);
        if writes { Ok(()) } else { Err("another node leads".into()) }
    }

    /// Begins an unbroken log behind the part with this number.
    async fn begin(&self, archive: &Archive, number: u64) -> Result<End, Reason> {
        trace::event(format!("an archived log begins behind part {number}"));
        let moment = self.node.archive_restore_point().await.map_err(said)?;
        let groups = moment.groups.iter().map(|group| (group.group, group.applied));
        self.put(archive, End::begin(&moment.cluster_id, number, groups), &moment, true).await
    }

    /// Delivers what was logged up to a moment, or up to now. None if the log does not reach back so far.
    async fn deliver(&self, archive: &Archive, end: &End, moment: Option<BackupPoint>) -> Result<Option<End>, Reason> {
        let moment = match moment {
            Some(moment) => moment,
            None => self.node.archive_restore_point().await.map_err(said)?,
        };
        let (mut end, mut next) = (end.clone(), end.next());
        for group in &moment.groups {
            let mut after = end.upto(group.group);
            if self.bug == Some(ArchivistBug::SkipsEntries) && draw(0..5) == 0 {
                after = after.map(|after| after + 1);
            }
            while after.is_none_or(|after| after < group.applied) {
                let part = self.node.log_part(group.group, after, group.applied).await.map_err(said)?;
                let Some(part) = part else { return Ok(None) };
                if Some(part.upto) == after {
                    self.still_writes()?;
                    SimRuntime::sleep(AGAIN_AFTER).await;
                    continue;
                }
                after = Some(part.upto);
                next.add(group.group, part.upto, part.commands).map_err(said)?;
            }
            // As if no more fitted the object.
            if draw(0..10) == 0 {
                end = self.put(archive, next, &moment, false).await?;
                next = end.next();
            }
        }
        self.put(archive, next, &moment, true).await.map(Some)
    }

    async fn put(&self, archive: &Archive, next: Next, moment: &BackupPoint, is_whole: bool) -> Result<End, Reason> {
        let (packed, end) = archive.pack(next, (moment.taken_ns, is_whole), moment.level).map_err(said)?;
        self.create(archive, &packed).await?;
        let last = end.groups.iter().map(|group| group.group).max().unwrap_or_default();
        let ahead = if self.bug == Some(ArchivistBug::PurgesEarly) { 1_000 } else { 0 };
        self.node.note_archived(Some((0..=last).map(|group| end.upto(group).unwrap_or_default() + ahead).collect()));
        Ok(end)
    }

    async fn create(&self, archive: &Archive, packed: &Upload) -> Result<(), Reason> {
        loop {
            match archive.create(packed).await {
                Ok(true) => return Ok(()),
                Ok(false) => return Err("another node wrote meanwhile".into()),
                Err(_) => SimRuntime::sleep(AGAIN_AFTER).await,
            }
            self.still_writes()?;
        }
    }

    /// Writes a full copy. `end`: where the log ended before its moment.
    async fn copy(
        &self,
        archive: &Archive,
        end: &End,
        point: &BackupPoint,
        mut parts: BackupParts,
    ) -> Result<Copy, Reason> {
        let mut writer = CopyWriter::new(point, end, SimRuntime::random() as u64);
        while !writer.is_whole() {
            writer.take(parts.next().await.ok_or("the node sent too few rows")?.map_err(said)?);
            if writer.is_full() {
                self.create(archive, &writer.pack(archive).map_err(said)?).await?;
            }
        }
        let (packed, copy) = writer.complete(archive).map_err(said)?;
        self.create(archive, &packed).await?;
        trace::event(format!("a full copy behind part {}", copy.after));
        Ok(copy)
    }
}

/// Everything that the cluster holds, as of one moment. Of any service: what is known of this one hides from the compiler that the future may be
/// spawned.
fn rows<S: Service>(node: S) -> BoxFuture<'static, Result<(BackupPoint, BackupParts), Reason>> {
    Box::pin(async move {
        let mut parts = node.back_up().await.map_err(said)?;
        match parts.next().await {
            Some(Ok(BackupPart { point: Some(point), .. })) => Ok((point, parts)),
            Some(Err(error)) => Err(said(error)),
            _ => Err("the node sent no rows".into()),
        }
    })
}
