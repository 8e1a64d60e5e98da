//! Mutant schemata: every mutant is compiled in beside its original, and an environment variable switches one on.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use super::catalog::Mutant;
use crate::Failure;

/// Names the mutant that is on.
pub const VARIABLE: &str = "MAINSTAY_MUTANT";
/// Begins the line that a process prints when it reaches a mutant, whether that is on or not: the first time, the fourth, the 16th and so on.
pub const REACHED: &str = "reached mutant ";

/// Follows the name in more such lines, for the times when a condition differs from the constant or the comparison that would replace it.
pub const DIFFERS: &str = " differs";

/// The text of each file that has mutants, with all of them in it. The failure lists those that no longer fit the code.
pub fn rewrite_all(top: &Path, mutants: &[Mutant]) -> Result<BTreeMap<String, String>, Failure> {
    let mut by_file: BTreeMap<&str, Vec<&Mutant>> = BTreeMap::new();
    mutants
        .iter()
        .for_each(|mutant| by_file.entry(&mutant.file).or_default().push(mutant));
    let (mut texts, mut problems) = (BTreeMap::new(), Vec::new());
    for (file, mutants) in by_file {
        let source = fs::read_to_string(top.join(file)).map_err(|error| error.to_string());
        match source.and_then(|source| rewrite(&source, &mutants)) {
            Ok(text) => drop(texts.insert(file.to_owned(), text)),
            Err(problem) => problems.push(format!(
                "{file}: {problem}; adapt the mutant in sim/mutants"
            )),
        }
    }
    if problems.is_empty() {
        Ok(texts)
    } else {
        Err(problems.join("\n  "))
    }
}

fn rewrite(source: &str, mutants: &[&Mutant]) -> Result<String, Failure> {
    let mut sites = mutants
        .iter()
        .map(|mutant| Ok((site(source, mutant)?, *mutant)))
        .collect::<Result<Vec<_>, Failure>>()?;
    sites.sort_by_key(|(at, _)| *at);
    let (mut text, mut done) = (String::new(), 0);
    for (at, mutant) in sites {
        text += source
            .get(done..at)
            .ok_or_else(|| format!("the mutant {} overlaps another", mutant.name))?;
        text += &switch(mutant);
        done = at + mutant.original.len();
    }
    Ok(text + &source[done..])
}

/// The offset of a mutant's original.
pub fn site(
    source: &str,
    Mutant {
        name,
        original,
        occurrence,
        ..
    }: &Mutant,
) -> Result<usize, Failure> {
    let after = |at: &usize| Some(at + 1 + source.get(at + 1..)?.find(original)?);
    let found: Vec<usize> = std::iter::successors(source.find(original), after).collect();
    let site = occurrence
        .or((found.len() == 1).then_some(1))
        .and_then(|nth| found.get(nth.checked_sub(1)?));
    site.copied().ok_or_else(|| {
        format!(
            "`{original}` of the mutant {name} occurs {} times, not {}",
            found.len(),
            occurrence.unwrap_or(1)
        )
    })
}

