//! The split-brain check, by which a cluster that is about to be released learns of every other one that may serve its workflows.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;
use mainstay_api::record::RestoredRecord;
use mainstay_backup::archive::Archive;
use mainstay_backup::standby::Promotion;
use mainstay_shard::{METADATA_GROUP, Shard};
use mainstay_sim_runtime::draw;

use super::primary::{Primary, sleep_millis};
use crate::conventions::key;
use crate::violation::{Invariant, ensure, violated};
use crate::world::bucket::ADDRESS;
use crate::world::standby::Site;

/// The successor and some clusters that were restored from the same archive are released at about the same time.
pub(super) async fn check(primary: &Primary<'_>, site: &Site, promotion: &Promotion) {
    let archive_end = restored(site, promotion).archive_end;
    let successor = promotion.cluster_id.as_str();
    let clusters = [successor, "restored-a", "restored-b"];

    // A standby for the failback picks the archive that is open, which is the successor's once that has one.
    let open = Archive::open_clusters(Arc::new(primary.bucket.copy())).await;
    ensure(
        open.as_ref().is_ok_and(Vec::is_empty),
        Invariant::OnePrimary,
        || format!("after a promotion, these archives are taken for open: {open:?}"),
    );

    // Requests that take no time would not interleave.
    primary.bucket.resume_failing();
    let releases = clusters.map(|own| release(&site.archive, own, archive_end));
    let warned_of = join_all(releases).await;
    if primary.is_calm {
        primary.bucket.stop_failing();
    }

    for (own, known) in clusters.iter().zip(&warned_of) {
        let is_true = known
            .iter()
            .all(|it| it != own && clusters.contains(&&**it));
        let knows_successor = *own == successor || known.contains(successor);
        ensure(is_true && knows_successor, Invariant::OnePrimary, || {
            format!("cluster {own} is warned of {known:?}, and {successor} was promoted")
        });
    }
    for (one, other) in [(0, 1), (0, 2), (1, 2)] {
        let is_noticed =
            warned_of[one].contains(clusters[other]) || warned_of[other].contains(clusters[one]);
        ensure(is_noticed, Invariant::OnePrimary, || {
            format!("of {clusters:?}, two are released unaware of each other: {warned_of:?}")
        });
    }

    // The successor is the one cluster that the archive itself gives no warning.
    let known = release(&site.archive, successor, archive_end).await;
    ensure(
        known.iter().eq(&clusters[1..]),
        Invariant::OnePrimary,
        || format!("after the release of {clusters:?}, the successor is warned of {known:?}"),
    );

    // A cluster that comes later learns of them all, also after one of them has repeated its release.
    release(&site.archive, clusters[draw(0..3) as usize], archive_end).await;
    let known = release(&site.archive, "restored-late", archive_end).await;
    ensure(
        known == clusters.map(str::to_owned).into(),
        Invariant::OnePrimary,
        || format!("after the release of {clusters:?}, another cluster is warned of {known:?}"),
    );
}

/// A standby that has not closed the archive is warned of the primary if that has archived more since, and only then.
pub(super) async fn check_learns_of_primary(
    primary: &Primary<'_>,
    site: &Site,
    promotion: &Promotion,
) {
    let archive_end = restored(site, promotion).archive_end;
    let newest = primary.bucket.log_names().len() as u64;
    let snapshot = Arc::new(primary.bucket.copy());
    let archive = Archive::of(snapshot, site.archive.cluster(), key());

    let is_warned = async |last_part| {
        let check = archive.check_split_brain(&promotion.cluster_id, last_part);
        let known = check.await.expect("the copy does not fail").known;
        known.iter().any(|it| it.cluster == archive.cluster())
    };
    ensure(
        archive_end >= promotion.point.number
            && is_warned(archive_end).await == (archive_end < newest)
            && !is_warned(newest).await,
        Invariant::OnePrimary,
        || format!("a cluster with {archive_end} of {newest} parts is misinformed of the primary"),
    );
}

/// What `cluster release` goes by. It must say what the promotion has said, and name the archive, or the check would be skipped.
fn restored(site: &Site, promotion: &Promotion) -> RestoredRecord {
    let record = Shard::new(METADATA_GROUP, site.state.clone()).restored();
    let record = record.expect("memory can be read");

    let is_true = |record: &RestoredRecord| {
        record.archive == ADDRESS
            && record.cluster_id == site.archive.cluster()
            && record.is_lossless == promotion.is_lossless
            && record.taken_ns >= promotion.point.taken_ns
            && record.released_ns == 0
    };
    match record {
        Some(record) if is_true(&record) => record,
        _ => violated(
            Invariant::OnePrimary,
            format!("{promotion:?} has left {record:?}"),
        ),
    }
}

/// As `cluster release` with `--beside` for every cluster that it is warned of, repeated while the store fails. Returns those clusters.
async fn release(archive: &Archive, own: &str, archive_end: u64) -> BTreeSet<String> {
    sleep_millis(draw(0..100)).await;
    loop {
        let Ok(seen) = archive.check_split_brain(own, archive_end).await else {
            continue;
        };
        if let Ok(true) = archive.note_release(own, &seen).await {
            let names = seen.known.into_iter();
            return names.map(|it| it.cluster).collect();
        }
    }
}
