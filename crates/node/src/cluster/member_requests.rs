//! Requests of operators about members: to add, promote, remove, replace, drain or resume one.
//!
//! This module only decides, or refuses with a reason. The decision goes into the members' record, and the leaders of
//! the groups carry it out step by step ([`crate::cluster::replica_reconciler`], [`crate::cluster::members`]). So a
//! request may go to any node and may be repeated, and its sender need not wait.

use std::sync::Arc;

use mainstay_api::admin::{ChangeMemberRequest, ChangeMemberResponse, MemberChange};
use mainstay_api::log::PutMember;
use mainstay_api::record::{ClusterRecord, MemberRecord};
use mainstay_base::sometimes;
use mainstay_engine::Error;
use mainstay_runtime::Runtime;
use mainstay_shard::{METADATA_GROUP, METADATA_VOTERS_MAX};

use crate::cluster::members::put_member_command;
use crate::node::Node;
use crate::routing::{propose, reads};

/// A cluster of fewer nodes stops when one of them fails.
const FAULT_TOLERANT_NODES: usize = 3;
/// How often a request is decided while the members change under it.
const ATTEMPTS_MAX: u32 = 10;

/// The outcome of a request that is accepted.
#[derive(Debug, Default, PartialEq, Eq)]
struct Decision {
    /// The member's record with the flags `drained` and `leaving` as they shall be. `None` if nothing is to change.
    wish: Option<MemberRecord>,
    /// Sentences for the operator.
    remarks: Vec<String>,
}

/// Decides about a request and writes the decision into the members' record, unless that has changed meanwhile: two
/// removals that each leave three nodes must not leave two.
pub(crate) async fn decide_member<R: Runtime>(
    node: &Node<R>,
    request: ChangeMemberRequest,
) -> Result<ChangeMemberResponse, Error> {
    if node.is_single_node() {
        let reason =
            "this server is not a cluster; start nodes with `mainstay server start --node-name …`";
        return Err(Error::FailedPrecondition(reason.into()));
    }
    if request.force_quorum_loss && request.cluster != node.config().cluster_id {
        return Err(Error::FailedPrecondition(format!(
            "--force-quorum-loss needs the id of the cluster, as `mainstay cluster status` shows it: --cluster {}",
            node.config().cluster_id
        )));
    }

    let mut cluster = current_members(node).await?;
    for _ in 0..ATTEMPTS_MAX {
        // The wish is the member's record as the operator wants it. Without one there is nothing to change.
        let Decision { wish, remarks } =
            decide(&cluster, node.replicas(), &request).map_err(Error::FailedPrecondition)?;
        let Some(wish) = wish else {
            return Ok(ChangeMemberResponse { remarks });
        };

        // With `sets_wishes`, only the fields that operators decide are taken from the record.
        let command = put_member_command(PutMember {
            member: Some(wish.clone()),
            sets_wishes: true,
            expected_epoch: cluster.epoch,
            ..PutMember::default()
        });
        propose::propose(node, METADATA_GROUP, command).await?;

        // If the epoch had changed, the command has succeeded without an effect.
        cluster = current_members(node).await?;
        if is_recorded(&cluster, &wish) {
            return Ok(ChangeMemberResponse { remarks });
        }
        sometimes!("membership: request decided again after a concurrent change");
    }

    Err(Error::Unavailable(
        "the members of the cluster keep changing; try again".into(),
    ))
}

/// Reads the record of members linearizably.
async fn current_members<R: Runtime>(node: &Node<R>) -> Result<Arc<ClusterRecord>, Error> {
    reads::catch_up(node, METADATA_GROUP).await?;
    Ok(node.state().members.now())
}

/// Whether the record has the member with the flags of `wish`.
fn is_recorded(cluster: &ClusterRecord, wish: &MemberRecord) -> bool {
    let member = cluster
        .members
        .iter()
        .find(|member| member.node_id == wish.node_id);
    member.is_some_and(|member| member.drained == wish.drained && member.leaving == wish.leaving)
}

