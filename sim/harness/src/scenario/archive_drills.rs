//! What an operator may meet in a copy of the archive: damaged objects, an interrupted restore, a lost marker, a missing key, an expiry,
//! and two restored clusters.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use mainstay_backup::Problem;
use mainstay_backup::archive::{Archive, MARK, Progress, RestorePoint, replay};
use mainstay_base::sometimes;
use mainstay_node::FirstNode;
use mainstay_shard::Shard;
use mainstay_sim_runtime::draw;
use mainstay_storage::{MemoryLog, MemoryState};

use crate::conventions::key;
use crate::violation::{Invariant, ensure};
use crate::world::bucket::Bucket;

/// Most restores need so few requests that none fails.
const INTERRUPTED_TRIES: usize = 6;
/// More than any run has.
const GROUPS_COMPARED: u32 = 16;

type Objects = BTreeMap<String, Bytes>;

fn demand(holds: bool, what: &str) {
    ensure(holds, Invariant::ArchiveCanBeRestored, || {
        format!("in a copy of the archive: expected that {what}")
    });
}

async fn open(objects: &Objects) -> Result<Archive, Problem> {
    Archive::find(Arc::new(Bucket::calm(objects.clone())), None, key()).await
}

/// The archive is sound, and has a full copy.
pub(super) async fn check(objects: Objects) -> Result<(), Problem> {
    let archive = open(&objects).await?;
    let (whole, copies, last) = (
        archive.verify().await?,
        archive.copies().await?,
        archive.restore_point(None).await?,
    );
    demand(
        whole.is_opened && whole.copies == copies.len(),
        "the summary counts the full copies",
    );
    demand(
        whole.bytes <= objects.values().map(|it| it.len() as u64).sum(),
        "it counts no byte twice",
    );
    let early = archive.restore_point(Some(copies[0].taken_ns - 1)).await;
    demand(
        matches!(early, Err(Problem::TooEarly { .. })),
        "nothing before the first copy is restored",
    );
    check_damage(&objects, &last.copy.name).await;
    // The point before the last copy has the most log behind its own.
    let point = archive
        .restore_point(Some(last.copy.taken_ns - 1))
        .await
        .unwrap_or_else(|_| last.clone());
    check_interruptions(&objects, &archive, &point).await?;

    let unmarked = open(&Objects::from_iter(
        objects.clone().into_iter().filter(|(name, _)| name != MARK),
    ))
    .await?;
    demand(
        !unmarked.is_marked().await? && archive.is_marked().await?,
        "an archive is found without its marker",
    );
    demand(
        open(&[("other/file".into(), Bytes::new())].into())
            .await
            .is_err(),
        "other files are no archive",
    );
    let store = Arc::new(Bucket::calm(objects));
    demand(
        Archive::find(store.clone(), Some("other"), None)
            .await
            .is_err(),
        "another cluster has none",
    );
    demand(
        Archive::open_clusters(store.clone()).await? == [archive.cluster()],
        "it is open",
    );
    if key().is_some() {
        let keyless = Archive::find(store, None, None).await?;
        let needs_key = matches!(
            keyless.restore_point(None).await,
            Err(Problem::NeedsKey { .. })
        );
        demand(
            needs_key && !keyless.verify().await?.is_opened,
            "without its key it is verified, and not restored",
        );
    }

    archive.expire(i64::MAX, last.taken_ns).await?;
    let (left, point) = (archive.verify().await?, archive.restore_point(None).await?);
    demand(
        left.copies == 1 && point.taken_ns == last.taken_ns,
        "an expiry of everything keeps the last restore point",
    );
    check_split_brain(&archive, last.newest).await
}

