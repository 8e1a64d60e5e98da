//! The page of limits says what the code does. Each of its rows ends with a comment that names a constant, as `<!-- NAME -->` for one of
//! `base::limits`, or `<!-- frontend/src/file.rs NAME -->`.

use super::tree::Tree;

const PAGE: &str = "docs/using/limits.md";
const SHARED: &str = "base/src/limits.rs";
const SETTINGS: &str = "crates/server/src/serve/dynamic_config/keys.rs";

pub fn check(tree: &Tree, offences: &mut Vec<String>) {
    let page = tree.text(PAGE).unwrap_or_default();
    for (number, line) in (1..)
        .zip(page.lines())
        .filter(|(_, line)| line.contains("<!--"))
    {
        offences.extend(
            check_row(tree, line)
                .err()
                .map(|offence| format!("{PAGE}:{number}: {offence}")),
        );
    }
    let shared = tree.text(&format!("crates/{SHARED}")).unwrap_or_default();
    let names = shared
        .lines()
        .filter_map(|line| line.strip_prefix("pub const ")?.split(':').next());
    let missing = names.filter(|name| !page.contains(&format!("<!-- {name} -->")));
    offences.extend(missing.map(|name| format!("{PAGE} has no row for {name}; add one")));
}

fn check_row(tree: &Tree, row: &str) -> Result<(), String> {
    let cells: Vec<&str> = row.split('|').map(str::trim).collect();
    let [_, _, value, setting, beyond, ..] = cells[..] else {
        return Err("a row has four cells".into());
    };
    let named = beyond
        .split_once("<!-- ")
        .and_then(|(_, rest)| rest.strip_suffix(" -->"))
        .ok_or("the comment ends the row")?;
    let (file, name) = named.split_once(' ').unwrap_or((SHARED, named));
    let source = tree.text(&format!("crates/{file}")).unwrap_or_default();
    let actual =
        constant(source, name).ok_or_else(|| format!("crates/{file} has no constant {name}"))?;
    if amount(value) != Some(actual) {
        return Err(format!("it says {value}, and {name} is {actual}"));
    }
    let settings = tree.text(SETTINGS).unwrap_or_default();
    if let Some(unknown) =
        quoted(setting).find(|setting| !settings.contains(&format!("\"{setting}\"")))
    {
        return Err(format!("there is no setting {unknown}"));
    }
    // `…` stands for what is filled in.
    let mut words = quoted(beyond)
        .flat_map(|text| text.split('…'))
        .map(str::trim);
    match words.find(|words| {
        !tree
            .below("crates/", ".rs")
            .any(|(_, source)| source.contains(words))
    }) {
        Some(words) => Err(format!("no message says `{words}`")),
        None => Ok(()),
    }
}

fn quoted(cell: &str) -> impl Iterator<Item = &str> {
    cell.split('`').skip(1).step_by(2)
}

/// The value of a constant that is a number, a shifted one, or another constant. Of a knob, production's value.
fn constant(source: &str, name: &str) -> Option<u64> {
    let (_, rest) = source.split_once(&format!("const {name}: "))?;
    let expression = rest
        .split_once(" = ")?
        .1
        .split(';')
        .next()?
        .split(" as ")
        .next()?;
    let expression = match expression.strip_prefix("Knob::new(") {
        Some(arguments) => arguments.split(',').nth(1)?.trim(),
        None => expression,
    };

    let number = |text: &str| text.replace('_', "").parse::<u64>().ok();
    match expression.split_once(" << ") {
        Some((value, shift)) => Some(number(value)? << number(shift)?),
        None => number(expression).or_else(|| constant(source, expression)),
    }
}

/// `10,000`, `4 MiB`, `1,000 bytes`.
fn amount(text: &str) -> Option<u64> {
    let (number, unit) = text.split_once(' ').unwrap_or((text, ""));
    let shift = [("KiB", 10), ("MiB", 20)]
        .iter()
        .find(|(name, _)| *name == unit)
        .map_or(0, |(_, shift)| *shift);
    Some(number.replace(',', "").parse::<u64>().ok()? << shift)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_knob_has_its_production_value() {
        let source = "const A_MAX: Knob<usize> = Knob::new(\"a: bytes\", 3 << 20, &[2_048]);";
        assert_eq!(constant(source, "A_MAX"), Some(3 << 20));
    }

    #[test]
    fn a_wrong_value_setting_or_message_and_a_missing_row_are_found() {
        let offences = |row: &str| {
            let source =
                "pub const A_MAX: usize = 4 << 20;\nconst TEXT: &str = \"it has {n} bytes\";";
            let tree = Tree::from([
                (PAGE, row),
                ("crates/base/src/limits.rs", source),
                (SETTINGS, "\"limit.a\""),
            ]);
            let mut offences = Vec::new();
            check(&tree, &mut offences);
            offences.join("\n")
        };
        let row = "| a | 4 MiB | `limit.a` | `it has … bytes` <!-- A_MAX --> |";
        assert_eq!(offences(row), "");
        assert!(offences(&row.replace("4 MiB", "4 KiB")).contains("A_MAX is 4194304"));
        assert!(offences(&row.replace("limit.a", "limit.b")).contains("no setting limit.b"));
        assert!(offences(&row.replace("bytes", "bits")).contains("no message says `bits`"));
        assert!(offences("").contains("no row for A_MAX"));
    }
}