/// Decides about a request, or says why it is refused. `replicas` is how many replicas each shard has.
fn decide(
    cluster: &ClusterRecord,
    replicas: usize,
    request: &ChangeMemberRequest,
) -> Result<Decision, String> {
    let mut members: Vec<&MemberRecord> = cluster
        .members
        .iter()
        .filter(|member| !member.removed)
        .collect();
    members.sort_by_key(|member| &member.name);

    let name = &request.node;
    // A node that lost its disk may be there twice for a while. The living one is meant.
    let named = members.iter().filter(|member| member.name == *name);
    let Some(member) = named.copied().max_by_key(|member| member.alive) else {
        return absent(cluster, request, &members);
    };

    let live: Vec<&MemberRecord> = members
        .iter()
        .copied()
        .filter(|member| member.alive && !member.leaving)
        .collect();
    match request.change() {
        MemberChange::Add => add(member, &live),
        MemberChange::Promote => promote(member, replicas, &live),
        MemberChange::Remove => remove(member, &live, request.force_quorum_loss),
        MemberChange::Replace => replace(member, &members, &live, request),
        MemberChange::Drain => drain(member, &live),
        MemberChange::Resume => Ok(Decision {
            wish: Some(MemberRecord {
                drained: false,
                ..member.clone()
            }),
            ..Decision::default()
        }),
        MemberChange::Unspecified => Err("the request does not say what is to change".into()),
    }
}

/// The answer if the named node is not a member.
fn absent(
    cluster: &ClusterRecord,
    request: &ChangeMemberRequest,
    members: &[&MemberRecord],
) -> Result<Decision, String> {
    let name = &request.node;

    let was_member = cluster.members.iter().any(|member| member.name == *name);
    if request.change() == MemberChange::Remove && was_member {
        return Ok(Decision {
            remarks: vec![format!("{name} is removed already")],
            ..Decision::default()
        });
    }

    if request.change() == MemberChange::Add {
        let join: Vec<&str> = members
            .iter()
            .map(|member| member.peer_address.as_str())
            .collect();
        let remark = format!(
            "{name} is not there yet; start it with an empty directory: mainstay server start --data-dir DIRECTORY \
             --node-name {name} --listen ADDRESS:PORT --peer-listen ADDRESS:PORT --bootstrap-expect 3 --join {}",
            join.join(",")
        );
        return Ok(Decision {
            remarks: vec![remark],
            ..Decision::default()
        });
    }

    let names: Vec<&str> = members.iter().map(|member| member.name.as_str()).collect();
    Err(format!(
        "there is no node {name} in this cluster; its nodes are {}",
        names.join(", ")
    ))
}

/// Adds a node that is a member already. A node joins by being started, so this only undoes a drain or a pending removal.
fn add(member: &MemberRecord, live: &[&MemberRecord]) -> Result<Decision, String> {
    let mut decision = Decision::default();
    if member.leaving || member.drained {
        decision.wish = Some(MemberRecord {
            leaving: false,
            drained: false,
            ..member.clone()
        });
    }

    if !member.alive {
        decision.remarks.push(format!(
            "{} is a member, and is down; start it",
            member.name
        ));
    } else if live.len().is_multiple_of(2) {
        decision.remarks.push(even(live.len()));
    }
    Ok(decision)
}

/// Says why an even number of nodes is no better than one less.
pub(crate) fn even(count: usize) -> String {
    format!(
        "{count} nodes survive no more failures than {}; add one more, or remove one",
        count.saturating_sub(1)
    )
}

/// Checks whether a member can vote, and changes nothing: which members vote follows from how many are alive. A
/// promotion that would not help is refused.
fn promote(
    member: &MemberRecord,
    replicas: usize,
    live: &[&MemberRecord],
) -> Result<Decision, String> {
    let name = &member.name;
    if !member.alive || member.leaving {
        return Err(format!(
            "{name} is down or being removed; a node votes only while it serves"
        ));
    }
    if live.len() > replicas && live.len().is_multiple_of(2) {
        return Err(format!(
            "{name} cannot vote in the metadata group: {}",
            even(live.len())
        ));
    }
    if live.len() > METADATA_VOTERS_MAX {
        return Err(format!(
            "{METADATA_VOTERS_MAX} nodes vote already, which is the most; to have {name} vote, replace one of them: \
             mainstay cluster replace NODE --by {name}"
        ));
    }

    let mut decision = Decision::default();
    if live.len() > replicas {
        let remark = format!("{name} votes in the metadata group; a shard has {replicas} voters");
        decision.remarks.push(remark);
    }
    Ok(decision)
}

/// The names of the live members other than `member`.
fn remaining_without<'a>(member: &MemberRecord, live: &[&'a MemberRecord]) -> Vec<&'a str> {
    live.iter()
        .filter(|other| other.node_id != member.node_id)
        .map(|other| other.name.as_str())
        .collect()
}

