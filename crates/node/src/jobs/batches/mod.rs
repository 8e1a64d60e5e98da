//! Runs batch jobs. Each running job has one task, on the node that leads the job's shard.
//!
//! The task goes from target to target at the job's rate, and reports its progress after every few targets. If the node
//! dies, the next leader repeats what was not reported. That changes nothing: a terminated run stays terminated, a
//! signal has the same request id, and a reset names the run that it creates.

pub(crate) mod operations;
pub(crate) mod targets;

use std::time::Duration;

use bytes::Bytes;
use mainstay_api::log::command::Op;
use mainstay_api::log::{AdvanceBatch, Command};
use mainstay_api::record::VisibilityRecord;
use mainstay_api::temporal::enums::v1::{BatchOperationState as State, ResourceExhaustedCause};
use mainstay_api::temporal::workflowservice::v1::{
    DescribeBatchOperationResponse, StartBatchOperationRequest,
};
use mainstay_base::{EntityKind, Knob, sometimes};
use mainstay_engine::Error;
use mainstay_engine::batch::Job;
use mainstay_runtime::{Instant, Runtime};
use mainstay_shard::ListSpace;

use crate::lists::gather;
use crate::lists::request::{self, ListKind, ListRequest};
use crate::lists::shown::{self, job_entity};
use crate::metadata::namespaces;
use crate::node::Node;
use crate::routing::command_entry;
use crate::routing::limits;
use crate::service::{EVERY_JOB, Namespace};
use crate::{lock, unreadable};

/// The size of the pages in which running jobs are counted.
const JOBS_PAGE_SIZE: Knob<usize> = Knob::new("batch job: jobs on a page", 200, &[1]);

/// Operations per second, if the job does not name a rate.
const RATE_DEFAULT: f32 = 50.0;
/// The lowest rate: one operation in 31 years. The pause of a much lower rate would not fit a duration.
const RATE_MIN: f32 = 1e-9;

/// About how often a job reports its progress.
const REPORTS_PER_SECOND: f32 = 5.0;
const TARGETS_MAX: Knob<f32> = Knob::new("batch job: targets of a step", 100.0, &[1.0, 3.0]);

/// How often the node looks for jobs, besides in a shard where one starts or that it takes over.
const LOOK_EVERY: Knob<Duration> = Knob::near("jobs batches: look every", Duration::from_secs(10));
const RETRY_AFTER: Knob<Duration> =
    Knob::near("jobs batches: retry after", Duration::from_millis(200));

/// How often a busy target is tried before it counts as failed, as with Temporal.
const TRIES_MAX: u32 = 50;

/// Makes sure that every running job has a task, until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    let mut next_look = R::Instant::now();
    // The loop pauses while the cluster is held, as after a restore, and ends when the node stops.
    while node.until_released().await {
        let changed = node.state().batches.take_changed();
        let now = R::Instant::now();
        let is_due = now >= next_look;
        if is_due {
            next_look = now + LOOK_EVERY.get();
        }

        // If a shard cannot be read now, the next look reads it.
        let jobs = running_jobs(&node, |group| is_due || changed.contains(&group));
        for (namespace, job_id) in jobs.unwrap_or_default() {
            let key = (namespace.id.clone(), job_id.clone());
            let has_no_task = lock(&node.state().batches.working).insert(key.clone());
            if has_no_task {
                let node = node.clone();
                R::spawn_supervised("batch job", async move {
                    work(&node, &namespace, &job_id).await;
                    lock(&node.state().batches.working).remove(&key);
                });
            }
        }

        node.within(next_look, node.state().batches.changed.notified())
            .await;
    }
}

/// Works on a job until it is done, or until another node leads its shard.
async fn work<R: Runtime>(node: &Node<R>, namespace: &Namespace, job_id: &str) {
    let entity = job_entity(namespace, job_id);
    // How often the next target was busy.
    let mut tries = 0;

    // The work pauses while the cluster is held, as after a restore. Each step is followed by a report of its progress.
    while node.until_released().await && node.state().leads(node.route(&entity)) {
        let Some(job) = shown::read_job(node, &entity).ok().filter(Job::is_running) else {
            return;
        };

        match step(node, namespace, &job, tries >= TRIES_MAX).await {
            Ok(report) => {
                sometimes!(
                    !job.record.position.is_empty(),
                    "batch job: continued from a recorded position"
                );
                tries = 0;
                let command = Command {
                    namespace_id: namespace.id.clone(),
                    workflow_id: entity.workflow_id.clone(),
                    op: Some(Op::AdvanceBatch(report.clone())),
                    ..Command::default()
                };
                match command_entry::run(node, command).await {
                    Ok(_) => {
                        let batches = &node.state().meter.batches;
                        batches.advanced(&node.state().registry, &namespace.id, &report);
                    }
                    // Another node has reported first, or the job has ended or is gone.
                    Err(Error::FailedPrecondition(_) | Error::NotFound(_)) => return,
                    Err(_) => node.sleep(RETRY_AFTER.get()).await,
                }
            }
            Err(error) => {
                // Only a busy target counts as a try. Other problems are waited for as long as they last.
                tries += u32::from(is_busy(&error));
                node.sleep(RETRY_AFTER.get()).await;
            }
        }
    }
}

