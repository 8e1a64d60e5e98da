//! Mutant schemata: every mutant is compiled in beside its original, and an environment variable switches one on.
//!
//! Mutants may lie inside each other. The inner ones are written into the original of the outer one, which runs while that is off.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::path::Path;

use super::catalog::Mutant;
use crate::Failure;

const SWITCH_SOURCE: &str = include_str!("switch.rs");
const SWITCH_MODULE: &str = "mutant_switch";

/// Comparisons, each with the one that differs from it only for equal operands.
const BOUNDARIES: [(&str, &str); 4] = [
    (" < ", " <= "),
    (" <= ", " < "),
    (" > ", " >= "),
    (" >= ", " > "),
];

/// The sources with mutants in them.
#[derive(Debug, Default)]
pub struct Schemata {
    /// By path, for the files that differ from those of the checkout.
    pub files: BTreeMap<String, MutatedFile>,
    /// Why mutants are left out, by name.
    pub misfits: BTreeMap<String, Failure>,
}

#[derive(Debug, Default)]
pub struct MutatedFile {
    /// It has the lines of the original, so that a panic names the line that it has in the checkout.
    pub text: String,
    pub placements: Vec<Placement>,
}

/// Where a mutant is in the text of a [`MutatedFile`], in bytes.
#[derive(Debug)]
pub struct Placement {
    pub name: String,
    pub original: String,
    pub replacement: Range<usize>,
    /// The whole choice between the replacement and the original.
    pub switch: Range<usize>,
}

/// A mutant with the range of its original in the source.
struct Site<'a> {
    range: Range<usize>,
    mutant: &'a Mutant,
}

/// Writes mutants into the texts of their files. Of two that overlap in part, the later one is left out.
pub fn write_all(top: &Path, mutants: &[Mutant]) -> Result<Schemata, Failure> {
    let mut by_file: BTreeMap<&str, Vec<&Mutant>> = BTreeMap::new();
    for mutant in mutants {
        by_file.entry(&mutant.file).or_default().push(mutant);
    }

    let mut schemata = Schemata::default();
    for (file, mutants) in &by_file {
        // In a file that is gone, each mutant is a misfit.
        let source = fs::read_to_string(top.join(file)).unwrap_or_default();
        let mutated = write(&source, mutants, &mut schemata.misfits);
        if !mutated.placements.is_empty() {
            schemata.files.insert((*file).to_owned(), mutated);
        }
    }

    let mut roots: Vec<String> = schemata.files.keys().map(|file| crate_root(file)).collect();
    roots.dedup();
    for root in roots {
        let source =
            fs::read_to_string(top.join(&root)).map_err(|error| format!("{root}: {error}"))?;
        let unmutated = MutatedFile {
            text: source,
            placements: Vec::new(),
        };
        schemata.files.entry(root).or_insert(unmutated).text += &switch_module();
    }

    Ok(schemata)
}

fn crate_root(file: &str) -> String {
    let folder = file.split_once("/src/").map_or(file, |(folder, _)| folder);
    format!("{folder}/src/lib.rs")
}

fn switch_module() -> String {
    format!("#[allow(dead_code, unreachable_pub)]\nmod {SWITCH_MODULE} {{\n{SWITCH_SOURCE}}}\n")
}

fn write(
    source: &str,
    mutants: &[&Mutant],
    misfits: &mut BTreeMap<String, Failure>,
) -> MutatedFile {
    let mut sites: Vec<Site> = Vec::new();
    for mutant in mutants {
        match locate_among(source, mutant, &sites) {
            Ok(range) => sites.push(Site { range, mutant }),
            Err(problem) => {
                misfits.insert(mutant.name.clone(), format!("{}: {problem}", mutant.file));
            }
        }
    }

    // An outer site comes before those inside it.
    sites.sort_by_key(|site| (site.range.start, Reverse(site.range.end)));

    let mut writer = Writer {
        source,
        out: MutatedFile::default(),
    };
    writer.write_range(0..source.len(), &sites);
    writer.out
}

fn locate_among(source: &str, mutant: &Mutant, others: &[Site]) -> Result<Range<usize>, Failure> {
    let range = locate(source, mutant)?;

    let overlaps_in_part = |other: &&Site| {
        let is_apart = other.range.end <= range.start || range.end <= other.range.start;
        !is_apart && !contains(&range, &other.range) && !contains(&other.range, &range)
    };
    match others.iter().find(overlaps_in_part) {
        Some(other) => Err(format!(
            "the mutant {} overlaps a part of `{}`",
            mutant.name, other.mutant.original
        )),
        None => Ok(range),
    }
}

