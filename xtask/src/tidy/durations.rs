//! Every duration in the simulated crates is a knob. A constant that is longer than a simulated run would never pass there.

use super::rust::{Token, tokens, without_tests};
use super::tree::Tree;

const CRATES: [&str; 7] = [
    "backup",
    "consensus",
    "engine",
    "frontend",
    "matching",
    "node",
    "shard",
];
/// Files, or single constants in them.
const EXEMPT: &[&str] = &[
    // Clients are promised it, and oracles hold the server to it.
    "node/src/metadata/access.rs LEASE",
    "node/src/state/log_retention.rs KEEP_FOR",
    "node/src/clock/jumps.rs RETENTION_GRACE",
    "node/src/clock/jumps.rs JUMP_MIN",
    "node/src/cluster/upgrade.rs LEVEL_RISES_AFTER",
    "node/src/queues/lost_workers.rs INTERVAL_MAX",
    "frontend/src/admin/access.rs SESSION_MAX",
    "frontend/src/deadline.rs",
    // Temporal's value, which clients depend on.
    "frontend/src/lib.rs",
    "matching/src/types.rs",
    "node/src/entities/speculative_tasks.rs SCHEDULE_TO_START",
    "node/src/nexus/operations.rs CALL_TIMEOUT_MIN",
    "frontend/src/serve.rs AGE_MAX",
    // A marker or a unit, and no time that passes.
    "frontend/src/auth/anonymous.rs",
    // The simulator sets it.
    "node/src/config.rs",
    "backup/src/archiver/schedule.rs",
    // It is not simulated.
    "node/src/leader/test_clock.rs",
];

pub fn check(tree: &Tree, offences: &mut Vec<String>) {
    for folder in CRATES.map(|name| format!("crates/{name}/src/")) {
        for (path, text) in tree
            .below(&folder, ".rs")
            .filter(|(path, _)| !path.ends_with("/tests.rs"))
        {
            let file = path.trim_start_matches("crates/");
            for statement in
                without_tests(&tokens(text)).split(|token| [";", "{", "}"].contains(&token.text))
            {
                let is_literal = |words: &&[Token<'_>]| {
                    words[0].text == "Duration"
                        && words[2].text.starts_with("from_")
                        && words[4].text.starts_with(char::is_numeric)
                };
                let Some(literal) = statement.windows(5).find(is_literal) else {
                    continue;
                };
                let is_fine = |word: &str| {
                    word == "Knob" || EXEMPT.contains(&format!("{file} {word}").as_str())
                };
                if !EXEMPT.contains(&file) && !statement.iter().any(|token| is_fine(token.text)) {
                    offences.push(format!(
                        "{path}:{}: a constant duration; use `Knob::near` or `Knob::new`",
                        literal[0].line
                    ));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn constant_duration_is_refused_unless_it_is_a_knob_or_exempt() {
        for (text, expected) in [
            ("const A: Duration = Duration::from_secs(1);", 1),
            ("fn f() { sleep(Duration::from_millis(5)) }", 1),
            (
                "const A: Knob<Duration> = Knob::near(NAME, Duration::from_secs(1));",
                0,
            ),
            ("const LEASE: Duration = Duration::from_secs(1);", 0),
            ("sleep(Duration::from_secs(given));", 0),
        ] {
            let mut offences = Vec::new();
            check(
                &Tree::from([("crates/node/src/metadata/access.rs", text)]),
                &mut offences,
            );
            assert_eq!(offences.len(), expected, "{text}");
        }
    }
}