async fn check_damage(objects: &Objects, copy: &str) {
    let named = |part: &str| Vec::from_iter(objects.keys().filter(|name| name.contains(part)));
    let (of_copy, of_log) = (named(copy), named("/log/"));
    let is_refused = async |changes: Vec<(&String, Bytes)>| {
        let mut damaged = objects.clone();
        damaged.extend(
            changes
                .into_iter()
                .map(|(name, content)| (name.clone(), content)),
        );
        async { open(&damaged).await?.verify().await }
            .await
            .is_err()
    };
    for name in [
        of_copy[draw(0..of_copy.len() as u64) as usize],
        of_log[of_log.len() - 1],
    ] {
        let (mut content, at) = (
            objects[name].to_vec(),
            draw(0..objects[name].len() as u64) as usize,
        );
        if draw(0..2) == 0 {
            content.truncate(at)
        } else {
            content[at] ^= 1 << draw(0..8)
        }
        demand(
            is_refused(vec![(name, content.into())]).await,
            &format!("damage at byte {at} of {name} is noticed"),
        );
    }
    if let [.., before, last] = of_log[..] {
        demand(
            is_refused(vec![(last, objects[before].clone())]).await,
            "a part under another's name is noticed",
        );
    }
}

/// How many commands were applied, and the digest of each group.
async fn restore(
    archive: &Archive,
    point: &RestorePoint,
    state: &Arc<MemoryState>,
) -> Result<(u64, Vec<u64>), Problem> {
    let commands = replay(
        archive,
        point,
        FirstNode {
            node: 1,
            log: &MemoryLog::default(),
            state: state.clone(),
        },
    )
    .await?;
    let digests = (0..GROUPS_COMPARED).map(|group| Shard::new(group, state.clone()).digest());
    Ok((commands, digests.collect::<Result<_, _>>()?))
}

/// A restore that the store interrupts goes on from its progress, also to an earlier point if it has not passed that.
async fn check_interruptions(
    objects: &Objects,
    sound: &Archive,
    point: &RestorePoint,
) -> Result<(), Problem> {
    let bucket = Arc::new(Bucket::calm(objects.clone()));
    let (failing, mut state) = (
        Archive::of(bucket.clone(), sound.cluster(), key()),
        Arc::<MemoryState>::default(),
    );
    bucket.resume_failing();
    for _ in 0..INTERRUPTED_TRIES {
        state = Arc::default();
        // A replay that needs the verdicts on discarded entries fails in another way, and cannot be resumed.
        let is_interrupted = restore(&failing, point, &state)
            .await
            .is_err_and(|problem| problem.is_interruption());
        if is_interrupted && Progress::toward(point, &*state).is_some() {
            break;
        }
    }
    let earlier = sound
        .restore_point(Some(point.copy.taken_ns.midpoint(point.taken_ns)))
        .await?;
    for point in [&earlier, point]
        .into_iter()
        .filter(|point| Progress::toward(point, &*state).is_some())
    {
        sometimes!("archive: an interrupted restore was resumed");
        let resumed = restore(sound, point, &Arc::new(state.after_crash(0))).await?;
        demand(
            resumed == restore(sound, point, &Arc::default()).await?,
            "a resumed restore has the rows of a fresh one",
        );
    }
    Ok(())
}

async fn check_split_brain(archive: &Archive, last_part: u64) -> Result<(), Problem> {
    let others = async |own: &str, last_part: u64| {
        let known = archive
            .check_split_brain(own, last_part)
            .await?
            .known
            .into_iter();
        Ok::<_, Problem>(Vec::from_iter(
            known.map(|it| (it.cluster, it.worked_ns.is_some())),
        ))
    };
    demand(
        others("a", last_part - 1).await? == [(archive.cluster().into(), true)],
        "later parts tell of the old cluster",
    );
    let seen = archive.check_split_brain("a", last_part).await?;
    demand(
        seen.known.is_empty() && archive.note_release("a", &seen).await?,
        "the first release meets nobody",
    );
    demand(
        !archive.note_release("b", &seen).await?,
        "a release at the same time must look again",
    );
    demand(
        others("b", last_part).await? == [("a".into(), false)],
        "it then learns of the first",
    );
    let again = archive.check_split_brain("a", last_part).await?;
    demand(
        again.known.is_empty() && archive.note_release("a", &again).await?,
        "a release can be repeated",
    );
    Ok(())
}