/// It adds no line, so that a panic names the line that it has in the checkout.
fn switch(
    Mutant {
        name,
        original,
        replacement,
        ..
    }: &Mutant,
) -> String {
    let is_named = format!("::std::env::var_os({VARIABLE:?}).is_some_and(|name| name == {name:?})");
    let tell = |what: &str| {
        let times =
            "static TIMES: ::std::sync::atomic::AtomicU64 = ::std::sync::atomic::AtomicU64::new(1)";
        let count = "let time = TIMES.fetch_add(1, ::std::sync::atomic::Ordering::Relaxed)";
        let is_told = "time.is_power_of_two() && time.trailing_zeros() % 2 == 0";
        format!(
            "{{ {times}; {count}; if {is_told} {{ ::std::println!(\"{REACHED}{name}{what}\") }} }}"
        )
    };
    let is_on = format!(
        "{{ {} static ON: ::std::sync::LazyLock<bool> = ::std::sync::LazyLock::new(|| {is_named}); *ON }}",
        tell("")
    );
    let observed = if ["true", "false"].contains(&replacement.as_str()) {
        format!(
            "let value = ::std::convert::identity({original}); if value != {replacement} {} value",
            tell(DIFFERS)
        )
    } else if let Some((left, operator, right)) =
        boundary(original, replacement).filter(|_| name.starts_with("swap-"))
    {
        let compared = format!("if left == right {} left {operator} right", tell(DIFFERS));
        format!("let (left, right) = (&({left}), &({right})); {compared}")
    } else {
        original.clone()
    };
    let choice = format!("if {is_on} {{ {replacement} }} else {{ {observed} }}");
    // A call binds as tightly as parentheses, and is not warned of where they would be needless.
    if original.ends_with(';') {
        choice
    } else {
        format!("::std::convert::identity({choice})")
    }
}

/// The parts of a comparison whose replacement differs only for equal operands. `sim/mutator` swaps the outermost operator.
fn boundary<'a>(original: &'a str, replacement: &str) -> Option<(&'a str, &'static str, &'a str)> {
    [
        (" < ", " <= "),
        (" <= ", " < "),
        (" > ", " >= "),
        (" >= ", " > "),
    ]
    .into_iter()
    .find_map(|(own, other)| {
        let mut parts = original
            .match_indices(own)
            .map(|(at, _)| (&original[..at], own, &original[at + own.len()..]));
        parts.find(|(left, _, right)| [left, other, right].concat() == replacement)
    })
}

#[cfg(test)]
mod tests {
    use std::process::Command;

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
            &mutant("never", "n > 0", "false"),
            &mutant("always", "n < 9", "true"),
            &mutant("swap-equal", "n + 1 <= 12", "n + 1 < 12"),
        ];
        let text = rewrite(source, &mutants).expect("rewritten");
        assert_eq!(text.lines().count(), source.lines().count());
        let scratch = std::env::temp_dir().join(format!("xtask-schemata-{}", std::process::id()));
        fs::create_dir_all(&scratch)
            .and_then(|()| fs::write(scratch.join("main.rs"), text))
            .expect("written");
        let mut rustc = Command::new("rustc");
        let compiled = rustc
            .args(["-D", "warnings", "--out-dir"])
            .arg(&scratch)
            .arg(scratch.join("main.rs"))
            .status();
        let printed = ["", "wrong", "forgotten"].map(|name| {
            let output = Command::new(scratch.join("main"))
                .env(VARIABLE, name)
                .output();
            output
                .map(|output| String::from_utf8_lossy(&output.stdout).into_owned())
                .unwrap_or_default()
        });
        fs::remove_dir_all(scratch).expect("removed");
        assert!(compiled.expect("rustc starts").success());
        let reached = [
            "never",
            "never differs",
            "always",
            "forgotten",
            "swap-equal",
            "swap-equal differs",
            "wrong",
        ];
        let reached = reached.map(|name| format!("{REACHED}{name}\n"));
        let without_sum = reached.concat().replace(&reached[5], "");
        assert_eq!(
            printed,
            [
                reached.concat() + "22",
                reached.concat() + "24",
                without_sum + "2"
            ]
        );
    }

    #[test]
    fn an_original_that_is_missing_ambiguous_or_shared_is_refused() {
        let problem = |mutants: &[&Mutant]| rewrite("a + b + a", mutants).expect_err("refused");
        assert!(problem(&[&mutant("gone", "c", "d")]).contains("gone occurs 0 times"));
        assert!(problem(&[&mutant("twice", "a", "d")]).contains("twice occurs 2 times"));
        assert!(
            problem(&[&mutant("outer", "a + b", "d"), &mutant("inner", "b", "d")])
                .contains("inner overlaps")
        );
    }
}
