//! The product's archiver as a simulated process runs it: with short intervals, observed, and perhaps with a deliberate
//! bug.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use mainstay_api::admin::BackupPoint;
use mainstay_api::record::{ArchiveRecord, BackupRecord, FenceRecord};
use mainstay_backup::archive::Store;
use mainstay_backup::archiver::{ArchiveSource, Archiver, Schedule};
use mainstay_base::Timestamp;
use mainstay_base::sync::lock;
use mainstay_consensus::{LogPart, rows};
use mainstay_engine::Error;
use mainstay_node::service::BackupParts;
use mainstay_node::{ArchiveLease, ArchiveNote, Node};
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw, script, trace};

use crate::cluster::Cluster;
use crate::store_link::StoreLink;

/// A deliberate bug in an archiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ArchivistBug {
    /// Now and then an entry is left out.
    SkipsEntries,
    /// The log may be purged before it is in the archive.
    PurgesEarly,
}

/// The archivers of all nodes of a cluster: what their nodes told them, and the faults that delay them or cut them off.
#[derive(Default)]
pub struct Archivers {
    /// The restore points that nodes have confirmed.
    points: Mutex<Vec<BackupPoint>>,
    /// The group and index of each command that was read.
    commands: Mutex<BTreeSet<(u32, u64)>>,
    /// For the group and index of each discarded entry, the index of its first verdict.
    verdicts: Mutex<BTreeMap<(u32, u64), u64>>,
    /// The end of the latest [stall](Self::stall).
    stalled_until: Mutex<Duration>,
    /// The numbers of the machines that cannot reach the object store.
    cut_off: Mutex<BTreeSet<u8>>,
    /// By the number of its machine, the node of each archiver. It is gone with its process.
    sources: Mutex<BTreeMap<u8, Weak<ObservedSource>>>,
}

impl Archivers {
    /// Every restore point that a node has confirmed.
    #[must_use]
    pub fn points(&self) -> Vec<BackupPoint> {
        lock(&self.points).clone()
    }

    /// A machine's node as its archiver sees it, if the process runs. Only a task of that machine may call it.
    #[must_use]
    pub fn source(&self, machine: u8) -> Option<Arc<dyn ArchiveSource>> {
        Some(lock(&self.sources).get(&machine)?.upgrade()?)
    }

    /// The first of these entries of a group that is known to be a command.
    #[must_use]
    pub fn first_command(&self, group: u32, indexes: RangeInclusive<u64>) -> Option<u64> {
        let next = lock(&self.commands)
            .range((group, *indexes.start())..)
            .next()
            .copied();
        next.filter(|(next_group, index)| *next_group == group && indexes.contains(index))
            .map(|(_, index)| index)
    }

    /// Whether a group has discarded an entry up to this index, and logged its verdict behind it.
    #[must_use]
    pub fn lacks_verdict(&self, group: u32, index: u64) -> bool {
        lock(&self.verdicts)
            .range((group, 0)..=(group, index))
            .any(|(_, verdict)| *verdict > index)
    }

    /// Cuts the machines with these numbers off from the object store, and reconnects all others.
    pub fn cut_off(&self, machines: impl IntoIterator<Item = u8>) {
        *lock(&self.cut_off) = machines.into_iter().collect();
    }

    pub(crate) fn is_cut_off(&self, machine: u8) -> bool {
        lock(&self.cut_off).contains(&machine)
    }

    /// For so long, a task that begins a restore point is not polled again, while its node runs on.
    pub fn stall(&self, lasts: Duration) {
        let mut until = lock(&self.stalled_until);
        *until = (*until).max(trace::now() + lasts);
    }
}

/// Checks whether a standby was promoted, and returns the archiver's future. That archives to `store`, whatever address
/// the operator gave, until it is dropped.
pub(crate) async fn start(
    node: Node<SimRuntime>,
    store: Arc<dyn Store>,
    cluster: &Cluster,
    machine: u8,
) -> BoxFuture<'static, ()> {
    let archivers = Arc::clone(&cluster.archivers);
    let store: Arc<dyn Store> = Arc::new(StoreLink {
        store,
        archivers: Arc::clone(&archivers),
        machine,
    });

    let node = Arc::new(ObservedSource {
        node: Arc::new(node),
        archivers,
        bug: cluster.archivist_bug,
    });
    lock(&cluster.archivers.sources).insert(machine, Arc::downgrade(&node));

    let open_store = Arc::new(move |_: &str| Ok(Arc::clone(&store)));
    let archiver = Archiver {
        node,
        open_store,
        schedule: draw_schedule(),
    };
    archiver.check_at_start::<SimRuntime>().await;
    Box::pin(archiver.run::<SimRuntime>())
}

/// Draws the archiver's intervals. An upload takes about 100 ms, so at the shortest ones restore points queue up.
fn draw_schedule() -> Schedule {
    Schedule {
        restore_point_every: Duration::from_millis(script::setting(50..2_000)),
        copy_every: Duration::from_millis(script::setting(2_000..8_000)),
        unchanged_bytes: 4 << 10,
        preflight_every: Duration::from_secs(10),
        poll_every: Duration::from_millis(200),
        backoff: Duration::from_millis(script::setting(10..50)),
    }
}

