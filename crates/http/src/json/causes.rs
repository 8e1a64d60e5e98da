//! Shortens the chain of causes of a `Failure` in JSON, as `mainstay_api::wire` does in protobuf. A parser recurses for each cause, so this
//! is done on the text, in one pass.

use std::borrow::Cow;
use std::ops::Range;

use mainstay_api::wire::{OUTERMOST_KEPT, omission};

/// A chain up to this depth is parsed as it is. The services shorten it then, and know omissions that it has already.
const PARSED_MAX: usize = 80;

/// `failure` is valid JSON.
pub(super) fn shortened(failure: &str) -> Cow<'_, str> {
    let chain = chain(failure.as_bytes());
    let (Some(cut), Some(root), true) = (
        chain.get(OUTERMOST_KEPT),
        chain.last(),
        chain.len() > PARSED_MAX,
    ) else {
        return failure.into();
    };
    let omission = omission((chain.len() - OUTERMOST_KEPT - 1) as u64);
    let (message, source) = (omission.message, omission.source);
    let (before, root, after) = (
        &failure[..cut.start],
        &failure[root.clone()],
        &failure[cut.end..],
    );
    format!(r#"{before}{{"message":"{message}","source":"{source}","serverFailureInfo":{{}},"cause":{root}}}{after}"#)
        .into()
}

/// Where the failure and each of its causes is in the text, outermost first.
fn chain(text: &[u8]) -> Vec<Range<usize>> {
    let mut chain: Vec<Range<usize>> = Vec::new();
    // `open`: how many failures of the chain have not ended.
    let (mut depth, mut open, mut is_cause, mut at) = (0, 0, true, 0);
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
            b'{' if is_cause && depth == chain.len() && open == depth => {
                chain.push(at..at);
                (depth, open, is_cause) = (depth + 1, open + 1, false);
            }
            b'{' | b'[' => (depth, is_cause) = (depth + 1, false),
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
