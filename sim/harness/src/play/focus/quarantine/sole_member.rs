//! The only member of a group has no replica to be rebuilt from. So its node must stop, and neither serve nor hang.

use mainstay_consensus::offline;
use mainstay_sim_runtime::draw;

use crate::violation::Invariant;
use crate::world::bare_group::{BareCluster, Damage, GROUP, draw_config, one_in};

const NODE: u64 = 1;

pub async fn play() {
    let cluster = BareCluster::new(1, &[NODE], &draw_config(), Invariant::QuarantineHolds);

    let scenario = async {
        cluster.start(&[NODE]).await;
        for _ in 0..draw(1..4) {
            cluster.commit(&[NODE]).await;
        }

        // By this answer a node knows that it has to stop itself.
        let group = cluster.group(NODE).expect("the node runs");
        cluster.ensure(!group.quarantine("checksum of a row"), || {
            "the only member promises that it will be rebuilt".into()
        });
        cluster.commit(&[NODE]).await;

        if one_in(2) {
            cluster.doubt(NODE).set_damage(Damage::HotRow);
            cluster.set_writing(true);
        } else {
            // The group may have had other members when the quarantine was stored.
            cluster.kill(&[NODE]);
            offline::request_rebuild(GROUP, &cluster.rows(NODE).range(), "checksum of a row")
                .expect("the rows are writable");
            cluster.start(&[NODE]).await;
        }

        cluster
            .until("the node has stopped", || cluster.has_stopped(NODE))
            .await;
    };
    cluster.judge(scenario).await;
}
