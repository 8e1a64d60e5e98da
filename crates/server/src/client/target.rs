//! Combines flags, environment and profile into a server's address, its TLS settings and the credentials for it.

use std::fmt;
use std::path::PathBuf;

use mainstay_access::{ApiKey, is_api_key};
use mainstay_load_generator::Headers;
use mainstay_tls::{Client, ClientOptions, HTTP_2, Pair, Verify};
use tonic::metadata::{AsciiMetadataKey, AsciiMetadataValue};

use super::error::ClientError;
use super::flags::{ConnectFlags, FlagValue};
use super::pem::Pem;
use super::profile::{self, Environment, Profile, Tls};
use super::{LOCAL, LOCAL_NAMESPACE};

/// The port of an address that names none.
const DEFAULT_PORT: u16 = 7233;

/// A server to connect to, with all that a connection needs.
#[derive(Clone)]
pub struct Target {
    pub(super) way: Way,
    /// The headers that are added to every call.
    pub(super) headers: Headers,
    /// The value of the `authorization` header.
    pub(super) authorization: Option<String>,
    /// The `:authority` of calls. If it is empty, the address is used.
    pub(super) authority: String,
    namespace: String,
}

/// The transport to a server.
#[derive(Clone)]
pub(super) enum Way {
    /// The socket in a data directory on this machine.
    Socket(PathBuf),
    /// TCP, with TLS or without.
    Network(Address, Option<Box<Secure>>),
}

/// A host and a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Address {
    /// A name or an IP address. An IPv6 address has no brackets here.
    pub host: String,
    pub port: u16,
}

/// A TLS client, and the settings from which it was built. Error messages quote them.
#[derive(Clone)]
pub(super) struct Secure {
    pub client: Client,
    pub settings: Tls,
}

