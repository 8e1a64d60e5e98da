//! Certificates and keys that were given as text, for code that reads files. No key touches a disk for it.

use std::io::{self, PipeReader, Write};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::thread;

/// A file, or a text that can be read like one, once.
pub struct Pem {
    path: PathBuf,
    /// What stands for the path in a sentence.
    name: String,
    _text: Option<PipeReader>,
}

impl Pem {
    /// Of a path and a text, at most one of which is given. `what` the text is, for a sentence.
    pub fn new(path: &str, text: &str, what: &str) -> io::Result<Option<Self>> {
        if text.is_empty() {
            let file = || Self {
                path: path.into(),
                name: path.to_owned(),
                _text: None,
            };
            return Ok((!path.is_empty()).then(file));
        }
        let (reader, mut writer) = io::pipe()?;
        let text = text.to_owned();
        // A pipe holds little; if nobody reads, the writer ends with the reader.
        thread::spawn(move || drop(writer.write_all(text.as_bytes())));
        let path = format!("/dev/fd/{}", reader.as_raw_fd()).into();
        Ok(Some(Self {
            path,
            name: what.to_owned(),
            _text: Some(reader),
        }))
    }

    /// Where to read it.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// A sentence that names the path, for people.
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
