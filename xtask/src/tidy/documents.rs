//! What documents name is there: paths, modules, other documents and their headings.

use std::collections::BTreeSet;

use super::markdown::{anchors, code, headings, links};
use super::tree::Tree;

const DOCUMENTS: [&str; 3] = ["ARCHITECTURE.md", "README.md", "sim/README.md"];
/// A path with one of these endings is meant to be a file of the repository, wherever it begins.
const ENDINGS: [&str; 8] = [".rs", ".md", ".py", ".toml", ".proto", ".go", ".ts", ".sh"];
/// What stands before the name of an item where that is defined.
const DEFINES: [&str; 10] = [
    "fn",
    "struct",
    "enum",
    "trait",
    "type",
    "const",
    "static",
    "mod",
    "macro_rules!",
    "union",
];

pub fn check(tree: &Tree, offences: &mut Vec<String>) {
    let crates: BTreeSet<&str> = tree
        .below("crates/", "/Cargo.toml")
        .filter_map(|(path, _)| path.split('/').nth(1))
        .collect();
    let documents = DOCUMENTS
        .iter()
        .filter_map(|path| Some((*path, tree.text(path)?)));
    for (path, text) in documents.chain(tree.below("docs/", ".md")) {
        for span in code(text) {
            if let Some(missing) = missing_path(tree, path, span.text) {
                offences.push(format!(
                    "{path}:{}: `{missing}` is not there; name what is there now",
                    span.line
                ));
            }
            if let Some(missing) = missing_module(tree, &crates, span.text) {
                offences.push(format!(
                    "{path}:{}: `{}` leads nowhere: {missing}",
                    span.line, span.text
                ));
            }
        }
        for link in links(text) {
            if let Some(missing) = missing_target(tree, path, link.text) {
                offences.push(format!(
                    "{path}:{}: the link to {} leads nowhere: {missing}",
                    link.line, link.text
                ));
            }
        }
    }
    for (path, text) in tree
        .files()
        .filter(|(path, _)| path.ends_with(".rs") && !path.starts_with("xtask/"))
    {
        (1..)
            .zip(text.lines())
            .for_each(|(number, line)| cited(tree, line, &format!("{path}:{number}"), offences));
    }
}

/// A comment may cite a document, and a heading of it: `docs/x.md, "Heading"`.
fn cited(tree: &Tree, line: &str, place: &str, offences: &mut Vec<String>) {
    let Some((before, _)) = line
        .split_once(".md")
        .filter(|_| line.trim_start().starts_with("//"))
    else {
        return;
    };
    let Some(begin) = before.rfind("docs/") else {
        return;
    };
    let (path, rest) = line[begin..].split_at(before.len() - begin + 3);
    let Some(document) = tree.text(path) else {
        return offences.push(format!(
            "{place}: {path} is not there; cite what is there now"
        ));
    };
    let heading = rest
        .strip_prefix(", \"")
        .and_then(|rest| rest.split_once('"'));
    if let Some((heading, _)) =
        heading.filter(|(heading, _)| !headings(document).any(|known| known == *heading))
    {
        offences.push(format!(
            "{place}: {path} has no heading \"{heading}\"; cite one that it has"
        ));
    }
}

/// The first word that looks like a path of the repository and is none.
fn missing_path(tree: &Tree, document: &str, span: &str) -> Option<String> {
    let words = span.split_whitespace().flat_map(alternatives);
    let mut paths = words.filter(|word| {
        word.contains('/') && !word.contains(['<', '…', '*', '$', ':', '{', '~', '='])
    });
    paths.find(|path| {
        let begins_at_top = path
            .split('/')
            .next()
            .is_some_and(|first| !first.is_empty() && tree.has(first));
        let is_file = ENDINGS.iter().any(|ending| path.ends_with(ending));
        // Documents of a workspace name its files from there on, as `oracle/slots.rs`.
        let is_end = || {
            is_file
                && tree
                    .files()
                    .any(|(known, _)| known.ends_with(&format!("/{path}")))
        };
        (begins_at_top || is_file)
            && !tree.has(path)
            && !tree.has(&joined(document, path))
            && !is_end()
    })
}

/// `a/{b,c}.rs` as `a/b.rs` and `a/c.rs`, and `a.rs:12` without its line.
fn alternatives(word: &str) -> Vec<String> {
    let (path, line) = word.rsplit_once(':').unwrap_or((word, ""));
    let word = if line.chars().all(|c| c.is_ascii_digit()) {
        path
    } else {
        word
    };
    match word
        .split_once('{')
        .and_then(|(before, rest)| Some((before, rest.split_once('}')?)))
    {
        Some((before, (names, behind))) => names
            .split(',')
            .map(|name| format!("{before}{name}{behind}"))
            .collect(),
        None => vec![word.to_owned()],
    }
}