impl Target {
    /// The server that the flags, the environment and a profile name, in this order of precedence. `namespace` is the
    /// one from the command line.
    ///
    /// # Errors
    /// If the profile, the address, the API key, a header or a TLS file cannot be used.
    pub fn new(flags: &ConnectFlags, namespace: Option<&str>) -> Result<Self, ClientError> {
        let variables = std::env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        });
        Self::of(flags, namespace, &variables.collect())
    }

    /// A server that listens at an address without TLS and asks for no credentials.
    ///
    /// # Errors
    /// If the address is malformed.
    pub fn plain(address: &str) -> Result<Self, ClientError> {
        Ok(Self::over(
            Way::Network(Address::parse(address)?, None),
            LOCAL_NAMESPACE.to_owned(),
        ))
    }

    /// The server and the namespace of the profile `name`, ignoring the flags and variables that describe another
    /// server.
    ///
    /// # Errors
    /// As for [`Self::new`].
    pub fn of_profile(
        flags: &ConnectFlags,
        name: &str,
    ) -> Result<(Self, Option<String>), ClientError> {
        let flags = ConnectFlags {
            profile: Some(name.into()),
            config_file: flags.config_file.clone(),
            ..ConnectFlags::default()
        };
        let environment = profile_variables();

        let namespace = Some(Profile::load(&flags, &environment)?.namespace)
            .filter(|namespace| !namespace.is_empty());
        Ok((Self::of(&flags, None, &environment)?, namespace))
    }

    /// A command's second server. It gets no credentials from the environment or the default profile, which are meant
    /// for the first.
    ///
    /// # Errors
    /// As for [`Self::new`].
    pub fn second(flags: &ConnectFlags) -> Result<Self, ClientError> {
        let environment = if flags.profile.is_some() {
            profile_variables()
        } else {
            Environment::default()
        };
        Self::of(flags, None, &environment)
    }

    /// A target without credentials or headers.
    fn over(way: Way, namespace: String) -> Self {
        Self {
            way,
            namespace,
            headers: Headers::default(),
            authorization: None,
            authority: String::new(),
        }
    }

    /// Builds the target from the flags, the variables of `environment` and the profile, in that order of precedence.
    /// `namespace` is the value of the command's flag, if it has one. It does not connect.
    pub(super) fn of(
        flags: &ConnectFlags,
        namespace: Option<&str>,
        environment: &Environment,
    ) -> Result<Self, ClientError> {
        let profile = Profile::load(flags, environment)?;
        let namespace = match namespace.unwrap_or(&profile.namespace) {
            "" => LOCAL_NAMESPACE.to_owned(),
            namespace => namespace.to_owned(),
        };

        // The admin socket in a data directory needs no address, TLS or API key.
        if let Some(directory) = socket_directory(flags, &profile, environment) {
            return Ok(Self::over(Way::Socket(directory), namespace));
        }

        let typed_address = flags.address.as_ref().and_then(FlagValue::typed);
        let address = [typed_address.unwrap_or_default(), &profile.address]
            .into_iter()
            .find(|text| !text.is_empty())
            .unwrap_or(LOCAL);
        let address = Address::parse(&address.replace("${namespace}", &namespace))?;

        let key = flags
            .api_key
            .as_ref()
            .unwrap_or(&profile.api_key)
            .trim()
            .to_owned();
        let secure = match tls_settings(flags, &profile, !key.is_empty()) {
            Some(settings) => Some(Box::new(Secure {
                client: settings.client(Verify::All, HTTP_2)?,
                settings,
            })),
            None => None,
        };

        let mut target = Self {
            authority: profile.authority,
            ..Self::over(Way::Network(address, secure), namespace)
        };
        for (name, value) in profile.grpc_meta {
            target.add_header(&profile::header(&name), &value)?;
        }
        if !key.is_empty() {
            target.add_key(&key)?;
        }
        Ok(target)
    }

    /// Sends an API key or a JWT as the bearer token of every call.
    fn add_key(&mut self, key: &str) -> Result<(), ClientError> {
        // A Mainstay key that was copied wrongly is recognized here, so the user learns more than that it is unknown.
        if is_api_key(key) {
            ApiKey::parse(key).map_err(ClientError::MalformedKey)?;
        }

        let value = format!("Bearer {key}");
        self.add_header("authorization", &value)?;
        self.authorization = Some(value);
        Ok(())
    }

    fn add_header(&mut self, name: &str, value: &str) -> Result<(), ClientError> {
        let key = AsciiMetadataKey::from_bytes(name.as_bytes());
        let key = key.map_err(|_| ClientError::InvalidHeaderName {
            name: name.to_owned(),
        })?;
        let mut value = AsciiMetadataValue::try_from(value.as_bytes()).map_err(|_| {
            ClientError::InvalidHeaderValue {
                name: name.to_owned(),
            }
        })?;

        value.set_sensitive(true);
        self.headers.add(key, value);
        Ok(())
    }

    /// The namespace from the command line, the environment or the profile; otherwise `default`.
    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    /// The server's network address, and whether the target uses TLS. Returns `None` for an admin socket.
    pub fn address(&self) -> Option<(String, bool)> {
        match &self.way {
            Way::Network(address, secure) => Some((address.to_string(), secure.is_some())),
            Way::Socket(_) => None,
        }
    }
}

/// The data directory through whose admin socket to connect, if any.
///
/// `--data-dir` always counts. `MAINSTAY_DATA_DIR` yields to an address that the user has given, but not to the address
/// of the default profile.
fn socket_directory(
    flags: &ConnectFlags,
    profile: &Profile,
    environment: &Environment,
) -> Option<PathBuf> {
    if let Some(directory) = &flags.data_dir {
        return Some(directory.clone());
    }

    let is_in_flag = flags.address.as_ref().and_then(FlagValue::typed).is_some();
    let is_in_variable = profile::said(environment, profile::ADDRESS).is_some();
    let is_in_chosen_profile =
        profile::chosen(flags, environment).is_some() && !profile.address.is_empty();
    if is_in_flag || is_in_variable || is_in_chosen_profile {
        return None;
    }

    profile::said(environment, profile::DATA_DIR).map(PathBuf::from)
}

