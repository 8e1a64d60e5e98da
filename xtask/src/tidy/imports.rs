//! Checks which modules of a crate use which, against the order in `modules.rs`.

use std::collections::{BTreeMap, BTreeSet};

use super::modules::Crate;
use super::rust::{Named, paths, tokens, without_tests};
use super::tree::Tree;

const TABLE: &str = "xtask/src/tidy/modules.rs";
/// The files that are the crate itself.
const ROOTS: [&str; 2] = ["lib", "main"];

/// Who uses whom, each pair with the first place where that is seen.
type Uses<'a> = BTreeMap<(&'a str, &'a str), String>;

pub fn check(rules: &Crate, tree: &Tree, offences: &mut Vec<String>) {
    let parent = if rules.name.contains('/') {
        ""
    } else {
        "crates/"
    };
    let source = format!("{parent}{}/src/", rules.name);
    let modules: BTreeSet<&str> = tree
        .below(&source, ".rs")
        .map(|(path, _)| top_module(&source, path))
        .collect();
    let steps: Vec<Vec<&str>> = rules
        .order
        .split('→')
        .map(|step| step.split_whitespace().collect())
        .collect();
    let place = |module: &str| steps.iter().position(|step| step.contains(&module));

    for module in modules
        .iter()
        .filter(|module| !ROOTS.contains(module) && place(module).is_none())
    {
        offences.push(format!(
            "{source}{module}: the module has no place in the order; say in {TABLE} whom it may use"
        ));
    }
    for module in steps
        .iter()
        .flatten()
        .filter(|module| !modules.contains(*module))
    {
        offences.push(format!(
            "{TABLE}: the order of {} names {module}, which is not there; take it out",
            rules.name
        ));
    }

    let uses = uses(&source, tree, &modules);
    let mut free = Vec::new();
    for ((from, to), seen) in &uses {
        let (Some(left), Some(right)) = (place(from), place(to)) else {
            continue;
        };
        if rules
            .circles
            .iter()
            .any(|(circle, _)| has(circle, from) && has(circle, to))
        {
            continue;
        }
        free.push((*from, *to));
        if left >= right
            && !rules
                .more
                .iter()
                .any(|(who, whom, _)| who == from && whom == to)
        {
            offences.push(format!(
                "{seen}: {from} uses {to}, and the order of {} does not let it; move what both need to a module that both may use, \
                 or have the caller pass it in",
                rules.name
            ));
        }
    }
    if let Some(circle) = circle(free) {
        offences.push(format!(
            "{source}: these modules use each other in a circle: {}; take out one use",
            circle.join(", ")
        ));
    }
    for (who, whom, _) in rules
        .more
        .iter()
        .filter(|(who, whom, _)| !uses.contains_key(&(*who, *whom)))
    {
        offences.push(format!(
            "{TABLE}: {who} no longer uses {whom}; take that exception out"
        ));
    }
}

fn has(words: &str, word: &str) -> bool {
    words.split_whitespace().any(|other| other == word)
}

/// The module directly below `src`, be it a folder or a file.
fn top_module<'a>(source: &str, path: &'a str) -> &'a str {
    let inside = path.strip_prefix(source).unwrap_or(path);
    inside
        .split('/')
        .next()
        .unwrap_or_default()
        .trim_end_matches(".rs")
}

/// The module that a file is, as segments behind `crate`.
fn module_of<'a>(source: &str, path: &'a str) -> Vec<&'a str> {
    let inside = path
        .strip_prefix(source)
        .unwrap_or(path)
        .trim_end_matches(".rs");
    inside.split('/').filter(|part| *part != "mod").collect()
}

fn uses<'a>(source: &str, tree: &'a Tree, modules: &BTreeSet<&'a str>) -> Uses<'a> {
    let roots = ROOTS
        .iter()
        .filter_map(|root| tree.text(&format!("{source}{root}.rs")));
    let exported: BTreeMap<String, &str> = roots.flat_map(|root| exported(root, modules)).collect();
    let mut found = Uses::new();
    for (path, text) in tree.below(source, ".rs") {
        let (from, module) = (top_module(source, path), module_of(source, path));
        // A file of tests may know everything, as tests inside a file may.
        if ROOTS.contains(&from) || module.contains(&"tests") {
            continue;
        }
        for named in paths(&without_tests(&tokens(text))) {
            let Some(first) = first_segment(&module, &named) else {
                continue;
            };
            let Some(to) = modules
                .get(first)
                .or_else(|| exported.get(first))
                .filter(|to| **to != from)
            else {
                continue;
            };
            found
                .entry((from, to))
                .or_insert_with(|| format!("{path}:{}", named.line));
        }
    }
    found
}

/// The names that a root imports or re-exports, and from which module.
fn exported<'a>(root: &str, modules: &BTreeSet<&'a str>) -> BTreeMap<String, &'a str> {
    let found = paths(&without_tests(&tokens(root)))
        .into_iter()
        .filter_map(|named| {
            let mut segments = named
                .segments
                .iter()
                .filter(|part| !matches!(**part, "crate" | "self"));
            let module = modules.get(*segments.next()?)?;
            Some(((*segments.next_back()?).to_owned(), *module))
        });
    found.collect()
}

