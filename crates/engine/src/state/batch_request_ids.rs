//! The request ids of the commands that batch jobs send. Each is derived from the job and its
//! target, so that a repeated command is deduplicated.

use mainstay_api::record::BatchRecord;
use mainstay_base::RunId;

/// The index of the byte whose upper four bits are a UUID's version (RFC 9562).
const VERSION_BYTE: usize = 6;

/// UUID version 8, for custom formats. It tells these ids from clients' request ids, which are
/// random UUIDs.
const CUSTOM_VERSION: u8 = 0x80;

/// The parameters of the 128-bit FNV-1a hash.
const FNV_OFFSET_BASIS: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
const FNV_PRIME: u128 = 0x0000_0000_0100_0000_0000_0000_0000_013b;

/// The request id of a job's operation on one target. It is the same for every retry.
#[must_use]
pub fn request_id(job: &BatchRecord, workflow_id: &str, run_id: &str) -> String {
    let text = [job.run_id.as_str(), workflow_id, run_id].join("\0");
    let mut hash = FNV_OFFSET_BASIS;
    for byte in text.bytes() {
        hash = (hash ^ u128::from(byte)).wrapping_mul(FNV_PRIME);
    }

    // Format the hash as a UUID, which is what users expect of a request id.
    let mut bytes = RunId::from_random(hash).to_bytes();
    bytes[VERSION_BYTE] = (bytes[VERSION_BYTE] & 0x0f) | CUSTOM_VERSION;
    let id = RunId::from_bytes(bytes).to_string();

    debug_assert!(
        run_of_reset(&id).is_some(),
        "a worker that comes by again would reset the target once more"
    );
    id
}

/// The id of the run that a reset creates, if its request id comes from a batch job.
///
/// The request id itself becomes the run id, so a retry of the reset finds that the run exists.
pub(crate) fn run_of_reset(request_id: &str) -> Option<RunId> {
    let id: RunId = request_id.parse().ok()?;
    let is_from_batch_job = id.to_bytes()[VERSION_BYTE] & 0xf0 == CUSTOM_VERSION;
    is_from_batch_job.then_some(id)
}
