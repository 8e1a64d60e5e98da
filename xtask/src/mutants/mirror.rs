//! A copy of the sources with the mutants in it. Files that stay the same are not written, so cargo builds only
//! what changed.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::{fs, io};

/// What the simulator's build reads. The product's crates inherit from their workspace, which needs all its members.
const COPIED: [&str; 9] = [
    ".cargo",
    "Cargo.toml",
    "Cargo.lock",
    "benches",
    "crates",
    "fuzz",
    "proto",
    "sim",
    "xtask",
];
const SKIPPED: [&str; 2] = ["target", "node_modules"];

/// Makes `to` a copy of the checkout, in which the files of `rewritten` have that text.
pub fn update(top: &Path, to: &Path, rewritten: &BTreeMap<String, String>) -> io::Result<()> {
    fs::create_dir_all(to)?;
    COPIED
        .into_iter()
        .filter(|path| top.join(path).exists())
        .try_for_each(|path| copy(top, to, path, rewritten))
}

fn copy(top: &Path, to: &Path, path: &str, rewritten: &BTreeMap<String, String>) -> io::Result<()> {
    let (source, target) = (top.join(path), to.join(path));
    if !source.is_dir() {
        let content = rewritten
            .get(path)
            .map_or_else(|| fs::read(source), |text| Ok(text.clone().into_bytes()))?;
        let is_same = fs::read(&target).is_ok_and(|known| known == content);
        return if is_same {
            Ok(())
        } else {
            fs::write(target, content)
        };
    }
    fs::create_dir_all(&target)?;
    let wanted = names(&source)?;
    for gone in names(&target)?
        .difference(&wanted)
        .map(|name| target.join(name))
    {
        if gone.is_dir() {
            fs::remove_dir_all(gone)
        } else {
            fs::remove_file(gone)
        }?;
    }
    wanted
        .iter()
        .try_for_each(|name| copy(top, to, &format!("{path}/{name}"), rewritten))
}

fn names(folder: &Path) -> io::Result<BTreeSet<String>> {
    let names =
        fs::read_dir(folder)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    let mut names = names.collect::<io::Result<BTreeSet<String>>>()?;
    names.retain(|name| !SKIPPED.contains(&name.as_str()));
    Ok(names)
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::time::UNIX_EPOCH;

    use super::*;

    #[test]
    fn only_what_differs_is_written_and_what_is_gone_is_removed() {
        let scratch = std::env::temp_dir().join(format!("xtask-mirror-{}", std::process::id()));
        let (top, to) = (scratch.join("top"), scratch.join("to"));
        fs::create_dir_all(top.join("crates")).expect("created");
        for name in ["crates/same.rs", "crates/mutated.rs", "crates/gone.rs"] {
            fs::write(top.join(name), "original").expect("written");
        }
        update(&top, &to, &BTreeMap::new()).expect("copied");
        let same = to.join("crates/same.rs");
        File::open(&same)
            .and_then(|file| file.set_modified(UNIX_EPOCH))
            .expect("dated");
        fs::remove_file(top.join("crates/gone.rs")).expect("removed");

        update(
            &top,
            &to,
            &BTreeMap::from([("crates/mutated.rs".into(), "mutated".into())]),
        )
        .expect("copied");
        assert_eq!(
            fs::metadata(same)
                .and_then(|file| file.modified())
                .expect("there"),
            UNIX_EPOCH
        );
        assert_eq!(
            fs::read_to_string(to.join("crates/mutated.rs")).expect("there"),
            "mutated"
        );
        assert_eq!(
            fs::read_to_string(top.join("crates/mutated.rs")).expect("there"),
            "original"
        );
        assert!(!to.join("crates/gone.rs").exists());
        fs::remove_dir_all(scratch).expect("removed");
    }
}
