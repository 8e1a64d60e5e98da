//! The fencing token at the end of an activity's task token: 16 bytes that are higher for each later attempt of a workflow id.
//!
//! With it, users keep a stale attempt from writing. It has nothing to do with the fence
//! that stops a cluster for its standby.
//!
//! (Rules: docs/internals/testing-workflows.md, "Fencing token".)

/// The number of the protobuf field. It is reserved in `TaskToken`, so decoding skips it.
const FENCING_TOKEN_FIELD: u32 = 15;

/// Appends the fencing token to an encoded task token. It consists of two big-endian times: when the cluster was released after a
/// restore, or 0, and when the attempt started. The server never reads it back.
#[must_use]
pub fn with_fencing_token(mut token: Vec<u8>, released_ns: i64, started_ns: i64) -> Vec<u8> {
    let fencing_token = [
        released_ns.max(0).to_be_bytes(),
        started_ns.max(0).to_be_bytes(),
    ]
    .concat();
    prost::encoding::bytes::encode(FENCING_TOKEN_FIELD, &fencing_token, &mut token);
    token
}
