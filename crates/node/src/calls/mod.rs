//! Dispatches the calls of other nodes.
//!
//! A new call is a message in `peer.proto`, a [`LeaderCall`] in the folder of its subject, and its lines in [`answer`] and
//! [`is_known_at`].

pub(crate) mod node_calls;

use std::future::Future;
use std::pin::Pin;

use mainstay_api::peer::{self, Answer, call};
use mainstay_base::features;
use mainstay_engine::Error;
use mainstay_runtime::{Runtime, Select2, select2};

use crate::backup::archive_lease;
use crate::backup::archived_log::ReadLog;
use crate::backup::release::CountDue;
use crate::backup::remote_checkpoints::{self, CheckpointCall};
use crate::backup::write_barrier::BarrierCall;
use crate::cluster::alarms;
use crate::cluster::set_aside::ReadSetAside;
use crate::cluster::splits::verify;
use crate::entities::calls::queries::AnswerQuery;
use crate::entities::calls::runs::ReadRetention;
use crate::entities::calls::schedules::DescribeSchedule;
use crate::jobs::batches::operations::FindResetPoint;
use crate::jobs::describe_batch::DescribeBatch;
use crate::lists::gather::{CountRows, ReadRows};
use crate::metadata::access::{self, StoreAccess};
use crate::metadata::held_messages::FindHeldMessage;
use crate::metadata::namespaces::{self, StoreNamespace};
use crate::node::Node;
use crate::queues::heartbeats;
use crate::queues::sticky_polls::ExecuteForPoll;
use crate::queues::task_starts::{BeginActivityTask, BeginWorkflowTask};
use crate::routing::leader_calls::{self, Attempt, LeaderCall};
use crate::routing::propose::Execute;
use crate::routing::reads::CommittedIndex;
use crate::{groups, nexus, peer_messages};

/// An answer under way. Each call has its own box: one future for all calls would be as large as the largest of them.
pub(crate) type ResponseFuture = Pin<Box<dyn Future<Output = Answer> + Send>>;

/// Answers a call of another node. `attempt` has the group that the call is for, and how long its caller still waits.
pub(crate) fn answer<R: Runtime>(
    node: Node<R>,
    attempt: Attempt,
    call: call::Call,
) -> ResponseFuture {
    use call::Call as C;
    let group = attempt.group;
    match call {
        // Calls for the leader of a group.
        C::Execute(request) => lead(node, attempt, Execute::of_peer(group, request)),
        C::ExecuteForPoll(request) => lead(
            node,
            attempt,
            ExecuteForPoll(Execute::of_peer(group, request)),
        ),
        C::BeginWorkflowTask(begin) => lead(node, attempt, BeginWorkflowTask(begin)),
        C::BeginActivityTask(begin) => lead(node, attempt, BeginActivityTask(begin)),
        C::PutNamespace(record) => lead(node, attempt, StoreNamespace(record)),
        C::PutAccess(request) => lead(node, attempt, StoreAccess::from(request)),
        C::ReadIndex(_) => lead(node, attempt, CommittedIndex { group }),
        C::ReadRows(request) => lead(node, attempt, ReadRows { group, request }),
        C::CountRows(request) => lead(node, attempt, CountRows { group, request }),
        C::ResetPoint(request) => lead(node, attempt, FindResetPoint(request)),
        C::StandStill(request) => lead(node, attempt, BarrierCall { group, request }),
        C::CountDue(request) => lead(node, attempt, CountDue { group, request }),
        C::FindHeldMessage(request) => lead(node, attempt, FindHeldMessage { group, request }),
        C::ReadLog(request) => lead(node, attempt, ReadLog { group, request }),
        C::LendView(request) => lead(node, attempt, CheckpointCall { group, request }),

        C::CompleteTask(started) => lead(node, attempt, started),
        C::CompleteWorkflowTask(request) => lead(node, attempt, request),
        C::AnswerQuery(request) => lead(node, attempt, AnswerQuery::from(request)),
        C::Query(request) => lead(node, attempt, request),
        C::Update(request) => lead(node, attempt, request),
        C::PollUpdate(request) => lead(node, attempt, request),
        C::UpdateWithStart(request) => lead(node, attempt, request),
        C::History(request) => lead(node, attempt, request),
        C::Describe(request) => lead(node, attempt, request),
        C::ReadRetention(request) => lead(node, attempt, ReadRetention(request)),
        C::ReadSetAside(named) => lead(node, attempt, ReadSetAside(named)),
        C::DescribeSchedule(named) => lead(node, attempt, DescribeSchedule(named)),
        C::ScheduleTimes(request) => lead(node, attempt, request),
        C::DescribeBatch(named) => lead(node, attempt, DescribeBatch(named)),
        C::ReadNexusOperation(request) => lead(node, attempt, request),
        C::ReadActivity(request) => lead(node, attempt, request),
        C::AwaitFastForward(request) => lead(node, attempt, request),

        // Calls for this node, whatever it leads.
        C::Poll(poll) => {
            Box::pin(
                async move { local_answer(node_calls::poll(&node, poll, attempt.time_left).await) },
            )
        }
        C::ChangeLevel(request) => {
            Box::pin(async move { local_answer(node_calls::change_level(&node, request).await) })
        }
        // Earlier releases send these two in place of `AwaitMetadata`.
        C::AwaitNamespace(record) => {
            Box::pin(async move { local_answer(namespaces::await_namespace(&node, &record).await) })
        }
        C::AwaitAccess(put) => Box::pin(async move {
            local_answer(access::await_access(&node, &put, attempt.time_left).await)
        }),
        C::AwaitMetadata(request) => Box::pin(async move {
            local_answer(node_calls::await_metadata(&node, &request, attempt.time_left).await)
        }),
        C::ReadView(request) => {
            Box::pin(async move { local_answer(remote_checkpoints::read(&node, &request).await) })
        }
        C::KeepView(request) => Box::pin(async move {
            local_answer(remote_checkpoints::renew_or_close(&node, &request).await)
        }),
        C::PolledBuilds(request) => at_once(Ok(node_calls::polled_builds(&node, &request))),
        C::DescribeQueue(request) => {
            Box::pin(async move { local_answer(node_calls::describe_queue(&node, request).await) })
        }
        C::Unload(queue) => {
            node_calls::unload(&node, queue);
            at_once(Ok(()))
        }
        C::DiskFull(notice) => {
            node_calls::note_full_disk(&node, notice.node_id);
            at_once(Ok(()))
        }
        C::ClearAlarm(alarm) => {
            Box::pin(async move { local_answer(alarms::clear_here(&node, alarm.id).await) })
        }
        C::ArchiveLease(peer::Empty {}) => at_once(Ok(archive_lease::remaining(&node))),
        C::ReadDiscards(request) => at_once(groups::discards(&node, request.group)),
        C::ReadSlotDigest(request) => at_once(verify::read_slot_digest(&node, &request)),
        C::HasPoller(queue) => at_once(Ok(node_calls::has_poller(&node, queue))),
        C::IsRateLimited(queue) => at_once(Ok(node_calls::is_rate_limited(&node, queue))),
        C::ForgetPoller(forget) => {
            node_calls::forget_poller(&node, forget);
            at_once(Ok(()))
        }
        C::Offers(offers) => at_once(Ok(node_calls::receive_offers(&node, offers))),
        C::TakeQuery(take) => at_once(node_calls::take_query(&node, &take)),
        C::TakeSpeculative(take) => {
            Box::pin(async move { local_answer(node_calls::take_speculative(&node, &take).await) })
        }
        C::TakeNexusTask(take) => at_once(Ok(nexus::tasks::take_here(&node, &take.id))),
        C::AnswerNexusTask(answer) => at_once(nexus::tasks::answer_here(&node, answer)),
        C::DescribePermits(queue) => at_once(Ok(node
            .state()
            .dispatch
            .permit_usage(&peer_messages::own_queue(queue)))),
        C::WorkerHeartbeats(all) => {
            heartbeats::record_here(&node, all);
            at_once(Ok(()))
        }
        C::WorkerSilence(worker) => at_once(Ok(node_calls::worker_silence(&node, &worker))),
        C::Status(peer::Empty {}) => at_once(Ok(node_calls::status(&node))),
    }
}

