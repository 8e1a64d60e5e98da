//! An operator who finds lost messages and repairs them, as with `mainstay data check` and `mainstay workflow repair`.

use std::time::Duration;

use mainstay_api::admin::RepairWorkflowRequest;
use mainstay_base::sometimes;
use mainstay_runtime::AsyncRuntime;
use mainstay_shard::LostMessage;
use mainstay_sim_runtime::{SimRuntime, draw, trace};

use crate::client::{CALL_TIMEOUT, Client, insist};
use crate::fault::outbox_mistakes::{self, Fate, NAMESPACE};
use crate::oracle::lost_messages;
use crate::shape::Shape;
use crate::violation::{Invariant, violated};
use crate::world::World;

const SEARCH_EVERY: Duration = Duration::from_secs(2);
/// The acknowledgement that loses a message is applied by then, or never.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(15);

/// Repairs until a search finds nothing. The oracles of fan-out then show whether each message has arrived once.
pub(super) async fn repair_planted_losses(shape: &Shape, world: &World) {
    let Some(mistakes) = shape.outbox_mistakes.filter(|it| it.fate == Fate::Lost) else {
        return;
    };
    let all_made = mistakes.until() + PROPOSAL_TIMEOUT;

    loop {
        SimRuntime::sleep(SEARCH_EVERY).await;
        let Some(found) = lost_messages::search(&world.nodes, world.shards) else {
            continue;
        };
        if found.is_empty() && trace::now() > all_made {
            return outbox_mistakes::note_repaired();
        }

        let operator = Client::new(&world.addresses(), 0, "operator");
        let repairing = world.clients.spawn(repair_all(operator, NAMESPACE, found));
        repairing.await.expect("the operator lives");
    }
}

/// Carries out the remedy of each finding, all of which are of this namespace.
pub(super) async fn repair_all(operator: Client, namespace: &'static str, found: Vec<LostMessage>) {
    for lost in found {
        trace::event(format!("repair: {}", lost.text));
        let Some(remedy) = lost.remedy else {
            violated(
                Invariant::RepairsAreExact,
                format!(
                    "there is no remedy though all workflows are open: {}",
                    lost.text
                ),
            );
        };
        let request = RepairWorkflowRequest {
            namespace: namespace.into(),
            workflow_id: remedy.workflow_id,
            repair: Some(remedy.repair),
        };

        // The manual says that a repair may be repeated.
        for _ in 0..1 + draw(0..2) {
            let repaired = insist!(
                operator.admin,
                CALL_TIMEOUT,
                repair_workflow,
                request.clone()
            );
            if let Err(status) = repaired {
                violated(
                    Invariant::RepairsAreExact,
                    format!("the repair of `{}` is refused: {status:?}", lost.text),
                );
            }
        }
        sometimes!("repair: lost message made up for");
    }
}
