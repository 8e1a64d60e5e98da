//! Task queues and their workers: polls, task starts and completions, offers, and concurrency limits.

pub(crate) mod busy_queues;
pub(crate) mod commands;
mod completion_pages;
mod eager_activities;
pub(crate) mod fencing_token;
pub(crate) mod heartbeats;
pub(crate) mod lost_workers;
pub(crate) mod permits;
pub(crate) mod poll;
pub(crate) mod send_offers;
pub(crate) mod stale_caches;
pub(crate) mod sticky_polls;
pub(crate) mod task_calls;
pub(crate) mod task_queues;
pub(crate) mod task_starts;
pub(crate) mod task_windows;
pub(crate) mod workflow_task;