/// Stands between a node and its archiver: it records what passes for the oracles, and adds stalls and the bug.
struct ObservedSource {
    node: Arc<dyn ArchiveSource>,
    archivers: Arc<Archivers>,
    bug: Option<ArchivistBug>,
}

impl ArchiveSource for ObservedSource {
    fn log_part(
        &self,
        group: u32,
        after: Option<u64>,
        upto: u64,
    ) -> BoxFuture<'_, Result<Option<LogPart>, Error>> {
        let skips = self.bug == Some(ArchivistBug::SkipsEntries) && draw(0..5) == 0;
        let after = after.map(|after| {
            if skips && after + 1 < upto {
                after + 1
            } else {
                after
            }
        });

        Box::pin(async move {
            let Some(part) = self.node.log_part(group, after, upto).await? else {
                return Ok(None);
            };

            let commands = rows(part.commands.clone()).expect("a log part can be read");
            let index = |key: Vec<u8>| {
                u64::from_be_bytes(key.try_into().expect("an index has eight bytes"))
            };
            for (key, command) in &commands {
                for discarded in mainstay_shard::confirmed_by(command) {
                    lock(&self.archivers.verdicts)
                        .entry((group, discarded))
                        .or_insert(index(key.clone()));
                }
            }

            lock(&self.archivers.commands)
                .extend(commands.into_iter().map(|(key, _)| (group, index(key))));
            Ok(Some(part))
        })
    }

    fn note_archived(&self, upto: Option<Vec<u64>>) {
        let ahead = if self.bug == Some(ArchivistBug::PurgesEarly) {
            1_000
        } else {
            0
        };
        self.node
            .note_archived(upto.map(|upto| upto.into_iter().map(|index| index + ahead).collect()));
    }

    fn cluster_id(&self) -> String {
        self.node.cluster_id()
    }

    fn archive_record(&self) -> Option<ArchiveRecord> {
        self.node.archive_record()
    }

    fn archive_to_write(&self) -> Option<ArchiveRecord> {
        self.node.archive_to_write()
    }

    fn put_archive(
        &self,
        record: ArchiveRecord,
    ) -> BoxFuture<'_, Result<Option<ArchiveRecord>, Error>> {
        self.node.put_archive(record)
    }

    fn archive_note(&self) -> ArchiveNote {
        self.node.archive_note()
    }

    fn note_archive_preflight_error(&self, error: Option<String>) {
        self.node.note_archive_preflight_error(error);
    }

    fn retention_time(&self) -> Timestamp {
        self.node.retention_time()
    }

    fn archive_restore_point(&self) -> BoxFuture<'_, Result<BackupPoint, Error>> {
        Box::pin(async move {
            let mut taking = self.node.archive_restore_point();

            // The stall begins after the first poll, so that it strikes in the middle of taking the point.
            let stall = lock(&self.archivers.stalled_until).saturating_sub(trace::now());
            let point = match (&mut taking).now_or_never() {
                Some(ended) => ended?,
                None => {
                    if !stall.is_zero() {
                        SimRuntime::sleep(stall).await;
                    }
                    taking.await?
                }
            };

            lock(&self.archivers.points).push(point.clone());
            Ok(point)
        })
    }

    fn await_leaders(&self) -> BoxFuture<'_, Result<(), Error>> {
        self.node.await_leaders()
    }

    fn fence(&self) -> FenceRecord {
        self.node.fence()
    }

    fn replace_fence(&self, epoch: u64, new: FenceRecord) -> BoxFuture<'_, Result<(), Error>> {
        self.node.replace_fence(epoch, new)
    }

    fn awaits_promotion_check(&self) -> bool {
        self.node.awaits_promotion_check()
    }

    fn note_promotion_checked(&self) {
        self.node.note_promotion_checked();
    }

    fn uptime(&self) -> Duration {
        self.node.uptime()
    }

    fn extend_archive_lease(&self, lease: ArchiveLease) {
        self.node.extend_archive_lease(lease);
    }

    fn drop_unneeded_archive_lease(&self) {
        self.node.drop_unneeded_archive_lease();
    }

    fn announce_archive_lease(&self) -> BoxFuture<'_, Result<(), Error>> {
        self.node.announce_archive_lease()
    }

    fn archive_lease_of_peers(&self) -> BoxFuture<'_, Option<ArchiveLease>> {
        self.node.archive_lease_of_peers()
    }

    fn log_ends(&self) -> Vec<u64> {
        self.node.log_ends()
    }

    fn back_up(&self) -> BoxFuture<'_, Result<BackupParts, Error>> {
        self.node.back_up()
    }

    fn report_backup(&self, backup: BackupRecord) -> BoxFuture<'_, Result<(), Error>> {
        self.node.report_backup(backup)
    }
}
