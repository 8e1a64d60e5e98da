//! Names and payloads that clients, workers and oracles agree on.

pub(crate) mod nexus;
pub(crate) mod teams;

use std::cell::Cell;

use bytes::Bytes;
use mainstay_api::temporal::common::v1::{Payload, Payloads};
use mainstay_backup::Key;
use mainstay_base::Limits;

/// How often a failing workflow is tried.
pub const TRIES_OF_A_RUN: i32 = 3;
/// The deployment of all workers.
pub const DEPLOYMENT: &str = "simulated";
/// Its builds, in the order in which they come.
pub const BUILDS: [&str; 3] = ["1", "2", "3"];

/// The number of the machine of the second cluster, which Nexus operations call.
pub const PARTNER: u8 = 90;
/// The namespace of the tenant with concurrency limits.
pub(crate) const ACTIVITIES_NAMESPACE: &str = "activities";

/// Text as the one payload of an input or result.
#[must_use]
pub fn payloads(text: &str) -> Option<Payloads> {
    let encoding = ("encoding".to_string(), Bytes::from_static(b"json/plain"));
    let payload = Payload {
        metadata: [encoding].into(),
        data: Bytes::from(format!("\"{text}\"")),
        ..Payload::default()
    };
    Some(Payloads {
        payloads: vec![payload],
    })
}

/// The text of [`payloads`].
#[must_use]
pub fn text(payloads: Option<&Payloads>) -> String {
    let data = payloads
        .and_then(|all| all.payloads.first())
        .map(|first| first.data.clone())
        .unwrap_or_default();
    String::from_utf8_lossy(&data).trim_matches('"').to_string()
}

thread_local! {
    static IS_ENCRYPTED: Cell<bool> = const { Cell::new(false) };
}

/// This run encrypts what it archives. That needs a checkout, and real random numbers.
pub fn encrypt() {
    IS_ENCRYPTED.set(true);
}

/// The path of the key of archives; empty without one. Any file can be a key, and the path must be the same in every checkout.
#[must_use]
pub fn key_file() -> String {
    if IS_ENCRYPTED.get() { "Cargo.toml" } else { "" }.into()
}

/// The key in that file.
#[must_use]
pub fn key() -> Option<Key> {
    IS_ENCRYPTED
        .get()
        .then(|| Key::read(key_file().as_ref()).expect("the working directory is in a checkout"))
}

/// The id of a workflow of the pool.
#[must_use]
pub fn workflow_id(number: u64) -> String {
    format!("workflow-{number}")
}

/// A signal that a request carries, by its operation.
pub fn signal_name(label: &str) -> String {
    format!("signal-{label}")
}

/// What ids of a schedule's workflows begin with; the time that they stand for follows.
#[must_use]
pub fn scheduled_prefix(schedule_id: &str) -> String {
    format!("scheduled-{schedule_id}-")
}

/// What an update that is completed answers.
#[must_use]
pub fn update_result(id: &str) -> String {
    format!("updated-{id}")
}

/// A seed of up to 12 digits for a text (FNV-1a).
#[must_use]
pub fn seed_of(text: &str) -> u64 {
    let step = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    text.bytes().fold(0xcbf2_9ce4_8422_2325, step) % 1_000_000_000_000
}

/// Limits that generated requests exceed now and then.
pub(crate) fn small_limits() -> Limits {
    Limits {
        blob_size: 300,
        history_size: 20_000,
        history_count_suggest: 10,
        attribute_count: 2,
        attribute_size: 100,
        attributes_size: 150,
        summary_size: 100,
        details_size: 200,
        batch_jobs: 2,
        signal_backlinks_size: 30,
        ..Limits::default()
    }
}
