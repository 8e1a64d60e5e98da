//! The fencing token at the end of an activity's task token.
//!
//! (Rules: docs/internals/testing-workflows.md, "Fencing token".)

/// Reserved in `TaskToken`.
const FENCE_FIELD: u32 = 15;

/// Ends an encoded task token with 16 bytes: two big-endian times. They are a field that nobody here reads.
#[must_use]
pub fn fenced(mut token: Vec<u8>, released_ns: i64, started_ns: i64) -> Vec<u8> {
    let fence = [
        released_ns.max(0).to_be_bytes(),
        started_ns.max(0).to_be_bytes(),
    ]
    .concat();
    prost::encoding::bytes::encode(FENCE_FIELD, &fence, &mut token);
    token
}
