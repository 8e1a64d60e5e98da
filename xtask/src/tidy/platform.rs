//! Only platform modules assume Linux.

use super::tree::Tree;

/// The platform modules. `xtask` and the simulator's runtime have their own, since they link no host crate.
const ALLOWED: [&str; 6] = [
    "crates/platform/",
    "crates/power-loss/",
    "crates/storage-rocksdb/src/malloc.rs",
    "sim/runtime/src/platform.rs",
    "xtask/src/processes.rs",
    "xtask/src/tidy/platform.rs",
];
const OF_LINUX: [&str; 4] = ["\"/proc", "\"/sys", "os::linux", "prctl"];

pub fn check(tree: &Tree, offences: &mut Vec<String>) {
    let sources = tree
        .below("", ".rs")
        .filter(|(path, _)| path.contains("/src/"));
    for (path, text) in
        sources.filter(|(path, _)| !ALLOWED.iter().any(|allowed| path.starts_with(allowed)))
    {
        let code = text
            .split("#[cfg(test)]\nmod tests {")
            .next()
            .unwrap_or_default();
        for (number, line) in (1..).zip(code.lines()) {
            if let Some(word) = OF_LINUX.iter().find(|word| line.contains(**word)) {
                offences.push(format!(
                    "{path}:{number}: {word} exists only on Linux; ask the crate `platform`"
                ));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proc_is_refused_outside_platform_modules() {
        for (path, expected) in [
            ("crates/ops/src/process.rs", 1),
            ("crates/platform/src/linux/mod.rs", 0),
        ] {
            let mut offences = Vec::new();
            check(
                &Tree::from([(path, "fs::read(\"/proc/self/stat\");")]),
                &mut offences,
            );
            assert_eq!(offences.len(), expected, "{path}");
        }
    }
}
