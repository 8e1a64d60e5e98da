//! Every unit test is run. Cargo silently leaves out those of a library with `test = false`.

use super::tree::Tree;

pub fn check(tree: &Tree, offences: &mut Vec<String>) {
    for (manifest, text) in tree.files() {
        let Some(package) = manifest.strip_suffix("Cargo.toml") else {
            continue;
        };
        if !are_library_tests_off(text) {
            continue;
        }

        for (path, source) in tree.below(&format!("{package}src/"), ".rs") {
            if source.contains("#[cfg(test)]") {
                offences.push(format!(
                    "{path}: its tests are never run; remove `test = false` from {manifest}"
                ));
            }
        }
    }
}

/// False for a manifest that does not parse, which cargo reports itself.
fn are_library_tests_off(manifest: &str) -> bool {
    let Ok(table) = manifest.parse::<toml::Table>() else {
        return false;
    };
    let setting = table.get("lib").and_then(|library| library.get("test"));
    setting.and_then(toml::Value::as_bool) == Some(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_test_is_refused_in_a_library_whose_tests_are_off() {
        for (manifest, source, expected) in [
            ("[lib]\ntest = false", "#[cfg(test)] mod tests {}", 1),
            ("[lib]\ntest = false", "fn f() {}", 0),
            ("[lib]\ndoctest = false", "#[cfg(test)] mod tests {}", 0),
            ("[[bin]]\ntest = false", "#[cfg(test)] mod tests {}", 0),
        ] {
            let tree = Tree::from([
                ("crates/a/Cargo.toml", manifest),
                ("crates/a/src/lib.rs", source),
            ]);

            let mut offences = Vec::new();
            check(&tree, &mut offences);
            assert_eq!(offences.len(), expected, "{manifest}");
        }
    }
}