/// Operates on the next few targets of a job, and returns the report of its progress. It stops at a target that must be tried later, and
/// returns that one's error if it is the first. With `give_up_if_busy`, a busy first target counts as failed instead.
async fn step<R: Runtime>(
    node: &Node<R>,
    namespace: &Namespace,
    job: &Job,
    mut give_up_if_busy: bool,
) -> Result<AdvanceBatch, Error> {
    let requested_rate = job.request.max_operations_per_second;
    let rate = if requested_rate > 0.0 {
        requested_rate.max(RATE_MIN)
    } else {
        RATE_DEFAULT
    };
    let size = (rate / REPORTS_PER_SECOND).clamp(1.0, TARGETS_MAX.get()) as usize;

    let mut report = AdvanceBatch {
        run_id: job.record.run_id.clone(),
        from: job.record.position.clone(),
        to: job.record.position.clone(),
        ..AdvanceBatch::default()
    };
    let page = match targets::targets(node, namespace, job, size).await {
        Ok(page) => page,
        // The filter cannot be answered, now or later.
        Err(Error::InvalidArgument(_)) => {
            report.state = State::Failed as i32;
            return Ok(report);
        }
        Err(error) => return Err(error),
    };
    report.total = page.total;
    if page.targets.is_empty() {
        report.state = State::Completed as i32;
    }

    let pause = Duration::from_secs_f32(rate.recip());
    for target in page.targets {
        let began = R::Instant::now();
        match operations::operate(node, namespace, job, &target.execution).await {
            Ok(()) => report.complete += 1,
            Err(error) if cannot_be_done_now(&error) && !(give_up_if_busy && is_busy(&error)) => {
                sometimes!("batch job: target postponed");
                let has_progress = report.to != report.from;
                if !has_progress {
                    return Err(error);
                }
                break;
            }
            Err(_) => report.failed += 1,
        }

        give_up_if_busy = false;
        report.to = Bytes::from(target.position);
        node.sleep_until(began + pause).await;
        if node.is_stopped() {
            break;
        }
    }
    Ok(report)
}

/// Whether the target may accept the operation later, as when it is about to close.
fn is_busy(error: &Error) -> bool {
    use ResourceExhaustedCause::BusyWorkflow;
    matches!(
        error,
        Error::Aborted(_)
            | Error::ResourceExhausted {
                cause: BusyWorkflow,
                ..
            }
    )
}

/// Whether the operation may work later: the target is busy, or the server lacks a leader, room or time.
fn cannot_be_done_now(error: &Error) -> bool {
    use Error as E;
    matches!(
        error,
        E::Unavailable(_)
            | E::DiscardPending
            | E::Moved
            | E::DeadlineExceeded(_)
            | E::ResourceExhausted { .. }
    ) || is_busy(error)
}

/// Running jobs in those of the chosen shards that this node leads.
fn running_jobs<R: Runtime>(
    node: &Node<R>,
    is_chosen: impl Fn(u32) -> bool,
) -> Result<Vec<(Namespace, String)>, Error> {
    let ownership = node.row_ownership();
    let mut jobs = Vec::new();

    for namespace in node.state().registry.all() {
        for group in ownership.groups() {
            if !is_chosen(group) || !node.state().leads(group) {
                continue;
            }

            let visit = &mut |row: VisibilityRecord| {
                // During a split two shards have some rows. Only the one that serves the row's slot counts it.
                if row.close_ns == 0 && ownership.has(group, &row) {
                    jobs.push((namespace.clone(), row.workflow_id));
                }
                true
            };
            node.shard(group)?
                .list(&namespace.id, ListSpace::Batches, None, visit)
                .map_err(unreadable)?;
        }
    }
    Ok(jobs)
}

/// Starts a batch job, unless the namespace has too many that run. Starts take turns, or two calls could both find room for one more.
pub(crate) async fn begin_batch<R: Runtime>(
    node: &Node<R>,
    namespace: Namespace,
    request: StartBatchOperationRequest,
) -> Result<(), Error> {
    let cloned = node.clone();
    namespaces::in_turn(node, async move {
        begin_batch_now(&cloned, namespace, request).await
    })
    .await
}

/// Starts a batch job, unless its namespace already runs as many as it may. This is the part of [`begin_batch`] that
/// runs for one call at a time.
async fn begin_batch_now<R: Runtime>(
    node: &Node<R>,
    namespace: Namespace,
    request: StartBatchOperationRequest,
) -> Result<(), Error> {
    let mut running = 0;
    let mut list = ListRequest::new(&namespace, ListKind::Batches, EVERY_JOB)
        .page(JOBS_PAGE_SIZE.get(), Vec::new());
    loop {
        let read = gather::gather_rows(node, list.clone()).await?;
        list.token = read.token.to_vec();
        running += request::rows(read).filter(|row| row.close_ns == 0).count();
        if list.token.is_empty() {
            break;
        }
    }

    let running_max = limits::of_namespace(node, &namespace.id, node.level().now()).batch_jobs;
    if running >= running_max as usize {
        return Err(Error::ResourceExhausted {
            cause: ResourceExhaustedCause::ConcurrentLimit,
            message: "Max concurrent batch operations is reached".into(),
        });
    }

    let command = Command {
        namespace_id: namespace.id.clone(),
        workflow_id: EntityKind::BatchJob.entity_id(&request.job_id),
        op: Some(Op::StartBatch(request)),
        ..Command::default()
    };
    command_entry::run(node, command).await.map(drop)
}

pub(crate) fn batch_description<R: Runtime>(
    node: &Node<R>,
    namespace: &Namespace,
    job_id: &str,
) -> Result<DescribeBatchOperationResponse, Error> {
    Ok(shown::read_job(node, &job_entity(namespace, job_id))?.description())
}
