//! The four groups of crates, and their order: each crate depends only on crates below it.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::tree::Tree;

/// Functions of their arguments: no runtime, clock, ambient randomness or `async`. `words.rs` checks that.
pub const PURE: &[&str] = &[
    "base",
    "api",
    "access",
    "calendar",
    "deployments",
    "matching",
    "nexus",
    "visibility",
    "engine",
    "storage",
    "shard",
];
/// They reach time, network, disk and tasks through the trait of `runtime`, so the simulator can run them.
pub const SIMULATED: &[&str] = &[
    "runtime",
    "consensus",
    "node",
    "backup",
    "frontend",
    "chaos",
    "migration",
];
/// They use the operating system, tokio or native libraries directly.
const HOST: &[&str] = &[
    "toolchain",
    "platform",
    "storage-rocksdb",
    "tls",
    "http-client",
    "login",
    "runtime-tokio",
    "node-tokio",
    "backup-store",
    "http",
    "histories",
    "workflow-testing",
    "ui",
    "ops",
    "load-generator",
];
const BINARY: &[&str] = &["server"];
/// Above all groups, so that no crate may depend on it: it replaces functions of the C library in whatever links it.
const TESTS_ONLY: &[&str] = &["power-loss"];

/// From the bottom to the top. A crate may use those of the groups before its own, and those before it in its group.
/// `ARCHITECTURE.md` says what each of them is for.
const GROUPS: [&[&str]; 5] = [PURE, SIMULATED, HOST, BINARY, TESTS_ONLY];

/// Checks what crates need to be built; their tests may use whatever helps.
pub fn check(tree: &Tree, offences: &mut Vec<String>) {
    let order: BTreeMap<&str, usize> = GROUPS
        .into_iter()
        .flatten()
        .enumerate()
        .map(|(place, name)| (*name, place))
        .collect();
    for (path, manifest) in tree.below("crates/", "/Cargo.toml") {
        let Some(name) = path.split('/').nth(1) else {
            continue;
        };
        let Some(place) = order.get(name) else {
            offences.push(format!(
                "{path}: the crate {name} is in no group; add it to one in xtask/src/tidy/layers.rs"
            ));
            continue;
        };
        let manifest: Manifest = match toml::from_str(manifest) {
            Ok(manifest) => manifest,
            Err(error) => {
                offences.push(format!("{path}: {error}"));
                continue;
            }
        };

        for needed in manifest.needed_crates() {
            // The server's binary and its library are two packages in one directory.
            let is_own_library = needed == name;
            if !is_own_library && order.get(needed).is_none_or(|other| other >= place) {
                offences.push(format!(
                    "{path}: {name} depends on {needed}, which is not below it; move what it needs down, \
                     or have the crate above pass it in"
                ));
            }
        }
    }
}

/// The tables of a `Cargo.toml` that say what a crate needs to be built.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct Manifest {
    dependencies: toml::Table,
    build_dependencies: toml::Table,
    /// The same tables for single platforms.
    target: BTreeMap<String, Manifest>,
}

impl Manifest {
    /// Our own crates among the dependencies and build dependencies, on any platform.
    fn needed_crates(&self) -> impl Iterator<Item = &str> {
        std::iter::once(self)
            .chain(self.target.values())
            .flat_map(|tables| {
                tables
                    .dependencies
                    .keys()
                    .chain(tables.build_dependencies.keys())
            })
            .filter_map(|package| package.strip_prefix("mainstay-"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(manifest: &str) -> Vec<String> {
        let mut offences = Vec::new();
        check(
            &Tree::from([("crates/engine/Cargo.toml", manifest)]),
            &mut offences,
        );
        offences
    }

    #[test]
    fn a_crate_uses_those_below_it() {
        assert_eq!(
            found(
                "[dependencies]\nmainstay-base.workspace = true\nmainstay-calendar = { path = \"x\" }"
            ),
            [""; 0]
        );
        assert_eq!(
            found("[dev-dependencies]\nmainstay-node.workspace = true"),
            [""; 0]
        );
        let wrong = found(
            "[dependencies]\nbytes = \"1\"\nmainstay-node.workspace = true\n[build-dependencies.mainstay-shard]",
        );
        assert_eq!(wrong.len(), 2, "{wrong:?}");
        assert!(
            wrong[0].contains("engine depends on node")
                && wrong[1].contains("engine depends on shard"),
            "{wrong:?}"
        );
    }

    #[test]
    fn a_simulated_crate_uses_no_host_crate() {
        let mut offences = Vec::new();
        let manifest = "[dependencies]\nmainstay-storage-rocksdb.workspace = true";
        check(
            &Tree::from([("crates/node/Cargo.toml", manifest)]),
            &mut offences,
        );
        assert!(
            offences[0].contains("node depends on storage-rocksdb"),
            "{offences:?}"
        );
    }

    #[test]
    fn a_new_crate_needs_a_group() {
        let mut offences = Vec::new();
        check(&Tree::from([("crates/new/Cargo.toml", "")]), &mut offences);
        assert!(offences[0].contains("new is in no group"), "{offences:?}");
    }
}
