//! The request ids under which batch jobs send their commands: made of the job and the target, so that a repeated command has one effect.

use mainstay_api::record::BatchRecord;
use mainstay_base::RunId;

/// The byte of a UUID that says how it was made, and what it says of one that is made of names in a way of our own (RFC 9562).
/// Clients' request ids are random ones.
const VERSION_AT: usize = 6;

const VERSION_OF_HASH: u8 = 0x80;

/// The request id of a job's operation on one target: the same however often the job's worker comes by.
#[must_use]
pub fn request_id(job: &BatchRecord, workflow_id: &str, run_id: &str) -> String {
    let text = [job.run_id.as_str(), workflow_id, run_id].join("\0");
    // A number that only these three give, in the form that people know.
    let mut hash: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
    for byte in text.bytes() {
        hash = (hash ^ u128::from(byte)).wrapping_mul(0x0000_0000_0100_0000_0000_0000_0000_013b);
    }
    let mut bytes = RunId::from_random(hash).to_bytes();
    bytes[VERSION_AT] = (bytes[VERSION_AT] & 0x0f) | VERSION_OF_HASH;
    let id = RunId::from_bytes(bytes).to_string();
    debug_assert!(
        run_of_reset(&id).is_some(),
        "a worker that comes by again would reset the target once more"
    );
    id
}

/// The run that a reset with this request id makes, if a job asks for it: a worker that comes by again finds it.
pub(crate) fn run_of_reset(request_id: &str) -> Option<RunId> {
    let id: RunId = request_id.parse().ok()?;
    (id.to_bytes()[VERSION_AT] & 0xf0 == VERSION_OF_HASH).then_some(id)
}
