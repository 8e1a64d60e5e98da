//! Connection settings from outside the command line: a file of profiles, and environment variables. Names and
//! precedence are those of the `temporal` command and the SDKs, so their configuration works here.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::Deserialize;

use super::error::{ClientError, ProfileError};
use super::flags::ConnectFlags;

/// Environment variables by name.
pub type Environment = BTreeMap<String, String>;

/// The profile that is used if none is named.
const DEFAULT: &str = "default";
pub const PROFILE: &str = "TEMPORAL_PROFILE";
pub const CONFIG_FILE: &str = "TEMPORAL_CONFIG_FILE";
pub const ADDRESS: &str = "TEMPORAL_ADDRESS";
pub const NAMESPACE: &str = "TEMPORAL_NAMESPACE";
/// Where a server on this machine keeps its data.
pub const DATA_DIR: &str = "MAINSTAY_DATA_DIR";
/// A variable with this prefix sets the header that the rest of its name spells.
const HEADER_PREFIX: &str = "TEMPORAL_GRPC_META_";

/// The settings for connecting to one server. An empty field is not set.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Profile {
    pub address: String,
    pub namespace: String,
    pub api_key: String,
    /// The `:authority` of calls, if it differs from the address.
    pub authority: String,
    /// Headers to add to every call.
    pub grpc_meta: BTreeMap<String, String>,
    /// If this is present, TLS is on unless [`Tls::disabled`] is set.
    pub tls: Option<Tls>,
}

/// The TLS settings of a profile. Each certificate and key is either a `…_path` or inline PEM `…_data`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Tls {
    pub disabled: bool,
    pub server_name: String,
    pub disable_host_verification: bool,
    pub server_ca_cert_path: String,
    pub server_ca_cert_data: String,
    pub client_cert_path: String,
    pub client_cert_data: String,
    pub client_key_path: String,
    pub client_key_data: String,
}

/// The contents of `temporal.toml`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct File {
    profile: BTreeMap<String, Profile>,
}

/// Applies a variable's value to a profile.
type Set = fn(&mut Profile, String);

/// The variables that override a profile, in the order in which they are applied. The last six are older names, which
/// win.
pub const VARIABLES: [(&str, Set); 19] = [
    (ADDRESS, |profile, value| profile.address = value),
    (NAMESPACE, |profile, value| profile.namespace = value),
    ("TEMPORAL_API_KEY", |profile, value| profile.api_key = value),
    ("TEMPORAL_CLIENT_AUTHORITY", |profile, value| {
        profile.authority = value
    }),
    ("TEMPORAL_TLS", |profile, value| {
        set_switch(&value, |on| profile.tls().disabled = !on)
    }),
    ("TEMPORAL_TLS_SERVER_NAME", |profile, value| {
        profile.tls().server_name = value
    }),
    (
        "TEMPORAL_TLS_DISABLE_HOST_VERIFICATION",
        |profile, value| {
            set_switch(&value, |on| profile.tls().disable_host_verification = on);
        },
    ),
    ("TEMPORAL_TLS_SERVER_CA_CERT_PATH", |profile, value| {
        profile.tls().trust_file(value)
    }),
    ("TEMPORAL_TLS_SERVER_CA_CERT_DATA", |profile, value| {
        profile.tls().trust_text(value)
    }),
    ("TEMPORAL_TLS_CLIENT_CERT_PATH", |profile, value| {
        profile.tls().set_cert_file(value)
    }),
    ("TEMPORAL_TLS_CLIENT_CERT_DATA", |profile, value| {
        profile.tls().set_cert_text(value)
    }),
    ("TEMPORAL_TLS_CLIENT_KEY_PATH", |profile, value| {
        profile.tls().set_key_file(value)
    }),
    ("TEMPORAL_TLS_CLIENT_KEY_DATA", |profile, value| {
        profile.tls().set_key_text(value)
    }),
    ("TEMPORAL_TLS_CA", |profile, value| {
        profile.tls().trust_file(value)
    }),
    ("TEMPORAL_TLS_CA_DATA", |profile, value| {
        profile.tls().trust_text(value)
    }),
    ("TEMPORAL_TLS_CERT", |profile, value| {
        profile.tls().set_cert_file(value)
    }),
    ("TEMPORAL_TLS_CERT_DATA", |profile, value| {
        profile.tls().set_cert_text(value)
    }),
    ("TEMPORAL_TLS_KEY", |profile, value| {
        profile.tls().set_key_file(value)
    }),
    ("TEMPORAL_TLS_KEY_DATA", |profile, value| {
        profile.tls().set_key_text(value)
    }),
];

