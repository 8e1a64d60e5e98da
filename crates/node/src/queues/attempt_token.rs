//! The attempt token at the end of an activity's task token: 16 bytes that are higher for each later attempt of a workflow id.
//!
//! Users know it as the *fencing token*, with which they keep a stale attempt from writing. It has nothing to do with the fence
//! that stops a cluster for its standby.
//!
//! (Rules: docs/internals/testing-workflows.md, "Fencing token".)

/// The number of the protobuf field. It is reserved in `TaskToken`, so decoding skips it.
const ATTEMPT_TOKEN_FIELD: u32 = 15;

/// Appends the attempt token to an encoded task token. It consists of two big-endian times: when the cluster was released after a
/// restore, or 0, and when the attempt started. The server never reads it back.
#[must_use]
pub fn fenced(mut token: Vec<u8>, released_ns: i64, started_ns: i64) -> Vec<u8> {
    let attempt_token = [
        released_ns.max(0).to_be_bytes(),
        started_ns.max(0).to_be_bytes(),
    ]
    .concat();
    prost::encoding::bytes::encode(ATTEMPT_TOKEN_FIELD, &attempt_token, &mut token);
    token
}