fn contains(outer: &Range<usize>, inner: &Range<usize>) -> bool {
    outer.start <= inner.start && inner.end <= outer.end
}

/// The range of a mutant's original.
pub fn locate(source: &str, mutant: &Mutant) -> Result<Range<usize>, Failure> {
    let Mutant {
        name,
        original,
        occurrence,
        ..
    } = mutant;

    // Occurrences may overlap each other.
    let next = |at: &usize| Some(at + 1 + source.get(at + 1..)?.find(original)?);
    let starts: Vec<usize> = std::iter::successors(source.find(original), next).collect();

    let nth = occurrence.or((starts.len() == 1).then_some(1));
    match nth.and_then(|nth| starts.get(nth.checked_sub(1)?)) {
        Some(start) => Ok(*start..start + original.len()),
        None => Err(format!(
            "`{original}` of the mutant {name} occurs {} times, not {}",
            starts.len(),
            occurrence.unwrap_or(1)
        )),
    }
}

struct Writer<'a> {
    source: &'a str,
    out: MutatedFile,
}

impl Writer<'_> {
    fn push(&mut self, text: &str) {
        self.out.text += text;
    }

    /// Copies a range of the source, with the switches of those sites that are inside it.
    fn write_range(&mut self, range: Range<usize>, sites: &[Site]) {
        let mut copied_until = range.start;

        let mut rest = sites;
        while let Some(first) = rest.first() {
            let at_same_range = rest.iter().take_while(|site| site.range == first.range);
            let (alternatives, later) = rest.split_at(at_same_range.count());
            rest = later;

            let is_written = first.range.start < copied_until;
            if is_written || !contains(&range, &first.range) {
                continue;
            }

            self.push(&self.source[copied_until..first.range.start]);
            self.write_switch(alternatives, later);
            copied_until = first.range.end;
        }

        self.push(&self.source[copied_until..range.end]);
    }

    /// Writes the choice between an original and the mutants that replace all of it.
    fn write_switch(&mut self, alternatives: &[Site], later: &[Site]) {
        let is_statement = alternatives[0].mutant.original.ends_with(';');
        let begins = self.out.text.len();

        // A call binds as tightly as parentheses, and is not warned of where they would be needless.
        self.push(if is_statement {
            "{ "
        } else {
            "::std::convert::identity({ "
        });
        for (number, site) in alternatives.iter().enumerate() {
            let (switch, name) = (format!("crate::{SWITCH_MODULE}::Switch"), &site.mutant.name);
            self.push(&format!(
                "static MUTANT_{number}: {switch} = {switch}::new({name:?}); "
            ));
        }

        let mut replacements = Vec::new();
        for (number, site) in alternatives.iter().enumerate() {
            self.push(&format!("if MUTANT_{number}.is_on() "));
            let start = self.out.text.len();
            self.push(&format!(
                "{{ {} }}",
                site.mutant.replacement.replace('\n', " ")
            ));
            replacements.push(start..self.out.text.len());
            self.push(" else ");
        }

        self.push("{ ");
        self.write_original(alternatives, later);
        self.push(if is_statement { " } }" } else { " } })" });

        for (site, replacement) in alternatives.iter().zip(replacements) {
            self.out.placements.push(Placement {
                name: site.mutant.name.clone(),
                original: site.mutant.original.clone(),
                replacement,
                switch: begins..self.out.text.len(),
            });
        }
    }

    /// Writes an original so that it tells each of its mutants whether that would have had another value. That is known
    /// for constant conditions and for comparisons at a boundary. Any other mutant is taken to differ.
    fn write_original(&mut self, alternatives: &[Site], later: &[Site]) {
        let range = alternatives[0].range.clone();

        let mut constants = Vec::new();
        let mut boundary = None;
        for (number, site) in alternatives.iter().enumerate() {
            let replacement = site.mutant.replacement.as_str();
            if ["true", "false"].contains(&replacement) {
                constants.push((number, replacement));
            } else if let Some(operator) = boundary_operator(site) {
                boundary = Some((number, operator));
            } else {
                self.push(&format!("MUTANT_{number}.differs_if(true); "));
            }
        }

        if !constants.is_empty() {
            self.push("let mutated_value: bool = { ");
        }

        if let Some((number, operator)) = boundary {
            self.push("let (mutated_left, mutated_right) = (&(");
            self.write_range(range.start..operator.start, later);
            self.push("), &(");
            self.write_range(operator.end..range.end, later);
            self.push(&format!(
                ")); MUTANT_{number}.differs_if(mutated_left == mutated_right); mutated_left{}mutated_right",
                &self.source[operator]
            ));
        } else {
            self.write_range(range, later);
        }

        if !constants.is_empty() {
            self.push(" }; ");
            for (number, constant) in constants {
                self.push(&format!(
                    "MUTANT_{number}.differs_if(mutated_value != {constant}); "
                ));
            }
            self.push("mutated_value");
        }
    }
}