/// The part of the environment that locates the file of profiles.
fn profile_variables() -> Environment {
    ["HOME", "XDG_CONFIG_HOME", "TEMPORAL_CONFIG_FILE"]
        .into_iter()
        .filter_map(|name| Some((name.to_owned(), std::env::var(name).ok()?)))
        .collect()
}

/// The profile's TLS settings with the flags applied to them, or `None` if TLS is off.
fn tls_settings(flags: &ConnectFlags, profile: &Profile, has_key: bool) -> Option<Tls> {
    type SetText = fn(&mut Tls, String);

    let mut settings = profile.tls.clone();

    // Each of these flags turns TLS on, even if the profile has disabled it.
    let text_flags: [(&Option<String>, SetText); 4] = [
        (&flags.tls_ca_path, Tls::trust_file),
        (&flags.tls_cert_path, Tls::set_cert_file),
        (&flags.tls_key_path, Tls::set_key_file),
        (&flags.tls_server_name, |tls, name| tls.server_name = name),
    ];
    for (text, set) in text_flags {
        if let Some(text) = text {
            let tls = settings.get_or_insert_default();
            set(tls, text.clone());
            tls.disabled = false;
        }
    }
    if flags.tls_disable_host_verification {
        settings.get_or_insert_default().disable_host_verification = true;
    }

    // `--tls` has the last word. Without it, an API key turns TLS on unless the profile has disabled it.
    match flags.tls {
        Some(is_on) => settings.get_or_insert_default().disabled = !is_on,
        None if has_key && settings.is_none() => settings = Some(Tls::default()),
        None => {}
    }

    settings.filter(|tls| !tls.disabled)
}

impl Tls {
    /// Builds a TLS client for the ALPN `protocol`. It verifies the server as `verify` says, unless these settings
    /// disable verification.
    pub(super) fn client(
        &self,
        verify: Verify,
        protocol: &'static [u8],
    ) -> Result<Client, ClientError> {
        let pem = |path, text, description| {
            Pem::new(path, text, description).map_err(ClientError::PemPipe)
        };
        let authorities = pem(
            &self.server_ca_cert_path,
            &self.server_ca_cert_data,
            "the CA certificate",
        )?;
        let certificate = pem(
            &self.client_cert_path,
            &self.client_cert_data,
            "your certificate",
        )?;
        let key = pem(
            &self.client_key_path,
            &self.client_key_data,
            "the key of your certificate",
        )?;

        let pair = match (&certificate, &key) {
            (Some(certificate), Some(key)) => Some(Pair {
                certificate: certificate.path().into(),
                key: key.path().into(),
            }),
            (None, None) => None,
            (Some(_), None) => return Err(ClientError::CertificateWithoutKey),
            (None, Some(_)) => return Err(ClientError::KeyWithoutCertificate),
        };
        let options = ClientOptions {
            ca_file: authorities.as_ref().map(|pem| pem.path().into()),
            pair,
            server_name: Some(self.server_name.clone()).filter(|name| !name.is_empty()),
            verify: if self.disable_host_verification {
                Verify::Nothing
            } else {
                verify
            },
            protocols: vec![protocol],
        };

        Client::new(&options).map_err(|problem| {
            let pems = [authorities, certificate, key].into_iter().flatten();
            let reason = pems.fold(problem, |sentence, pem| pem.named(&sentence));
            ClientError::InvalidTlsFiles { reason }
        })
    }
}