/// Why a path as `node::routing::propose` or `engine::Store::get` leads nowhere.
fn missing_module(tree: &Tree, crates: &BTreeSet<&str>, span: &str) -> Option<String> {
    let is_path = |c: char| c.is_alphanumeric() || "_:".contains(c);
    let (first, rest) = span
        .trim_end_matches("()")
        .split_once("::")
        .filter(|_| span.trim_end_matches("()").chars().all(is_path))?;
    let first = first.trim_start_matches("mainstay_").replace('_', "-");
    let name = crates.get(first.as_str())?;
    let source = format!("crates/{name}/src");
    let (mut folder, mut file) = (source.clone(), format!("{source}/lib.rs"));
    for segment in rest.split("::") {
        let inner = format!("{folder}/{segment}");
        if let Some(module) = [format!("{inner}.rs"), format!("{inner}/mod.rs")]
            .into_iter()
            .find(|path| tree.has(path))
        {
            (folder, file) = (inner, module);
            continue;
        }
        // An item of the module, or one that it passes on; what follows is a part of the item.
        let text = tree.text(&file).unwrap_or_default();
        let is_passed_on = || text.contains("pub use") && has_word(text, segment);
        return (!defines(text, segment) && !is_passed_on())
            .then(|| format!("{file} has no {segment}; name what is there now"));
    }
    None
}

fn defines(text: &str, name: &str) -> bool {
    DEFINES
        .iter()
        .any(|kind| has_word(text, &format!("{kind} {name}")))
}

fn has_word(text: &str, word: &str) -> bool {
    let is_part = |c: char| c.is_alphanumeric() || c == '_';
    text.match_indices(word).any(|(at, _)| {
        !text[..at].ends_with(is_part) && !text[at + word.len()..].starts_with(is_part)
    })
}

/// Why a link leads nowhere; links to other places are not followed.
fn missing_target(tree: &Tree, document: &str, target: &str) -> Option<String> {
    if target.contains("://") || target.starts_with("mailto:") {
        return None;
    }
    let (path, anchor) = target.split_once('#').unwrap_or((target, ""));
    let path = if path.is_empty() {
        document.to_owned()
    } else {
        joined(document, path)
    };
    if !tree.has(&path) {
        return Some(format!("{path} is not there"));
    }
    let has_anchor = anchor.is_empty()
        || anchors(tree.text(&path).unwrap_or_default())
            .iter()
            .any(|known| known == anchor);
    (!has_anchor).then(|| format!("{path} has no heading of that name"))
}

/// A path that is relative to a document, from the top of the repository.
fn joined(document: &str, path: &str) -> String {
    let mut parts: Vec<&str> = document.split('/').collect();
    parts.pop();
    for part in path.split('/') {
        match part {
            "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    parts.join("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(text: &str) -> Vec<String> {
        let tree = Tree::from([
            ("docs/x.md", text),
            ("docs/y.md", "# One heading\n"),
            ("crates/node/Cargo.toml", ""),
            (
                "crates/node/src/lib.rs",
                "pub use state::Members;\nmod state;",
            ),
            ("crates/node/src/state/mod.rs", "pub struct Members;"),
            (
                "crates/node/src/state/queue.rs",
                "// See docs/y.md, \"One heading\".\npub fn offer() {}",
            ),
            (
                "crates/node/src/start.rs",
                if text.is_empty() {
                    "// docs/y.md, \"Two\"\n// docs/z.md"
                } else {
                    ""
                },
            ),
        ]);
        let mut offences = Vec::new();
        check(&tree, &mut offences);
        offences
    }

    #[test]
    fn names_that_lead_somewhere_are_right() {
        let text = "`crates/node/src/state/` `node::state::queue` `node::state::queue::offer` `node::Members::default()` \
                    `state/{mod,queue}.rs` `docs/y.md:1` `http::Uri` `/metrics` `a/b` [y](y.md#one-heading) [z](https://a.b/c)";
        assert_eq!(found(text), [""; 0]);
    }

    #[test]
    fn names_that_lead_nowhere_are_found() {
        let wrong = [
            "`crates/node/src/board.rs`",
            "`state/board.rs`",
            "`node::board`",
            "`node::state::queue::Members`",
        ];
        for wrong in wrong
            .into_iter()
            .chain(["[y](z.md)", "[y](y.md#two)", "[x](#two)"])
        {
            let offences = found(wrong);
            assert!(
                offences.len() == 1 && offences[0].starts_with("docs/x.md:1: "),
                "{wrong}: {offences:?}"
            );
        }
    }

    #[test]
    fn comments_cite_headings_that_exist() {
        let offences = found("");
        assert!(
            offences[0].contains("no heading \"Two\"")
                && offences[1].contains("docs/z.md is not there"),
            "{offences:?}"
        );
    }
}
