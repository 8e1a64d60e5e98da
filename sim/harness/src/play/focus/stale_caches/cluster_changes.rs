//! Changes of the cluster itself while a node is away: a new member, a split, a fence that is lifted, and
//! authentication that is enforced.

use mainstay_api::admin::ReleaseClusterRequest;
use mainstay_sim_runtime::draw;
use serde_json::json;

use crate::client::Client;
use crate::fault::recent;
use crate::play::focus::caller::Caller;
use crate::scenario::{access, archive};
use crate::shape::Shape;
use crate::world::{World, fence};

/// The default is none of them.
#[derive(Clone, Copy, Default)]
pub(super) struct ClusterChanges {
    joiner: Option<usize>,
    split_shard: Option<u64>,
    /// The feature level, if the node leaves a fenced cluster.
    fenced_at_level: Option<u32>,
    enforces_access: bool,
}

impl ClusterChanges {
    pub(super) fn draw(shape: &Shape) -> Self {
        Self {
            joiner: (shape.joiners > 0).then(|| shape.clocks.len() - 1),
            split_shard: (draw(0..3) == 0).then(|| 1 + draw(0..shape.shards.into())),
            fenced_at_level: shape.archives.then_some(shape.level),
            enforces_access: draw(0..4) == 0,
        }
    }

    pub(super) async fn before_absence(self, world: &World) {
        let Some(level) = self.fenced_at_level else {
            return;
        };
        // A fenced cluster refuses calls, which the node's absence excuses only from its beginning.
        let _fence = recent::begin("fence");
        world.bucket.iter().for_each(|bucket| bucket.stop_failing());

        fence::operate(world, "the archive", |operator| {
            archive::begin(operator, level)
        })
        .await;
        fence::operate(world, "the fence", fence::raise).await;
    }

    pub(super) async fn during_absence(self, world: &World, operator: &Caller<'_>) {
        if self.fenced_at_level.is_some() {
            let lift = |operator: Client| fence::lift(operator, ReleaseClusterRequest::default());
            fence::operate(world, "the release", lift).await;

            // The log stays for as long as there is an archive.
            operator.change("PutArchive", json!({})).await;
        }
        if self.enforces_access {
            access::begin(world).await;
        }
        if let Some(shard) = self.split_shard {
            operator.change("SplitShard", json!({"shard": shard})).await;
        }
        if let Some(joiner) = self.joiner {
            world.restart(joiner).await;
        }
    }
}
