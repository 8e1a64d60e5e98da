//! Shortens the chain of causes of a `Failure` in JSON, as `mainstay_api::wire` does in protobuf. A parser recurses for each cause, so this
//! is done on the text, in one pass.

use std::borrow::Cow;
use std::ops::Range;

use mainstay_api::wire::{OUTERMOST_KEPT, omission};

/// A chain up to this depth is parsed as it is. The services then shorten it, and take its earlier omissions into account.
const PARSED_MAX: usize = 80;

/// Replaces the middle of a long chain by one failure that says how many were omitted. `failure` must be valid JSON.
pub(super) fn shortened(failure: &str) -> Cow<'_, str> {
    let chain = chain(failure.as_bytes());
    if chain.len() <= PARSED_MAX {
        return failure.into();
    }
    let (Some(cut), Some(root)) = (chain.get(OUTERMOST_KEPT), chain.last()) else {
        return failure.into();
    };

    let omission = omission((chain.len() - OUTERMOST_KEPT - 1) as u64);
    let message = omission.message;
    let source = omission.source;

    let before = &failure[..cut.start];
    let root = &failure[root.clone()];
    let after = &failure[cut.end..];
    format!(r#"{before}{{"message":"{message}","source":"{source}","serverFailureInfo":{{}},"cause":{root}}}{after}"#)
        .into()
}

/// Where the failure and each of its causes is in the text, outermost first.
fn chain(text: &[u8]) -> Vec<Range<usize>> {
    let mut chain: Vec<Range<usize>> = Vec::new();
    // How many objects and arrays are open, and how many of them are failures of the chain.
    let mut depth = 0;
    let mut open = 0;
    // Whether the next value follows the key `cause`. The outermost failure counts as if it did.
    let mut is_cause = true;
    let mut at = 0;

    while let Some(byte) = text.get(at) {
        match byte {
            b'"' => {
                let start = at;
                at += 1;
                while let Some(byte) = text.get(at).filter(|byte| **byte != b'"') {
                    at += if *byte == b'\\' { 2 } else { 1 };
                }
                is_cause = text.get(start..=at) == Some(b"\"cause\"");
            }
            // Only a direct member of the innermost failure continues the chain.
            b'{' if is_cause && depth == chain.len() && open == depth => {
                chain.push(at..at);
                depth += 1;
                open += 1;
                is_cause = false;
            }
            b'{' | b'[' => {
                depth += 1;
                is_cause = false;
            }
            b'}' | b']' => {
                if depth == open && depth > 0 {
                    open -= 1;
                    chain[open].end = at + 1;
                }
                depth = depth.saturating_sub(1);
            }
            _ => {}
        }
        at += 1;
    }

    chain
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nested(depth: usize) -> String {
        let link = r#"{"message":"cause","x":{"cause":{}},"stackTrace":"\"}{\\", "cause" : "#;
        format!(
            r#"{}{{"message":"root"}}{}"#,
            link.repeat(depth - 1),
            r#","source":"s"}"#.repeat(depth - 1)
        )
    }

    #[test]
    fn a_long_chain_keeps_its_ends() {
        assert_eq!(shortened(&nested(PARSED_MAX)), nested(PARSED_MAX));
        let tree: serde_json::Value = serde_json::from_str(&shortened(&nested(5_000))).unwrap();
        let links: Vec<_> = std::iter::successors(Some(&tree), |link| link.get("cause")).collect();
        assert_eq!(links.len(), OUTERMOST_KEPT + 2);
        assert_eq!(links[OUTERMOST_KEPT - 1]["source"], "s");
        assert_eq!(
            links[OUTERMOST_KEPT]["message"],
            "4937 causes omitted by the server"
        );
        assert_eq!(links[OUTERMOST_KEPT + 1]["message"], "root");
    }
}
