//! Numbers, durations and times at the ends of their types. The server may refuse them, and must not overflow or panic.

use prost::encoding::{double, float, message, uint64};
use prost_reflect::{FieldDescriptor, Kind};

use crate::client::namespace::pick;

/// The most whose nanoseconds fit 64 bits, the last of the year 9999, and the longest valid duration.
const LARGE_SECONDS: [i64; 4] = [
    i64::MAX / 1_000_000_000,
    253_402_300_799,
    315_576_000_000,
    i64::MAX,
];
/// The first of the year 1.
const SMALL_SECONDS: [i64; 3] = [-1, -62_135_596_800, i64::MIN];
/// Large values of these are valid, and ask for more work or a longer wait than a run has.
const SPARED: [&str; 3] = ["BackfillRequest", "SchedulePolicies", "NamespaceConfig"];

/// Encodes such a value, if the field has one.
pub(super) fn encode(field: &FieldDescriptor, encoded: &mut Vec<u8>) -> bool {
    let number = field.number();
    let real = || {
        pick(&[
            f64::NAN,
            f64::INFINITY,
            f64::NEG_INFINITY,
            -1.0,
            1e-30,
            1e-44,
            3e38,
        ])
    };
    match field.kind() {
        _ if SPARED.contains(&field.parent_message().name()) => return false,
        Kind::Double => double::encode(number, &real(), encoded),
        Kind::Float => float::encode(number, &(real() as f32), encoded),
        Kind::Int32 | Kind::Uint32 | Kind::Enum(_) => {
            uint64::encode(
                number,
                &i64::from(pick(&[-1, i32::MIN, i32::MAX])).cast_unsigned(),
                encoded,
            );
        }
        Kind::Int64 | Kind::Uint64 => uint64::encode(
            number,
            &pick(&[-1, i64::MIN, i64::MAX]).cast_unsigned(),
            encoded,
        ),
        Kind::Message(kind) if ["Duration", "Timestamp"].contains(&kind.name()) => {
            let seconds = pick(&[&LARGE_SECONDS[..], &SMALL_SECONDS].concat());
            message::encode(
                number,
                &prost_types::Duration {
                    seconds,
                    nanos: pick(&[0, 0, 0, i32::MAX]),
                },
                encoded,
            );
        }
        _ => return false,
    }
    true
}
