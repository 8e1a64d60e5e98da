//! Every limit in bytes in the simulated crates is a knob. Simulated payloads are small, so no run would reach a constant one.
//!
//! The check sees a constant with `BYTES` or `SIZE` in its name, and any number that is written as KiB, MiB or GiB, like `4 << 20`.

use super::rust::{Token, tokens, without_tests};
use super::tree::Tree;

const CRATES: [&str; 14] = [
    "backup",
    "base",
    "consensus",
    "deployments",
    "engine",
    "frontend",
    "histories",
    "matching",
    "migration",
    "node",
    "runtime",
    "shard",
    "storage",
    "visibility",
];

/// Files or folders, or single constants and fields in a file.
const EXEMPT: &[&str] = &[
    // Clients are promised it, and requests beyond it are refused. Tenants send requests at these limits, and lower those that
    // operators can set.
    "base/src/limits.rs",
    "deployments/src/change.rs METADATA_BYTES_MAX",
    "deployments/src/names.rs NAME_BYTES_MAX",
    "frontend/src/serve.rs HEADER_LIST_SIZE_MAX",
    "frontend/src/validate/endpoint.rs DESCRIPTION_SIZE_MAX",
    "frontend/src/workflow_service/namespaces.rs COMPLETION_SIZE_MAX",
    "node/src/nexus/callbacks.rs RESPONSE_SIZE_MAX",
    // It decides in the state machine what a row holds, so the feature level freezes it.
    "engine/src/failures.rs",
    "engine/src/nexus/attempts.rs",
    "engine/src/state/early_limits.rs",
    "engine/src/state/search_attribute_limits.rs ORDINARY_METADATA_BYTES",
    "engine/src/state/version_attributes.rs LIST_BYTES_MAX",
    "engine/src/tasks/activities/inputs.rs INLINE_BYTES_MAX",
    "engine/src/tasks/workflow_task.rs LARGE_HISTORY_BYTES",
    // It must hold the largest row or command that the limits of clients allow, so no smaller value is correct.
    "backup/src/archive/object.rs BLOCK_MAX",
    "consensus/src/group/mod.rs PROPOSAL_BYTES_MAX",
    "consensus/src/peer/frame.rs FRAME_BYTES_MAX",
    "consensus/src/peer/mod.rs EARLIER_BODY_BYTES_MAX",
    "migration/src/late_requests.rs HISTORY_BYTES_MAX",
    "node/src/resources.rs completion_pages",
    // It cuts a text for people, or drops what is kept only to be shown. Callers would see a smaller value.
    "frontend/src/status.rs",
    "migration/src/report.rs TEXT_BYTES_MAX",
    "node/src/resources.rs workers",
    "node/src/shed_results.rs NAME_BYTES_MAX",
    // A knob derives from it, or overrides it.
    "consensus/src/config.rs appends",
    "consensus/src/config.rs snapshots",
    "consensus/src/state/snapshot.rs PART_BYTES_MAX",
    "node/src/resources.rs UPDATES_IN_FLIGHT_BYTES_MAX",
    "node/src/state/admission/mod.rs FULL_MEMORY",
    // The simulator sets it.
    "backup/src/archiver/schedule.rs",
    "node/src/config.rs",
    // A unit, or an estimate of what something weighs, and no limit.
    "backup/src/standby/download.rs BLOCK_BYTES",
    "consensus/src/log/queue.rs UNIT",
    "consensus/src/peer/mod.rs QUEUE_UNIT",
    "consensus/src/state/snapshot.rs TRANSFER_BYTES",
    "engine/src/state/event.rs FOLLOWING_EVENTS_BYTES",
    "engine/src/state/event.rs LARGE_EVENT_BYTES",
    "engine/src/state/run.rs BATCH_SIZE",
    "migration/src/roster.rs RECORD_RESERVE_BYTES",
    "node/src/entities/history.rs FRAME_BYTES",
    "node/src/entities/update.rs OVERHEAD_BYTES",
    "node/src/nexus/mod.rs CALL_OVERHEAD_BYTES",
    "node/src/resources.rs SCAN_BYTES",
    "node/src/state/admission/queue.rs CALL_BYTES",
    "node/src/state/completion_pages.rs PAGE_OVERHEAD",
    "node/src/state/nexus/call_queues.rs CALL_BYTES",
    "node/src/state/task_windows.rs TASK_BYTES",
    "storage/src/row_cache.rs ROW_BYTES",
    "storage/src/write_back/part.rs ROW_BYTES",
    // It counts something other than bytes.
    "frontend/src/nexus_endpoints.rs PAGE_SIZE",
    "frontend/src/nexus_endpoints.rs PAGE_SIZE_MAX",
    "frontend/src/serve.rs CANCELLED_MAX",
    "frontend/src/workflow_service/namespaces.rs PAGE_SIZE_MAX",
    "frontend/src/workflow_service/visibility.rs PAGE_SIZE_MAX",
    "node/src/state/admission/pre_decode.rs CALLS_MAX",
    "node/src/state/admission/window.rs",
    // It is not simulated: backup files, and the tests that every store passes.
    "backup/src/read.rs",
    "storage/src/suite/",
];