/// Calls `set` if `text` is a boolean. Any other value is ignored.
fn set_switch(text: &str, set: impl FnOnce(bool)) {
    match text.to_ascii_lowercase().as_str() {
        "1" | "true" => set(true),
        "0" | "false" => set(false),
        _ => {}
    }
}

impl Tls {
    /// Trusts only the CAs in this file.
    pub fn trust_file(&mut self, path: String) {
        self.server_ca_cert_path = path;
        self.server_ca_cert_data.clear();
    }

    fn trust_text(&mut self, text: String) {
        self.server_ca_cert_path.clear();
        self.server_ca_cert_data = text;
    }

    /// Presents the client certificate in this file.
    pub fn set_cert_file(&mut self, path: String) {
        self.client_cert_path = path;
        self.client_cert_data.clear();
    }

    fn set_cert_text(&mut self, text: String) {
        self.client_cert_path.clear();
        self.client_cert_data = text;
    }

    /// Uses the private key in this file.
    pub fn set_key_file(&mut self, path: String) {
        self.client_key_path = path;
        self.client_key_data.clear();
    }

    fn set_key_text(&mut self, text: String) {
        self.client_key_path.clear();
        self.client_key_data = text;
    }
}

impl Profile {
    /// The TLS settings, to change them. If the profile has none, this creates them, which turns TLS on.
    pub fn tls(&mut self) -> &mut Tls {
        self.tls.get_or_insert_default()
    }

    /// Loads the profile that the flags or the environment name, or else the default profile if it exists, and applies
    /// the environment's variables to it.
    ///
    /// # Errors
    /// If the file cannot be read, or has no such profile.
    pub fn load(flags: &ConnectFlags, environment: &Environment) -> Result<Self, ClientError> {
        // The default file is used only if no other is named, and if this user can open it.
        let named_path = flags
            .config_file
            .clone()
            .or_else(|| said(environment, CONFIG_FILE).map(PathBuf::from));
        let path = named_path
            .or_else(|| default_file(environment).filter(|path| std::fs::File::open(path).is_ok()));
        // Only a file that the flag names must exist.
        let mut file = match &path {
            Some(path) => read(path, flags.config_file.is_some())?,
            None => File::default(),
        };

        let chosen = chosen(flags, environment);
        let mut profile = match (file.profile.remove(chosen.unwrap_or(DEFAULT)), chosen) {
            (Some(profile), _) => profile,
            (None, None) => Self::default(),
            (None, Some(name)) => return Err(no_profile(name, path, file).into()),
        };

        profile.apply(environment);
        Ok(profile)
    }

    /// Overrides the profile with the environment's variables.
    fn apply(&mut self, environment: &Environment) {
        for (name, set) in VARIABLES {
            let Some(value) = environment.get(name) else {
                continue;
            };

            // An empty variable clears its setting. An empty TLS variable is ignored, since it would turn TLS on.
            if value.is_empty() && name.starts_with("TEMPORAL_TLS") {
                continue;
            }
            set(self, value.clone());
        }

        for (name, value) in environment {
            let Some(name) = name.strip_prefix(HEADER_PREFIX) else {
                continue;
            };

            // The variable replaces every spelling of the header, and removes it if it is empty.
            self.grpc_meta
                .retain(|known, _| header(known) != header(name));
            if !value.is_empty() {
                self.grpc_meta.insert(header(name), value.clone());
            }
        }
    }
}

/// Normalizes a header's name to the form in which it is sent.
pub fn header(name: &str) -> String {
    name.to_ascii_lowercase().replace('_', "-")
}

/// The name of the profile that a flag or a variable selects.
pub fn chosen<'a>(flags: &'a ConnectFlags, environment: &'a Environment) -> Option<&'a str> {
    flags
        .profile
        .as_deref()
        .or_else(|| said(environment, PROFILE))
}

/// The value of a variable, unless it is unset or empty.
pub fn said<'a>(environment: &'a Environment, name: &str) -> Option<&'a str> {
    environment
        .get(name)
        .map(String::as_str)
        .filter(|value| !value.is_empty())
}

/// The file that `temporal config` writes by default.
fn default_file(environment: &Environment) -> Option<PathBuf> {
    let home = || said(environment, "HOME").map(PathBuf::from);
    let folder = if cfg!(target_os = "macos") {
        home()?.join("Library/Application Support")
    } else {
        said(environment, "XDG_CONFIG_HOME")
            .map(PathBuf::from)
            .or_else(|| Some(home()?.join(".config")))?
    };
    Some(folder.join("temporalio/temporal.toml"))
}

