//! Counts what no metric shows: calls between nodes and operations of disks by their kind, and the rows that are left.

use std::collections::BTreeMap;

use mainstay_api::peer::Call;
use mainstay_consensus::peer::{CALL_SERVICE, RAFT_SERVICE, WAIT_SERVICE};
use mainstay_sim_runtime::metrics::{self, DiskOperation};
use mainstay_sim_runtime::{net, trace};
use mainstay_storage::StateStore;
use prost::Message;

use super::{count, is_lockstep, is_on, note};

/// Where the byte of a key is that says which kind of row it has: behind the group.
const SPACE_AT: usize = 4;

pub(crate) fn count_peer_call(service: u16, body: &[u8]) {
    if !is_on() {
        return;
    }
    let kind = match service {
        RAFT_SERVICE => format!("method{}", body.get(1).copied().unwrap_or_default()),
        CALL_SERVICE | WAIT_SERVICE => Call::decode(body)
            .ok()
            .and_then(|it| it.call)
            .map(variant)
            .unwrap_or_default(),
        _ => String::new(),
    };
    count(&format!("peer calls: service{service} {kind}"), 1);
    count(
        &format!("peer bytes: service{service} {kind}"),
        body.len() as u64,
    );
}

/// Its name, without the cost of formatting its fields.
fn variant(value: impl std::fmt::Debug) -> String {
    use std::io::Write;
    let mut start = [0; 48];
    let _too_long = write!(&mut start[..], "{value:?}");
    start
        .iter()
        .take_while(|it| it.is_ascii_alphanumeric())
        .map(|it| char::from(*it))
        .collect()
}

/// Of one node, when the work is done. A row that should have been deleted, or a field that is no longer stored, shows only here.
pub(crate) fn count_rows(state: &dyn StateStore) {
    let mut spaces: BTreeMap<u8, (u64, usize)> = BTreeMap::new();
    let _damaged = state.scan(&[], &[u8::MAX], &mut |key, value| {
        let (rows, bytes) = spaces
            .entry(key.get(SPACE_AT).copied().unwrap_or_default())
            .or_default();
        (*rows, *bytes) = (*rows + 1, *bytes + key.len() + value.len());
        true
    });
    for (space, (rows, bytes)) in spaces {
        count(&format!("rows: space{space}"), rows);
        if is_lockstep() {
            note(&format!(
                "the {rows} rows of space {space} have {bytes} bytes"
            ));
        }
    }
}

pub(super) fn count_all() {
    let traffic = net::traffic();
    count("work: messages", traffic.values().map(|it| it.writes).sum());
    count(
        "work: bytes on wires",
        traffic.values().map(|it| it.bytes).sum(),
    );
    count("work: task polls", metrics::task_polls());
    count("work: simulated seconds", trace::now().as_secs());
    DiskOperation::ALL
        .iter()
        .for_each(|it| count(&format!("work: disk {it:?}"), it.count()));
}