pub fn check(tree: &Tree, offences: &mut Vec<String>) {
    for folder in CRATES.map(|name| format!("crates/{name}/src/")) {
        for (path, text) in tree.below(&folder, ".rs") {
            let file = path.trim_start_matches("crates/");
            if file.ends_with("/tests.rs") || is_file_exempt(file) {
                continue;
            }

            let code = without_knobs(&without_tests(&tokens(text)));
            for line in code.chunk_by(|one, next| one.line == next.line) {
                let is_exempt = line
                    .iter()
                    .any(|token| EXEMPT.contains(&format!("{file} {}", token.text).as_str()));
                if !is_exempt && (has_binary_unit(line) || declares_size(line)) {
                    offences.push(format!(
                        "{path}:{}: a constant limit in bytes; use `Knob::new` with small alternatives",
                        line[0].line
                    ));
                }
            }
        }
    }
}

fn is_file_exempt(file: &str) -> bool {
    EXEMPT
        .iter()
        .any(|exempt| *exempt == file || exempt.ends_with('/') && file.starts_with(exempt))
}

/// Leaves out the arguments of each `Knob::new`.
fn without_knobs<'a>(tokens: &[Token<'a>]) -> Vec<Token<'a>> {
    let mut kept: Vec<Token<'a>> = Vec::new();
    let mut depth = 0;

    for token in tokens {
        let follows_constructor = kept
            .last_chunk()
            .is_some_and(|last: &[Token<'_>; 3]| last.map(|it| it.text) == ["Knob", "::", "new"]);
        match token.text {
            "(" if follows_constructor => depth += 1,
            ")" if depth > 0 => depth -= 1,
            _ => {}
        }
        if depth == 0 {
            kept.push(*token);
        }
    }
    kept
}

fn is_number(token: &Token<'_>) -> bool {
    token.text.starts_with(char::is_numeric)
}

/// Whether the line has a number of KiB, MiB or GiB.
fn has_binary_unit(line: &[Token<'_>]) -> bool {
    line.windows(4).any(|words| {
        let is_shift = words[1].text == "<" && words[2].text == "<";
        is_number(&words[0]) && is_shift && ["10", "20", "30"].contains(&words[3].text)
    })
}

/// Whether the line is like `const PAGE_BYTES: usize = 4_000`.
fn declares_size(line: &[Token<'_>]) -> bool {
    line.windows(6).any(|words| {
        let names_size = words[1]
            .text
            .split('_')
            .any(|part| ["BYTES", "SIZE"].contains(&part));
        words[0].text == "const" && names_size && words[4].text == "=" && is_number(&words[5])
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn constant_limit_in_bytes_is_refused_unless_it_is_a_knob_or_exempt() {
        for (text, expected) in [
            ("const WINDOW: u32 = 1 << 20;", 1),
            ("const PAGE_BYTES: usize = 4_000;", 1),
            ("fn f() { Config { pending: 64 << 20 } }", 1),
            (
                "const PAGE_BYTES: Knob<usize> = Knob::new(\nNAME,\n(1 << 20),\n&[4 << 10]);",
                0,
            ),
            ("f(Knob::new(NAME, 1 << 20, &[1]).get(), 1 << 20);", 1),
            ("const SCAN_BYTES: usize = 4 << 20;", 0),
            ("const FLAG: u16 = 1 << 15;", 0),
        ] {
            let mut offences = Vec::new();
            check(
                &Tree::from([("crates/node/src/resources.rs", text)]),
                &mut offences,
            );
            assert_eq!(offences.len(), expected, "{text}");
        }
    }
}