/// Reads a file of profiles. A missing file counts as empty, unless it `must_exist`.
fn read(path: &Path, must_exist: bool) -> Result<File, ProfileError> {
    let text = match std::fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound && !must_exist => {
            return Ok(File::default());
        }
        Err(source) => {
            return Err(ProfileError::Unreadable {
                path: path.to_path_buf(),
                source,
            });
        }
    };

    toml::from_str(&text).map_err(|error| {
        let line = error.span().map_or(1, |span| {
            text[..span.start.min(text.len())].lines().count().max(1)
        });
        ProfileError::Malformed {
            path: path.to_path_buf(),
            line,
            reason: error.message().to_owned(),
        }
    })
}

/// The error for a profile that `file` does not have.
fn no_profile(name: &str, path: Option<PathBuf>, file: File) -> ProfileError {
    let name = name.to_owned();
    let known: Vec<String> = file.profile.into_keys().collect();

    // A single profile with an empty name leaves nothing to list.
    if known.iter().all(String::is_empty) {
        ProfileError::NoProfiles { name, path }
    } else {
        ProfileError::UnknownProfile { name, path, known }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn environment(pairs: &[(&str, &str)]) -> Environment {
        pairs
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect()
    }

    const FILE: &str = r#"
        [profile.default]
        address = "here:1"
        [profile.prod]
        address = "there:2"
        namespace = "billing"
        api_key = "secret"
        future = 7
        [profile.prod.tls]
        server_ca_cert_path = "ca.crt"
        [profile.prod.grpc_meta]
        some_header = "x"
        [profile.prod.codec]
        endpoint = "http://codec"
    "#;

    #[test]
    fn a_profile_made_for_temporal_is_read_and_the_environment_counts_more() {
        let folder = tempfile::tempdir().expect("a directory");
        let path = folder.path().join("temporal.toml");
        std::fs::write(&path, FILE).expect("writes");
        let flags = |profile: Option<&str>| ConnectFlags {
            profile: profile.map(Into::into),
            config_file: Some(path.clone()),
            ..ConnectFlags::default()
        };
        let default = Profile::load(&flags(None), &Environment::new()).expect("loads");
        assert_eq!(
            (default.address.as_str(), default.tls.is_some()),
            ("here:1", false)
        );
        let said = environment(&[
            ("TEMPORAL_NAMESPACE", "other"),
            ("TEMPORAL_TLS_CA_DATA", "PEM"),
            ("TEMPORAL_GRPC_META_SOME_HEADER", "y"),
            ("TEMPORAL_PROFILE", "default"),
        ]);
        let prod = Profile::load(&flags(Some("prod")), &said).expect("loads");
        assert_eq!(
            (prod.address.as_str(), prod.namespace.as_str()),
            ("there:2", "other")
        );
        assert_eq!(
            prod.grpc_meta,
            [("some-header".to_owned(), "y".to_owned())].into()
        );
        let tls = prod.tls.expect("has");
        assert_eq!(
            (
                tls.server_ca_cert_path.as_str(),
                tls.server_ca_cert_data.as_str()
            ),
            ("", "PEM")
        );
        let missing = Profile::load(&flags(Some("prd")), &Environment::new())
            .expect_err("has none")
            .to_string();
        assert!(missing.ends_with("there are default, prod"), "{missing}");
    }

    #[test]
    fn a_broken_file_is_named_with_its_line_and_without_its_secrets() {
        let folder = tempfile::tempdir().expect("a directory");
        let path = folder.path().join("temporal.toml");
        std::fs::write(&path, "[profile.a]\napi_key = \"secret\n").expect("writes");
        let flags = ConnectFlags {
            config_file: Some(path),
            ..ConnectFlags::default()
        };
        let sentence = Profile::load(&flags, &Environment::new())
            .expect_err("is broken")
            .to_string();
        assert!(
            sentence.contains("temporal.toml, line 2: ") && !sentence.contains("secret"),
            "{sentence}"
        );
    }

    #[test]
    fn an_empty_variable_turns_nothing_on() {
        let mut profile = Profile::default();
        profile.apply(&environment(&[
            ("TEMPORAL_TLS_SERVER_NAME", ""),
            ("TEMPORAL_TLS", "perhaps"),
        ]));
        assert!(profile.tls.is_none());
        profile.apply(&environment(&[("TEMPORAL_TLS", "False")]));
        assert!(profile.tls.is_some_and(|tls| tls.disabled));
    }
}
