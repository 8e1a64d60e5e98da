//! Passes inline certificates and keys to code that reads files. A pipe stands in for the file, so no key touches a
//! disk.

use std::io::{self, PipeReader, Write};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::thread;

/// The path of a PEM file, or of a pipe that yields inline PEM text once.
pub struct Pem {
    path: PathBuf,
    /// What error messages call it: the path of a file, or a description of inline text.
    name: String,
    /// Keeps the pipe open, so that `path` stays valid.
    _pipe: Option<PipeReader>,
}

impl Pem {
    /// Uses `text` if it is not empty, otherwise `path`, and returns `None` if both are empty. `description` names
    /// inline text in error messages.
    pub fn new(path: &str, text: &str, description: &str) -> io::Result<Option<Self>> {
        if text.is_empty() && path.is_empty() {
            return Ok(None);
        }
        if text.is_empty() {
            return Ok(Some(Self {
                path: path.into(),
                name: path.to_owned(),
                _pipe: None,
            }));
        }

        // The text may exceed the pipe's buffer, so a thread writes it. If the text is never read, the write fails
        // when the reader is dropped, and the thread ends.
        let (reader, mut writer) = io::pipe()?;
        let text = text.to_owned();
        thread::spawn(move || drop(writer.write_all(text.as_bytes())));

        Ok(Some(Self {
            path: format!("/dev/fd/{}", reader.as_raw_fd()).into(),
            name: description.to_owned(),
            _pipe: Some(reader),
        }))
    }

    /// The path from which to read it.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Replaces the path in an error message by its name, since `/dev/fd/5` means nothing to a user.
    pub fn named(&self, sentence: &str) -> String {
        sentence.replace(&*self.path.to_string_lossy(), &self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_read_like_a_file() {
        let text = "x".repeat(200_000);
        let pem = Pem::new("", &text, "the text")
            .expect("pipes")
            .expect("is given");
        assert_eq!(std::fs::read_to_string(pem.path()).expect("reads"), text);
        assert_eq!(
            pem.named(&format!("{} is bad", pem.path().display())),
            "the text is bad"
        );
        assert!(Pem::new("", "", "nothing").expect("does nothing").is_none());
    }
}