/// Whether a release that knows levels up to `newest` can decode a call that came after level 4. A simulated old release is
/// today's code, and must refuse such a call as the real one does, or a sender without a level gate would go unnoticed.
pub(crate) fn is_known_at(newest: u32, call: &call::Call) -> bool {
    use call::Call as C;
    match call {
        C::ArchiveLease(_) => newest >= features::ARCHIVE_LEASE,
        C::ReadRetention(_) => newest >= features::CLOSE_RULES,
        C::ReadSetAside(_) => newest >= features::SET_ASIDE_LOOKUP,
        C::ReadSlotDigest(_) => newest >= features::VERIFIED_SPLITS,
        // `ClearAlarm` needs no gate: it goes only to a node that has reported an alarm.
        _ => true,
    }
}

/// Whether a call reads payloads for a client. The client can retry such a call, so its response may be shed.
pub(crate) fn is_read(call: &call::Call) -> bool {
    use call::Call as C;
    matches!(
        call,
        C::History(_)
            | C::Describe(_)
            | C::DescribeSchedule(_)
            | C::PollUpdate(_)
            | C::ReadActivity(_)
            | C::ReadNexusOperation(_)
    )
}

/// Carries out a call as the leader of its group. If this node does not lead the group, the answer names the leader it
/// knows.
fn lead<R: Runtime, C: LeaderCall>(node: Node<R>, attempt: Attempt, call: C) -> ResponseFuture {
    Box::pin(async move {
        // The task that reads the connection polls each call once. These calls need no order, so this yields at once
        // and leaves the work to the call's own task.
        mainstay_consensus::let_others_run().await;

        if !node.state().leads(attempt.group) {
            return peer_messages::not_leader(groups::known_leader(&node, attempt.group));
        }

        // If the node stops, a waiting call would end with an empty result, as if it had timed out. `Moved` makes
        // the caller retry at the next leader instead.
        let result = match select2(
            node.stopping(),
            leader_calls::carry_out(&node, call, attempt),
        )
        .await
        {
            Select2::First(()) => Err(Error::Moved),
            Select2::Second(result) => result,
        };

        peer_messages::answer(result, groups::known_leader(&node, attempt.group))
    })
}

/// The answer to a call that is not for the leader of a group.
fn local_answer<T: peer_messages::Wire>(result: Result<T, Error>) -> Answer {
    peer_messages::answer(result, None)
}

/// A [`local_answer`] that is ready without waiting.
fn at_once<T: peer_messages::Wire>(result: Result<T, Error>) -> ResponseFuture {
    let answer = local_answer(result);
    Box::pin(async { answer })
}
