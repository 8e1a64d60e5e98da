//! FarmHash's 32-bit fingerprint, in the form that is the same on every machine. The ramps of running deployments depend on it, so it never
//! changes. Own code: the crates that have it offer it for the processor that they run on, or have had no release for years.

// The constants and the one-letter variables follow FarmHash's reference implementation (`farmhashmk`).
const C1: u32 = 0xcc9e_2d51;
const C2: u32 = 0x1b87_3593;

/// The little-endian word at an offset. Callers ensure that it lies within `bytes`.
fn word(bytes: &[u8], at: usize) -> u32 {
    bytes
        .get(at..)
        .and_then(<[u8]>::first_chunk)
        .map_or(0, |word| u32::from_le_bytes(*word))
}

/// Scatters the bits of a word.
fn scatter(word: u32) -> u32 {
    word.wrapping_mul(C1).rotate_right(17).wrapping_mul(C2)
}

/// One round of MurmurHash3, which FarmHash calls `Mur`.
fn mix(word: u32, hash: u32) -> u32 {
    stir(hash ^ scatter(word))
}

fn stir(hash: u32) -> u32 {
    hash.rotate_right(19)
        .wrapping_mul(5)
        .wrapping_add(0xe654_6b64)
}

/// The finalizer of MurmurHash3, which FarmHash calls `fmix`.
fn finish(mut hash: u32) -> u32 {
    hash = (hash ^ (hash >> 16)).wrapping_mul(0x85eb_ca6b);
    hash = (hash ^ (hash >> 13)).wrapping_mul(0xc2b2_ae35);
    hash ^ (hash >> 16)
}

/// The fingerprint of a text's bytes.
#[must_use]
pub(crate) fn fingerprint(bytes: &[u8]) -> u32 {
    match bytes.len() {
        0..=4 => up_to_4(bytes),
        5..=12 => up_to_12(bytes),
        13..=24 => up_to_24(bytes),
        _ => longer(bytes),
    }
}

fn up_to_4(bytes: &[u8]) -> u32 {
    let mut b = 0_u32;
    let mut c = 9_u32;
    for byte in bytes {
        // The bytes count as signed.
        b = b
            .wrapping_mul(C1)
            .wrapping_add(i32::from(byte.cast_signed()).cast_unsigned());
        c ^= b;
    }
    finish(mix(b, mix(bytes.len() as u32, c)))
}

fn up_to_12(bytes: &[u8]) -> u32 {
    let length = bytes.len();
    let start = length as u32;
    let d = start.wrapping_mul(5);

    let a = start.wrapping_add(word(bytes, 0));
    let b = d.wrapping_add(word(bytes, length - 4));
    let c = 9_u32.wrapping_add(word(bytes, (length >> 1) & 4));
    finish(mix(c, mix(b, mix(a, d))))
}

fn up_to_24(bytes: &[u8]) -> u32 {
    let length = bytes.len();
    let half = length >> 1;
    let b = word(bytes, 4);
    let c = word(bytes, length - 8);
    let d = word(bytes, half);
    let e = word(bytes, 0);
    let f = word(bytes, length - 4);

    let mut hash = d.wrapping_mul(C1).wrapping_add(length as u32);
    let mut a = word(bytes, half - 4).rotate_right(12).wrapping_add(f);
    hash = mix(c, hash).wrapping_add(a);
    a = a.rotate_right(3).wrapping_add(c);
    hash = mix(e, hash).wrapping_add(a);
    a = a.wrapping_add(f).rotate_right(12).wrapping_add(d);
    hash = mix(b, hash).wrapping_add(a);
    finish(hash)
}

/// FarmHash's 32-bit fingerprint of more than 24 bytes. The constants and the one-letter variables follow the
/// reference implementation, `farmhashmk`.
fn longer(bytes: &[u8]) -> u32 {
    let length = bytes.len();
    let from_end = |back: usize| word(bytes, length - back);

    // The state begins with the last 20 bytes.
    let start = C1.wrapping_mul(length as u32);
    let mut h = mix(from_end(16), mix(from_end(4), length as u32));
    let mut g = mix(from_end(12), mix(from_end(8), start));
    let mut f = start
        .wrapping_add(scatter(from_end(20)))
        .rotate_right(19)
        .wrapping_add(113);

    for at in (0..(length - 1) / 20).map(|round| round * 20) {
        let [a, b, c, d, e] = [0, 4, 8, 12, 16].map(|offset| word(bytes, at + offset));
        h = mix(d, h.wrapping_add(a)).wrapping_add(e);
        g = mix(c, g.wrapping_add(b)).wrapping_add(a);
        f = mix(b.wrapping_add(e.wrapping_mul(C1)), f.wrapping_add(c)).wrapping_add(d);
        f = f.wrapping_add(g);
        g = g.wrapping_add(f);
    }

    let spread = |part: u32| {
        part.rotate_right(11)
            .wrapping_mul(C1)
            .rotate_right(17)
            .wrapping_mul(C1)
    };
    for part in [spread(g), spread(f)] {
        h = stir(h.wrapping_add(part)).rotate_right(17).wrapping_mul(C1);
    }
    h
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_that_of_farmhash() {
        let known = [
            ("a", 1_016_544_589),
            ("wf", 3_761_055_192),
            ("order-12345", 3_737_605_724),
            ("order-1", 1_545_644_054),
            ("a workflow id of 24 byte", 739_554_153),
            ("0123456789abcdef0123456789", 4_058_582_317),
            ("a-workflow-id-of-more-than-24-bytes", 3_463_858_531),
            ("naïve", 3_229_047_962),
        ];
        for (text, expected) in known {
            assert_eq!(fingerprint(text.as_bytes()), expected, "{text}");
        }
    }

    #[test]
    fn every_length_has_one() {
        let text = "x".repeat(1_000);
        let mut all: Vec<u32> = (0..text.len())
            .map(|length| fingerprint(&text.as_bytes()[..length]))
            .collect();
        all.sort_unstable();
        all.dedup();
        assert_eq!(all.len(), text.len());
    }
}