/// The range of the operator of a comparison whose replacement differs only for equal operands.
fn boundary_operator(site: &Site) -> Option<Range<usize>> {
    let Mutant {
        name,
        original,
        replacement,
        ..
    } = site.mutant;

    // Only `sim/mutator` is known to swap the outermost operator.
    if !name.starts_with("swap-") {
        return None;
    }

    BOUNDARIES.into_iter().find_map(|(own, other)| {
        let is_swapped = |at: &usize| {
            [&original[..*at], other, &original[at + own.len()..]].concat() == *replacement
        };
        let at = original
            .match_indices(own)
            .map(|(at, _)| at)
            .find(is_swapped)?;
        Some(site.range.start + at..site.range.start + at + own.len())
    })
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::super::switch::{DIFFERS, MUTANT_VARIABLE, REACHED, REPORT_VARIABLE};
    use super::*;

    fn mutant(name: &str, original: &str, replacement: &str) -> Mutant {
        let [name, original, replacement] = [name, original, replacement].map(str::to_owned);
        Mutant {
            name,
            original,
            replacement,
            ..Mutant::default()
        }
    }

    #[test]
    fn the_variable_switches_one_mutant_on() {
        let source = "fn main() {\n    let mut n = 1;\n    if n > 0 && n < 9 { n += 10; }\n    assert!(n + 1 <= 12);\n    print!(\"{}\", 2 * n.min(100));\n}\n";
        let mutants = [
            &mutant("wrong", "n.min(100)", "n + 1"),
            &mutant("forgotten", "n += 10;", ""),
            &mutant("inside", "n += 10", "n -= 10"),
            &mutant("whole", "n > 0 && n < 9", "false"),
            &mutant("never", "n > 0", "false"),
            &mutant("always", "n < 9", "true"),
            &mutant("swap-unequal", "n < 9", "n <= 9"),
            &mutant("swap-equal", "n + 1 <= 12", "n + 1 < 12"),
            &mutant("operand", "n + 1", "n - 1"),
        ];
        let text = write(source, &mutants, &mut BTreeMap::new()).text;
        assert_eq!(text.lines().count(), source.lines().count());

        let scratch = std::env::temp_dir().join(format!("xtask-schemata-{}", std::process::id()));
        fs::create_dir_all(&scratch)
            .and_then(|()| fs::write(scratch.join("main.rs"), text + &switch_module()))
            .expect("written");
        let compiled = Command::new("rustc")
            .args(["--edition=2024", "-D", "warnings", "--out-dir"])
            .arg(&scratch)
            .arg(scratch.join("main.rs"))
            .status();
        let printed = |variable: &str, value: &str| {
            let output = Command::new(scratch.join("main"))
                .env(variable, value)
                .output();
            output
                .map(|output| String::from_utf8_lossy(&output.stdout).into_owned())
                .unwrap_or_default()
        };
        let results = [
            "",
            "wrong",
            "forgotten",
            "inside",
            "whole",
            "never",
            "always",
        ]
        .map(|name| printed(MUTANT_VARIABLE, name));
        let report = printed(REPORT_VARIABLE, "1");
        fs::remove_dir_all(&scratch).expect("removed");

        assert!(compiled.expect("rustc starts").success());
        assert_eq!(results, ["22", "24", "2", "-18", "2", "2", "22"]);
        for Mutant { name, .. } in mutants {
            let is_same = ["always", "swap-unequal"].contains(&name.as_str());
            assert!(report.contains(&format!("{REACHED}{name}\n")), "{name}");
            assert_eq!(
                report.contains(&format!("{DIFFERS}{name}\n")),
                !is_same,
                "{name}"
            );
        }
    }

    #[test]
    fn an_original_that_is_missing_ambiguous_or_overlaps_in_part_is_left_out() {
        let mutants = [
            &mutant("gone", "c", "d"),
            &mutant("twice", "a", "d"),
            &mutant("first", "a + b", "d"),
            &mutant("second", "b + a", "d"),
        ];
        let mut misfits = BTreeMap::new();

        let mutated = write("a + b + a", &mutants, &mut misfits);

        assert_eq!(mutated.placements.len(), 1);
        assert!(misfits["gone"].contains("gone occurs 0 times"));
        assert!(misfits["twice"].contains("twice occurs 2 times"));
        assert!(misfits["second"].contains("second overlaps a part of `a + b`"));
    }
}
