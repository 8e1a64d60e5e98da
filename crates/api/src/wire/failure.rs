//! Shortens a chain of causes: the outermost failures and the root cause stay, and one failure between them says how many were omitted.
//!
//! It loops instead of recursing, since a request can nest a million failures.

use mainstay_base::limits::FAILURE_DEPTH_MAX;
use prost::Message;
use prost::encoding::{WireType, encoded_len_varint, key_len};

use super::fields::{fields, put_head};
use crate::temporal::failure::v1::{Failure, ServerFailureInfo, failure::FailureInfo};

/// Field numbers of `Failure`.
const MESSAGE: u32 = 1;
pub(super) const CAUSE: u32 = 4;

const OMITTED: &str = " causes omitted by the server";

/// Failures that stay at the outer end of a chain that is shortened.
pub const OUTERMOST_KEPT: usize = FAILURE_DEPTH_MAX - 2;

/// The failure that stands for so many omitted ones.
#[must_use]
pub fn omission(count: u64) -> Failure {
    Failure {
        message: format!("{count}{OMITTED}"),
        source: "Server".into(),
        failure_info: Some(FailureInfo::ServerFailureInfo(ServerFailureInfo::default())),
        ..Failure::default()
    }
}

/// How many failures the one with this message stands for. A parent wraps its child's failure, so a chain is shortened again and again.
#[must_use]
pub fn omitted_by(message: &str) -> u64 {
    message
        .strip_suffix(OMITTED)
        .and_then(|count| count.parse().ok())
        .unwrap_or(1)
}

/// One failure of a chain.
#[derive(Clone, Copy)]
pub(super) struct Link<'a> {
    /// The whole encoded failure, including its causes.
    pub(super) encoded: &'a [u8],
    /// Its own fields, before and after its cause.
    own: [&'a [u8]; 2],
    message: &'a [u8],
    cause: Option<&'a [u8]>,
}

impl<'a> Link<'a> {
    /// Splits an encoded failure around its cause. If a field occurs twice, the last one counts.
    fn of(encoded: &'a [u8]) -> Self {
        let mut link = Self {
            encoded,
            own: [encoded, &[]],
            message: &[],
            cause: None,
        };
        for field in fields(encoded).filter(|field| field.wire_type == WireType::LengthDelimited) {
            match field.number {
                MESSAGE => link.message = field.content,
                CAUSE => {
                    link.own = [&encoded[..field.span.start], &encoded[field.span.end..]];
                    link.cause = Some(field.content);
                }
                _ => {}
            }
        }
        link
    }
}

/// The failures of a chain that stay.
pub(super) struct Chain<'a> {
    /// Outermost first. The last one is the root cause.
    pub(super) kept: Vec<Link<'a>>,
    /// How many were left out before the root cause.
    omitted: u64,
}

impl<'a> Chain<'a> {
    /// Reads an encoded failure with its causes. A chain of at most `depth_max` failures is kept whole. Of a longer
    /// one, it keeps the first [`OUTERMOST_KEPT`] and the root cause, and counts those between them as omitted.
    pub(super) fn of(failure: &'a [u8], depth_max: usize) -> Self {
        let links =
            || std::iter::successors(Some(Link::of(failure)), |link| link.cause.map(Link::of));
        let mut kept: Vec<Link<'a>> = links().take(depth_max + 1).collect();
        if kept.len() <= depth_max {
            return Self { kept, omitted: 0 };
        }

        kept.truncate(OUTERMOST_KEPT);
        let mut omitted = 0_u64;
        for link in links().skip(OUTERMOST_KEPT) {
            match link.cause {
                // If the chain was shortened before, this failure may stand for several, and its message says how many.
                Some(_) => {
                    let stands_for = str::from_utf8(link.message).map_or(1, omitted_by);
                    omitted = omitted.saturating_add(stands_for);
                }
                // The failure without a cause is the root cause.
                None => kept.push(link),
            }
        }

        // A client can write a count of 0 into a message, but `omitted: 0` would mean that the chain is whole.
        Self {
            kept,
            omitted: omitted.max(1),
        }
    }

    /// Encodes the shortened chain: the outer failures, one that says how many were omitted, and the root cause.
    /// `None` if nothing was omitted.
    pub(super) fn shortened(&self) -> Option<Vec<u8>> {
        if self.omitted == 0 {
            return None;
        }

        let (root, outer) = self.kept.split_last()?;
        let omission = omission(self.omitted).encode_to_vec();
        // For each failure but the root cause: its encoded fields before and after its cause.
        let parts: Vec<[&[u8]; 2]> = outer
            .iter()
            .map(|link| link.own)
            .chain([[&omission[..], &[]]])
            .collect();

        // The length of each failure's cause, innermost first.
        let mut lengths = Vec::with_capacity(parts.len());
        let mut length = root.encoded.len();
        for [before, after] in parts.iter().rev() {
            lengths.push(length);
            length +=
                before.len() + after.len() + key_len(CAUSE) + encoded_len_varint(length as u64);
        }

        // Each failure's cause is written as its last field, so nothing has to follow the root cause.
        let mut out = Vec::with_capacity(length);
        for ([before, after], length) in parts.iter().zip(lengths.into_iter().rev()) {
            out.extend_from_slice(before);
            out.extend_from_slice(after);
            put_head(&mut out, CAUSE, length);
        }
        out.extend_from_slice(root.encoded);
        Some(out)
    }
}
