//! A running server has no unsupervised task: a panic in one would go unnoticed.

use super::rust::{tokens, without_tests};
use super::tree::Tree;

/// What runs in a node. `http` and `ui` spawn tasks only for connections and requests.
const FOLDERS: [&str; 9] = [
    "crates/backup/src/",
    "crates/chaos/src/",
    "crates/consensus/src/",
    "crates/frontend/src/",
    "crates/node/src/",
    "crates/node-tokio/src/",
    "crates/server/src/data_dir/",
    "crates/server/src/serve/",
    "crates/server/src/telemetry/",
];
const RUNTIMES: [&str; 5] = ["R", "Rt", "TokioRuntime", "tokio", "task"];

pub fn check(tree: &Tree, offences: &mut Vec<String>) {
    let files = FOLDERS.iter().flat_map(|folder| tree.below(folder, ".rs"));
    for (path, text) in
        files.filter(|(path, text)| !path.ends_with("/tests.rs") && text.contains("::spawn"))
    {
        for call in without_tests(&tokens(text)).windows(3) {
            if RUNTIMES.contains(&call[0].text) && call[1].text == "::" && call[2].text == "spawn" {
                offences.push(format!(
                    "{path}:{}: an unsupervised task; use `spawn_supervised`, `spawn_joinable` or `spawn_for_request` of `Runtime`",
                    call[0].line
                ));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spawn_is_refused_in_a_node_unless_it_is_supervised_or_in_a_test() {
        for (path, text, expected) in [
            ("crates/node/src/start.rs", "drop(R::spawn(timers()));", 1),
            (
                "crates/server/src/serve/mod.rs",
                "tokio::spawn(reload());",
                1,
            ),
            (
                "crates/node/src/start.rs",
                "R::spawn_supervised(\"timers\", timers());",
                0,
            ),
            (
                "crates/node/src/start.rs",
                "#[cfg(test)] mod tests { fn f() { R::spawn(g()); } }",
                0,
            ),
            (
                "crates/load-generator/src/load.rs",
                "tokio::spawn(client());",
                0,
            ),
        ] {
            let mut offences = Vec::new();
            check(&Tree::from([(path, text)]), &mut offences);
            assert_eq!(offences.len(), expected, "{text}");
        }
    }
}
