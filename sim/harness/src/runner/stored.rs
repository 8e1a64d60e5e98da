//! Shapes as files. A seed draws another run whenever a scenario changes; a stored shape keeps its nodes, faults and
//! operations, so it stays a regression test for the bug that it once found.

use std::path::{Path, PathBuf};

use crate::shape::Shape;

/// Why a shape was not read or written.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file cannot be read.
    #[error("{0} cannot be read: {1}")]
    Read(PathBuf, std::io::Error),
    /// The file cannot be written.
    #[error("{0} cannot be written: {1}")]
    Write(PathBuf, std::io::Error),
    /// It holds something else.
    #[error("{0} is not a stored shape: {1}")]
    Invalid(PathBuf, String),
}

/// Reads a shape.
///
/// # Errors
/// If the file cannot be read, or is no shape that can be played.
pub fn read(path: &Path) -> Result<Shape, Error> {
    let text = std::fs::read_to_string(path).map_err(|error| Error::Read(path.into(), error))?;
    let invalid = |reason: String| Error::Invalid(path.into(), reason);
    // Editors on Windows begin a file with a byte order mark.
    let shape: Shape = serde_json::from_str(text.trim_start_matches('\u{feff}'))
        .map_err(|it| invalid(it.to_string()))?;
    let nodes = shape.clocks.len();
    if !(1..=8).contains(&nodes) || shape.joiners >= nodes {
        return Err(invalid(format!(
            "`clocks` has {nodes} nodes; it needs 1 to 8, and more than `joiners`"
        )));
    }
    match shape.faults.iter().find(|fault| fault.node >= nodes) {
        Some(fault) => Err(invalid(format!(
            "a fault has `node` {}; the limit is {}",
            fault.node,
            nodes - 1
        ))),
        None => Ok(shape),
    }
}

/// Writes a shape, with a line for each field, fault and operation.
///
/// # Errors
/// If the file cannot be written.
pub fn write(path: &Path, shape: &Shape) -> Result<(), Error> {
    let field = |(name, value): (&String, &serde_json::Value)| match value.as_array() {
        Some(items) if items.first().is_some_and(serde_json::Value::is_object) => {
            let items: Vec<String> = items.iter().map(|item| format!("    {item}")).collect();
            format!("  \"{name}\": [\n{}\n  ]", items.join(",\n"))
        }
        _ => format!("  \"{name}\": {value}"),
    };
    let (own, usual) = (
        serde_json::json!(shape),
        serde_json::json!(Shape::default()),
    );
    let fields = own
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(name, value)| usual[name] != **value);
    let text = format!(
        "{{\n{}\n}}\n",
        fields.map(field).collect::<Vec<_>>().join(",\n")
    );
    std::fs::write(path, text).map_err(|error| Error::Write(path.into(), error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Scenario;

    #[test]
    fn a_shape_is_read_as_it_was_written() {
        let path =
            std::env::temp_dir().join(format!("mainstay-sim-{}-shape.json", std::process::id()));
        for seed in 1..=100 {
            let shape = Shape::draw(Scenario::Swarm, seed);
            write(&path, &shape).expect("writes");
            assert_eq!(
                format!("{:?}", read(&path).expect("reads")),
                format!("{shape:?}")
            );
        }
        std::fs::write(&path, r#"{"clocks": []}"#).expect("writes");
        assert!(
            read(&path)
                .expect_err("has no node")
                .to_string()
                .contains("`clocks` has 0 nodes")
        );
        std::fs::remove_file(path).expect("removes");
    }
}