/// Marks a member as leaving. Unless `force` is set, enough live members must remain to survive a failure.
fn remove(member: &MemberRecord, live: &[&MemberRecord], force: bool) -> Result<Decision, String> {
    let remaining = remaining_without(member, live);

    if remaining.is_empty() {
        return Err(format!(
            "{} is the last node that serves; it cannot be removed",
            member.name
        ));
    }
    if remaining.len() < FAULT_TOLERANT_NODES && !force {
        let count = match remaining.len() {
            1 => "one node".to_owned(),
            count => format!("{count} nodes"),
        };
        return Err(format!(
            "without {} the cluster has only {} ({}), and stops when one of them fails. Start another node first, or one with the \
             name {} and an empty directory, which takes its place and is rebuilt from the others. To remove it anyway: --force-quorum-loss --cluster ID",
            member.name,
            count,
            remaining.join(", "),
            member.name
        ));
    }

    let mut remarks = Vec::new();
    if remaining.len().is_multiple_of(2) {
        remarks.push(even(remaining.len()));
    }
    Ok(Decision {
        wish: Some(MemberRecord {
            leaving: true,
            ..member.clone()
        }),
        remarks,
    })
}

/// Marks a member as leaving, provided that the member named `by` is ready to take its place. As for a removal,
/// enough live members must remain to survive a failure, unless the request is forced.
fn replace(
    member: &MemberRecord,
    members: &[&MemberRecord],
    live: &[&MemberRecord],
    request: &ChangeMemberRequest,
) -> Result<Decision, String> {
    let name = &member.name;
    let by = request.by.as_str();
    let remaining = remaining_without(member, live);
    let leaves_too_few = remaining.len() < FAULT_TOLERANT_NODES && !request.force_quorum_loss;
    let successor = members
        .iter()
        .find(|other| other.name == by && other.node_id != member.node_id);

    match successor {
        None if by == name => Err(format!(
            "a node that has lost its disk is replaced by itself: start {name} with an empty directory"
        )),
        None => Err(format!(
            "there is no node {by} yet to replace {name}; start it, and wait: mainstay cluster add {by}"
        )),
        Some(successor) if !successor.alive || successor.leaving || successor.drained => Err(
            format!("{by} is down, drained or being removed, and cannot take the place of {name}"),
        ),
        Some(_) if leaves_too_few => Err(format!(
            "replacing {name} by {by} would leave fewer than {FAULT_TOLERANT_NODES} nodes that serve ({}), and the cluster would stop \
             when one of them fails. Start a new node first, and name it in --by. To remove {name} anyway: \
             mainstay cluster remove {name} --force-quorum-loss --cluster ID",
            remaining.join(", ")
        )),
        Some(_) => Ok(Decision {
            wish: Some(MemberRecord {
                leaving: true,
                ..member.clone()
            }),
            remarks: Vec::new(),
        }),
    }
}

