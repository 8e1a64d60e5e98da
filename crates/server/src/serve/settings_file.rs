//! The text of a file with settings. People save files in many ways; what marks itself is understood (a byte-order mark,
//! UTF-16), and the rest is named with its line and the cure.

use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::Path;

use crate::Failure;

/// More is no file with settings.
const LONGEST: u64 = 1 << 20;

/// Something that is wrong in a line; lines count from 1.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mistake {
    pub line: usize,
    pub what: String,
}

/// Reads the whole file.
pub fn read(path: &Path) -> Result<Vec<u8>, Failure> {
    let name = path.display();
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(LONGEST + 1).read_to_end(&mut bytes));
    match read.map_err(|error| (error.kind(), error)) {
        Ok(_) if bytes.len() as u64 > LONGEST => Err(format!(
            "{name} is larger than 1 MiB, so it is not a configuration file"
        )),
        Ok(_) => Ok(bytes),
        Err((ErrorKind::NotFound, _)) => {
            Err(format!("the configuration file {name} does not exist"))
        }
        Err((ErrorKind::IsADirectory, _)) => {
            Err(format!("{name} is a directory; name the file in it"))
        }
        Err((ErrorKind::PermissionDenied, _)) => Err(format!(
            "this user may not read the configuration file {name}"
        )),
        Err((_, error)) => Err(format!(
            "the configuration file {name} cannot be read: {error}"
        )),
    }
}

/// The characters of a file.
pub fn text(bytes: &[u8]) -> Result<String, Mistake> {
    let bytes =
        mainstay_base::text::to_utf8(bytes).unwrap_or_else(|lossy| lossy.into_bytes().into());
    match std::str::from_utf8(&bytes) {
        // As old programs end lines.
        Ok(text) if !text.contains('\n') => Ok(text.replace('\r', "\n")),
        Ok(text) => Ok(text.to_owned()),
        Err(error) => {
            let before = bytes.iter().take(error.valid_up_to());
            let line = 1 + before.filter(|byte| **byte == b'\n').count();
            Err(Mistake {
                line,
                what: "a character is not UTF-8; save the file as UTF-8".into(),
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_that_is_no_file_is_said() {
        let folder = tempfile::tempdir().expect("there is room");
        let said = read(folder.path()).expect_err("a directory");
        assert!(
            said.ends_with("is a directory; name the file in it"),
            "{said}"
        );
        let said = read(&folder.path().join("x")).expect_err("nothing");
        assert!(said.ends_with("does not exist"), "{said}");
    }
}
