//! The only voter starts from an old copy while its learners are cut off. It needs no vote to lead, so the log forks.
//!
//! The learners have the only copies of the lost writes. They must notice the fork and stop, which they can only if the
//! voter does not lead in a term that it has forgotten.

use mainstay_sim_runtime::draw;

use crate::play::focus::commit_floor::old_copy::commit_durably;
use crate::violation::Invariant;
use crate::world::bare_group::{BareCluster, draw_config, one_in, shuffled_nodes, sleep_millis};

pub async fn play() {
    let nodes = shuffled_nodes(2);
    let (voter, learner) = (nodes[0], nodes[1]);
    let cluster = BareCluster::new(2, &[voter], &draw_config(), Invariant::DivergenceIsFound);

    let scenario = async {
        cluster.start(&[voter]).await;
        cluster.commit(&[voter]).await;

        // The only member leads as it starts. A voter with a learner waits for its election timeout.
        if one_in(2) {
            cluster.add_learner(learner, &[voter]).await;
        }
        let image = cluster.disk(voter).image();

        // The restart begins the term that the copy would lead next.
        cluster.kill(&[voter]);
        cluster.start(&nodes).await;
        cluster.add_learner(learner, &[voter]).await;
        commit_durably(&cluster, &nodes).await;

        let mut cut = cluster.isolate(&[learner]);
        cluster.kill(&[voter]);
        cluster.disk(voter).restore(&image);
        cluster.record.allow_fork();
        cluster.start(&[voter]).await;
        for _ in 0..draw(1..12) {
            cluster.commit(&[voter]).await;
        }

        sleep_millis(0..3_000).await;
        cut.heal();
        cluster.add_learner(learner, &[voter]).await;
        cluster.set_writing(one_in(2));
        cluster
            .until("the learner has stopped", || cluster.has_stopped(learner))
            .await;
    };
    cluster.judge(scenario).await;
}