/// Marks a member as drained, so that it leads no groups and owns no task queues.
fn drain(member: &MemberRecord, live: &[&MemberRecord]) -> Result<Decision, String> {
    let can_take_over = |other: &&MemberRecord| other.node_id != member.node_id && !other.drained;
    if !live.iter().any(can_take_over) {
        return Err(format!(
            "no other node could take over what {} leads",
            member.name
        ));
    }

    let wish = Some(MemberRecord {
        drained: true,
        ..member.clone()
    });
    Ok(Decision {
        wish,
        remarks: vec![format!(
            "{} still votes; to stop it, end its process",
            member.name
        )],
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(members: &[(&str, bool)]) -> ClusterRecord {
        let members = (1..)
            .zip(members)
            .map(|(node_id, (name, alive))| MemberRecord {
                node_id,
                name: (*name).into(),
                peer_address: format!("{name}:1"),
                alive: *alive,
                ..MemberRecord::default()
            });
        ClusterRecord {
            epoch: 1,
            members: members.collect(),
        }
    }

    fn ask(
        cluster: &ClusterRecord,
        change: MemberChange,
        node: &str,
        by: &str,
        force: bool,
    ) -> Result<Decision, String> {
        let request = ChangeMemberRequest {
            change: change as i32,
            node: node.into(),
            by: by.into(),
            force_quorum_loss: force,
            ..ChangeMemberRequest::default()
        };
        decide(cluster, 3, &request)
    }

    fn wish(decision: Result<Decision, String>) -> MemberRecord {
        decision
            .expect("is accepted")
            .wish
            .expect("changes something")
    }

    #[test]
    fn no_removal_below_three_without_force() {
        let three = cluster(&[("a", true), ("b", true), ("c", true)]);
        let refused = ask(&three, MemberChange::Remove, "c", "", false).expect_err("is refused");
        assert!(
            refused.contains("only 2 nodes (a, b)") && refused.contains("--force-quorum-loss"),
            "{refused}"
        );
        assert!(wish(ask(&three, MemberChange::Remove, "c", "", true)).leaving);
        let four = cluster(&[("a", true), ("b", true), ("c", true), ("d", true)]);
        assert!(wish(ask(&four, MemberChange::Remove, "a", "", false)).leaving);
        let down = cluster(&[("a", true), ("b", true), ("c", false), ("d", true)]);
        assert!(
            wish(ask(&down, MemberChange::Remove, "c", "", false)).leaving,
            "who is down is not needed"
        );
        ask(&down, MemberChange::Remove, "a", "", false).expect_err("two would be left");
        let one = cluster(&[("a", true)]);
        ask(&one, MemberChange::Remove, "a", "", true).expect_err("somebody must stay");
    }

    #[test]
    fn a_replacement_must_serve() {
        let four = cluster(&[
            ("a", true),
            ("b", true),
            ("c", true),
            ("d", true),
            ("e", false),
        ]);
        assert!(wish(ask(&four, MemberChange::Replace, "a", "d", false)).leaving);
        let reason =
            |by| ask(&four, MemberChange::Replace, "a", by, false).expect_err("is refused");
        assert!(reason("e").contains("cannot take the place"));
        assert!(reason("f").contains("mainstay cluster add f"));
        assert!(reason("a").contains("empty directory"));
    }

    #[test]
    fn no_replacement_below_three_without_force() {
        for is_alive in [true, false] {
            let three = cluster(&[("a", true), ("b", true), ("c", is_alive)]);
            let refused =
                ask(&three, MemberChange::Replace, "c", "a", false).expect_err("is refused");
            assert!(
                refused.contains("fewer than 3 nodes that serve (a, b)"),
                "{refused}"
            );
            assert!(wish(ask(&three, MemberChange::Replace, "c", "a", true)).leaving);

            let four = cluster(&[("a", true), ("b", true), ("c", is_alive), ("d", true)]);
            assert!(wish(ask(&four, MemberChange::Replace, "c", "d", false)).leaving);
        }
    }

    #[test]
    fn names_that_are_not_there_are_told() {
        let two = cluster(&[("a", true), ("b", true)]);
        let refused = ask(&two, MemberChange::Drain, "x", "", false).expect_err("is refused");
        assert!(refused.ends_with("its nodes are a, b"), "{refused}");
        let told = ask(&two, MemberChange::Add, "x", "", false)
            .expect("waits")
            .remarks;
        assert!(
            told[0].contains("--node-name x") && told[0].contains("--join a:1,b:1"),
            "{told:?}"
        );
        let told = ask(&two, MemberChange::Add, "b", "", false)
            .expect("is there")
            .remarks;
        assert_eq!(
            told,
            ["2 nodes survive no more failures than 1; add one more, or remove one"]
        );
    }

    #[test]
    fn a_drained_node_comes_back() {
        let mut two = cluster(&[("a", true), ("b", true)]);
        assert!(wish(ask(&two, MemberChange::Drain, "a", "", false)).drained);
        two.members[0].drained = true;
        ask(&two, MemberChange::Drain, "b", "", false).expect_err("nobody else leads");
        assert!(!wish(ask(&two, MemberChange::Resume, "a", "", false)).drained);
        assert!(!wish(ask(&two, MemberChange::Add, "a", "", false)).drained);
    }

    #[test]
    fn a_promotion_that_does_not_help_is_refused() {
        let four = cluster(&[("a", true), ("b", true), ("c", true), ("d", true)]);
        assert!(
            ask(&four, MemberChange::Promote, "d", "", false)
                .expect_err("is refused")
                .contains("no more failures than 3")
        );
        let five = cluster(&[
            ("a", true),
            ("b", true),
            ("c", true),
            ("d", true),
            ("e", true),
        ]);
        assert_eq!(
            ask(&five, MemberChange::Promote, "e", "", false)
                .expect("votes")
                .remarks
                .len(),
            1
        );
    }
}
