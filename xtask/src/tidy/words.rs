//! What a source file may not say: words that belong to other crates.

use super::layers::PURE;
use super::tree::Tree;

/// A host crate, since it has files, and yet bound by the rules of the pure ones: it stands in for `storage`.
const ROCKSDB: &str = "storage-rocksdb";
/// `clippy.toml` has the clocks, tasks and random numbers that neither the pure nor the simulated crates may use.
const BANNED_IN_PURE: [(&str, &str); 5] = [
    ("async fn", "pure crates do not wait; the caller does"),
    ("tokio::", "pure crates know no runtime"),
    ("SystemTime::now", "take a Timestamp as an argument"),
    ("Instant::now", "take a Timestamp as an argument"),
    ("rand::", "use base::Prng, seeded by the caller"),
];

pub fn check(tree: &Tree, offences: &mut Vec<String>) {
    for (path, text) in tree.below("crates/", ".rs") {
        examine(path, text, offences);
    }
}

fn examine(path: &str, text: &str, offences: &mut Vec<String>) {
    let crate_name = path.split('/').nth(1).unwrap_or_default();
    if crate_name != ROCKSDB && names(text, "rocksdb::") {
        offences.push(format!("{path}: only storage-rocksdb names RocksDB"));
    }
    if crate_name == "ui"
        && ["mainstay_node", "mainstay_frontend", "mainstay_engine"]
            .iter()
            .any(|below| names(text, below))
    {
        offences.push(format!(
            "{path}: the web interface is a client; it knows the API alone"
        ));
    }
    if text.contains("cfg(madsim)") {
        offences.push(format!(
            "{path}: production code does not know the simulator"
        ));
    }
    if !PURE.contains(&crate_name) && crate_name != ROCKSDB {
        return;
    }
    for (number, line) in (1..)
        .zip(text.lines())
        .filter(|(_, line)| !line.trim_start().starts_with("//"))
    {
        for (word, instead) in BANNED_IN_PURE.iter().filter(|(word, _)| names(line, word)) {
            offences.push(format!("{path}:{number}: `{word}`: {instead}"));
        }
    }
}

/// Whether a text has this word, not as the end of a longer one.
fn names(text: &str, word: &str) -> bool {
    let is_part = |c: char| c.is_alphanumeric() || c == '_';
    text.match_indices(word)
        .any(|(at, _)| !text[..at].ends_with(is_part))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(path: &str, text: &str) -> usize {
        let mut offences = Vec::new();
        check(&Tree::from([(path, text)]), &mut offences);
        offences.len()
    }

    #[test]
    fn a_clock_in_a_pure_crate_is_found_and_elsewhere_is_not() {
        assert_eq!(
            found("crates/server/src/main.rs", "let t = Instant::now();"),
            0
        );
        for name in ["engine", "access", "deployments", "storage-rocksdb"] {
            assert_eq!(
                found(
                    &format!("crates/{name}/src/lib.rs"),
                    "let t = Instant::now();"
                ),
                1,
                "{name}"
            );
        }
        assert_eq!(
            found("crates/engine/src/lib.rs", "let t = Operand::One;"),
            0
        );
    }

    #[test]
    fn each_crate_names_what_it_may() {
        assert_eq!(
            found(
                "crates/server/src/stores.rs",
                "use mainstay_storage_rocksdb::RocksLog;"
            ),
            0
        );
        assert_eq!(found("crates/node/src/lib.rs", "use rocksdb::DB;"), 1);
        assert_eq!(found("crates/ui/src/lib.rs", "use mainstay_node::Node;"), 1);
        assert_eq!(
            found("crates/node/src/lib.rs", &["#[", "cfg(madsim)]"].concat()),
            1
        );
    }
}