impl Address {
    /// Parses `HOST:PORT`, `[IPV6]:PORT`, or a host alone.
    pub fn parse(text: &str) -> Result<Self, ClientError> {
        let invalid = || ClientError::InvalidAddress {
            text: text.to_owned(),
        };

        let (host, port) = match text.rsplit_once(':') {
            // The last colon of an IPv6 address without brackets does not begin a port.
            Some((host, port)) if !host.contains(':') || host.ends_with(']') => {
                (host, port.parse().map_err(|_| invalid())?)
            }
            _ => (text, DEFAULT_PORT),
        };

        let host = host.trim_matches(['[', ']']);
        let is_host_character = |c: char| c.is_alphanumeric() || "-._:%".contains(c);
        if host.is_empty() || !host.chars().all(is_host_character) {
            return Err(invalid());
        }
        Ok(Self {
            host: host.to_owned(),
            port,
        })
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') {
            write!(f, "[{host}]:{port}")
        } else {
            write!(f, "{host}:{port}")
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.way {
            Way::Network(address, _) => address.fmt(f),
            Way::Socket(directory) => write!(f, "the server of {}", directory.display()),
        }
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

    fn target(flags: &ConnectFlags, pairs: &[(&str, &str)]) -> Result<Target, String> {
        Target::of(flags, None, &environment(pairs)).map_err(|error| error.to_string())
    }

    fn reached(flags: &ConnectFlags, pairs: &[(&str, &str)]) -> (String, bool) {
        let target = target(flags, pairs).unwrap_or_else(|problem| panic!("{problem}"));
        let has_tls = target.address().is_some_and(|(_, tls)| tls);
        (target.to_string(), has_tls)
    }

    const KEY: &str = "a token of an identity provider";

    #[test]
    fn a_key_turns_tls_on_unless_somebody_says_otherwise() {
        let none = ConnectFlags::default();
        let plain = ConnectFlags {
            tls: Some(false),
            ..ConnectFlags::default()
        };
        assert_eq!(reached(&none, &[]), (LOCAL.into(), false));
        assert_eq!(
            reached(&none, &[("TEMPORAL_API_KEY", KEY)]),
            (LOCAL.into(), true)
        );
        assert_eq!(
            reached(&plain, &[("TEMPORAL_API_KEY", KEY)]),
            (LOCAL.into(), false)
        );
        assert_eq!(
            reached(
                &none,
                &[("TEMPORAL_API_KEY", KEY), ("TEMPORAL_TLS", "false")]
            ),
            (LOCAL.into(), false)
        );
        assert_eq!(
            reached(&none, &[("TEMPORAL_TLS", "1")]),
            (LOCAL.into(), true)
        );
    }

    #[test]
    fn the_data_directory_counts_if_nobody_names_an_address() {
        let none = ConnectFlags::default();
        let near = ("MAINSTAY_DATA_DIR", "/data");
        assert_eq!(reached(&none, &[near]).0, "the server of /data");
        assert_eq!(
            reached(&none, &[near, ("TEMPORAL_ADDRESS", "a:1")]).0,
            "a:1"
        );
        let typed = ConnectFlags {
            data_dir: Some("/other".into()),
            ..ConnectFlags::default()
        };
        assert_eq!(
            reached(&typed, &[near, ("TEMPORAL_ADDRESS", "a:1")]).0,
            "the server of /other"
        );
    }

    #[test]
    fn a_damaged_key_is_found_before_anybody_is_asked() {
        let key = ApiKey::new([1, 2, 3]).reveal();
        let problem =
            |key: &str| target(&ConnectFlags::default(), &[("TEMPORAL_API_KEY", key)]).map(drop);
        assert_eq!(problem(&format!(" {key}\n")), Ok(()));
        assert!(
            problem(&key[..40])
                .is_err_and(|text| text.contains("it is truncated") && !text.contains(&key[..40]))
        );
    }

    #[test]
    fn addresses_are_read_as_people_write_them() {
        let read = |text: &str| {
            Address::parse(text)
                .map(|address| address.to_string())
                .map_err(|error| error.to_string())
        };
        for (text, address) in [
            ("a.example:1", "a.example:1"),
            ("a", "a:7233"),
            ("[::1]:5", "[::1]:5"),
            ("::1", "[::1]:7233"),
        ] {
            assert_eq!(read(text).as_deref(), Ok(address));
        }
        for wrong in ["", "http://a:1", "a:port", "a b:1", "user@a:1"] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }
}
