//! Validated environment variables for object stores. The library panics on values that are invalid in a URL or a
//! header, so they are rejected here.

use url::Url;

use crate::Variable;

/// Reads variables. Each method takes several names and tries them in order: the first that is not empty wins.
#[derive(Clone, Copy)]
pub(crate) struct Environment<'a>(pub(crate) Variable<'a>);

impl Environment<'_> {
    /// The name and the value of the first variable that is set. A value that came from a file loses its line ending.
    fn find<'a>(self, names: &[&'a str]) -> Option<(&'a str, String)> {
        names.iter().find_map(|name| {
            let value = (self.0)(name)?;
            let value = value.trim_end_matches(['\r', '\n']);
            (!value.is_empty()).then(|| (*name, value.to_owned()))
        })
    }

    /// A value that may be any text, such as a password or the path of a file.
    pub(crate) fn text(self, names: &[&str]) -> Option<String> {
        self.find(names).map(|(_, value)| value)
    }

    /// A value that becomes part of a header, and so must be printable ASCII.
    pub(crate) fn plain_text(self, names: &[&str]) -> Result<Option<String>, String> {
        self.made_of(|c| matches!(c, ' '..='~'), names)
    }

    /// A value that becomes part of a URL, such as a region or an account.
    pub(crate) fn name(self, names: &[&str]) -> Result<Option<String>, String> {
        self.made_of(is_part_of_name, names)
    }

    /// A value whose characters must all satisfy `is_part`. The error names the variable, never its value.
    fn made_of(self, is_part: fn(char) -> bool, names: &[&str]) -> Result<Option<String>, String> {
        match self.find(names) {
            Some((name, value)) if !value.chars().all(is_part) => {
                Err(format!("{name} contains invalid characters"))
            }
            variable => Ok(variable.map(|(_, value)| value)),
        }
    }

    /// The URL of a custom endpoint, without a trailing slash.
    pub(crate) fn endpoint(self, names: &[&str]) -> Result<Option<String>, String> {
        let Some((name, value)) = self.find(names) else {
            return Ok(None);
        };

        match Url::parse(&value) {
            Ok(url) if ["http", "https"].contains(&url.scheme()) => {
                Ok(Some(url.as_str().trim_end_matches('/').to_owned()))
            }
            _ => Err(format!("{name} is not a valid URL; use https://host")),
        }
    }
}

/// Whether a character can be in the name of a bucket, an account or a region.
pub(crate) fn is_part_of_name(c: char) -> bool {
    c.is_ascii_alphanumeric() || "-_.$".contains(c)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_can_be_part_of_a_request_is_taken() {
        let said =
            |value: &'static str| move |name: &str| (name == "NAME").then(|| value.to_owned());
        let name = |value| Environment(&said(value)).name(&["OTHER", "NAME"]);
        assert_eq!(
            (name("\n"), name("eu-1\r\n")),
            (Ok(None), Ok(Some("eu-1".to_owned())))
        );
        let text = |value| Environment(&said(value)).plain_text(&["NAME"]);
        assert_eq!(text("a key@host"), Ok(Some("a key@host".to_owned())));
        for wrong in [name("<region>"), name("a/b"), text("ä"), text("a\nb")] {
            assert_eq!(wrong, Err("NAME contains invalid characters".to_owned()));
        }
        let endpoint = |value| Environment(&said(value)).endpoint(&["NAME"]);
        for (value, address) in [
            ("http://[::1]:1/a/", "http://[::1]:1/a"),
            ("https://gs.test", "https://gs.test"),
        ] {
            assert_eq!(endpoint(value), Ok(Some(address.to_owned())));
        }
        for wrong in [
            "127.0.0.1:1",
            "localhost:1",
            "https://",
            "mailto:x",
            "http://a b",
            "http://1.2.3.4.5",
        ] {
            assert!(
                endpoint(wrong).is_err_and(|reason| reason.starts_with("NAME is not a valid URL")),
                "{wrong}"
            );
        }
    }
}