/// What stands directly behind `crate`, however the path is written; none for what is not of this crate.
fn first_segment<'a>(module: &[&'a str], named: &Named<'a>) -> Option<&'a str> {
    let ups = named
        .segments
        .iter()
        .filter(|part| **part == "super")
        .count();
    let base = match *named.segments.first()? {
        "crate" => 0,
        "self" | "super" => module.len().checked_sub(ups)?,
        _ => return None,
    };
    let rest = named
        .segments
        .iter()
        .filter(|part| !matches!(**part, "crate" | "self" | "super"));
    module[..base].iter().chain(rest).next().copied()
}

/// Modules in a circle: those that remain when all that use no other, or that no other uses, are taken away, again and again.
fn circle<'a>(mut uses: Vec<(&'a str, &'a str)>) -> Option<Vec<&'a str>> {
    loop {
        let users: BTreeSet<&str> = uses.iter().map(|(from, _)| *from).collect();
        let used: BTreeSet<&str> = uses.iter().map(|(_, to)| *to).collect();
        let count = uses.len();
        uses.retain(|(from, to)| users.contains(to) && used.contains(from));
        if uses.len() == count {
            return (count > 0).then(|| users.into_iter().collect());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::modules::CRATES;
    use super::*;

    const RULES: Crate = Crate {
        name: "house",
        order: "attic → hall kitchen → cellar",
        more: &[("hall", "kitchen", "dinner")],
        circles: &[],
    };

    fn found(files: [(&str, &str); 5]) -> Vec<String> {
        let tree = Tree::from(files.map(|(path, text)| (path, text)));
        let mut offences = Vec::new();
        check(&RULES, &tree, &mut offences);
        offences
    }

    fn with_cellar(text: &str) -> Vec<String> {
        found([
            ("crates/house/src/lib.rs", "pub use attic::Roof; mod attic;"),
            (
                "crates/house/src/attic.rs",
                "use crate::{hall::stairs, cellar};",
            ),
            (
                "crates/house/src/hall/mod.rs",
                "fn f() { crate::kitchen::eat() }",
            ),
            ("crates/house/src/kitchen.rs", "use super::cellar::Wine;"),
            ("crates/house/src/cellar/shelf.rs", text),
        ])
    }

    #[test]
    fn a_module_uses_those_to_its_right() {
        assert_eq!(
            with_cellar("use super::door; use super::super::cellar::x; use crate::Error;"),
            [""; 0]
        );
        assert_eq!(
            with_cellar("#[cfg(test)] mod tests { use crate::attic; }"),
            [""; 0]
        );
    }

    #[test]
    fn other_uses_are_found_however_they_are_written() {
        let ways = [
            "use crate::{a, attic::Roof};",
            "fn f() -> super::super::attic::Roof {}",
            "use crate::Roof;",
            "type R = crate::Roof;",
        ];
        for way in ways {
            let offences = with_cellar(way);
            assert!(
                offences[0].contains("cellar/shelf.rs:1: cellar uses attic"),
                "{way}: {offences:?}"
            );
            assert!(
                offences[1].contains("circle: attic, cellar"),
                "{way}: {offences:?}"
            );
        }
    }

    #[test]
    fn the_root_of_a_binary_may_use_all_and_hides_no_cycle() {
        let with_cellar = |text| {
            found([
                (
                    "crates/house/src/main.rs",
                    "use attic::Roof; fn main() { crate::hall::enter() }",
                ),
                ("crates/house/src/attic.rs", "use crate::cellar;"),
                ("crates/house/src/hall.rs", "use crate::kitchen;"),
                ("crates/house/src/kitchen.rs", ""),
                ("crates/house/src/cellar.rs", text),
            ])
        };
        assert_eq!(with_cellar("use crate::Failure;"), [""; 0]);
        let offences = with_cellar("use crate::Roof;");
        assert!(
            offences[0].contains("cellar uses attic") && offences[1].contains("circle"),
            "{offences:?}"
        );
    }

    #[test]
    fn a_cycle_in_the_simulator_is_found() {
        let rules = CRATES
            .iter()
            .find(|rules| rules.name == "sim/harness")
            .expect("the harness has an order");
        let tree = Tree::from([
            ("sim/harness/src/world/mod.rs", "use crate::oracle::slots;"),
            (
                "sim/harness/src/oracle/slots.rs",
                "use crate::world::World;",
            ),
        ]);
        let mut offences = Vec::new();
        check(rules, &tree, &mut offences);
        let has = |text: &str| offences.iter().any(|offence| offence.contains(text));
        assert!(
            has("sim/harness/src/oracle/slots.rs:1: oracle uses world"),
            "{offences:?}"
        );
        assert!(
            has("circle: oracle, world") && !has("world uses oracle"),
            "{offences:?}"
        );
    }

    #[test]
    fn the_table_follows_the_folders() {
        let offences = found([
            ("crates/house/src/attic.rs", ""),
            ("crates/house/src/hall.rs", ""),
            ("crates/house/src/kitchen.rs", ""),
            ("crates/house/src/garage.rs", ""),
            ("crates/house/src/lib.rs", ""),
        ]);
        assert!(
            offences[0].contains("garage: the module has no place"),
            "{offences:?}"
        );
        assert!(
            offences[1].contains("names cellar, which is not there"),
            "{offences:?}"
        );
        assert!(
            offences[2].contains("hall no longer uses kitchen"),
            "{offences:?}"
        );
    }
}
