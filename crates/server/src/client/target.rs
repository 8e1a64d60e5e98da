//! Flags, environment and profile together: where a server is, and how it is spoken to.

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

const PORT: u16 = 7233;

/// A server, and the way to it.
#[derive(Clone)]
pub struct Target {
    pub(super) way: Way,
    pub(super) headers: Headers,
    /// The value of the `authorization` header.
    pub(super) authorization: Option<String>,
    /// How the server is called, if not by its address.
    pub(super) authority: String,
    namespace: String,
}

#[derive(Clone)]
pub(super) enum Way {
    /// The socket in a data directory on this machine.
    Socket(PathBuf),
    Network(Address, Option<Box<Secure>>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Address {
    /// Without brackets.
    pub host: String,
    pub port: u16,
}

/// TLS, and what it was made of.
#[derive(Clone)]
pub(super) struct Secure {
    pub client: Client,
    pub said: Tls,
}

impl Target {
    /// From what was typed, what the environment says, and a profile. `namespace` is the one that was typed.
    ///
    /// # Errors
    /// A sentence about what cannot be used.
    pub fn new(flags: &ConnectFlags, namespace: Option<&str>) -> Result<Self, ClientError> {
        let texts = std::env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        });
        Self::of(flags, namespace, &texts.collect())
    }

    /// A server that listens at an address without TLS and asks for no credentials.
    ///
    /// # Errors
    /// If it is no address.
    pub fn plain(address: &str) -> Result<Self, ClientError> {
        Ok(Self::over(
            Way::Network(Address::parse(address)?, None),
            LOCAL_NAMESPACE.to_owned(),
        ))
    }

    /// The server of a profile alone, whatever flags and variables say of another; and the namespace that the profile names.
    ///
    /// # Errors
    /// A sentence about what cannot be used.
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

    /// A second server of a command. It gets no credentials from the variables or the default profile, which are for the first.
    ///
    /// # Errors
    /// A sentence about what cannot be used.
    pub fn second(flags: &ConnectFlags) -> Result<Self, ClientError> {
        Self::of(
            flags,
            None,
            &if flags.profile.is_some() {
                profile_variables()
            } else {
                Environment::default()
            },
        )
    }

    fn over(way: Way, namespace: String) -> Self {
        Self {
            way,
            namespace,
            headers: Headers::default(),
            authorization: None,
            authority: String::new(),
        }
    }

    pub(super) fn of(
        flags: &ConnectFlags,
        namespace: Option<&str>,
        environment: &Environment,
    ) -> Result<Self, ClientError> {
        let profile = Profile::load(flags, environment)?;
        let typed = flags.address.as_ref().and_then(FlagValue::typed);
        let namespace = namespace.unwrap_or(&profile.namespace);
        let namespace = if namespace.is_empty() {
            LOCAL_NAMESPACE
        } else {
            namespace
        }
        .to_owned();
        let has_address = typed.is_some()
            || profile::said(environment, profile::ADDRESS).is_some()
            || profile::chosen(flags, environment).is_some() && !profile.address.is_empty();
        let near = profile::said(environment, profile::DATA_DIR)
            .filter(|_| !has_address)
            .map(PathBuf::from);
        if let Some(directory) = flags.data_dir.clone().or(near) {
            return Ok(Self::over(Way::Socket(directory), namespace));
        }
        let address = [typed.unwrap_or_default(), &profile.address, LOCAL]
            .into_iter()
            .find(|text| !text.is_empty());
        let address =
            Address::parse(&address.unwrap_or(LOCAL).replace("${namespace}", &namespace))?;
        let key = flags
            .api_key
            .as_ref()
            .unwrap_or(&profile.api_key)
            .trim()
            .to_owned();
        let secure = match tls(flags, &profile, !key.is_empty()) {
            Some(said) => Some(Box::new(Secure {
                client: said.client(Verify::All, HTTP_2)?,
                said,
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

    fn add_key(&mut self, key: &str) -> Result<(), ClientError> {
        if is_api_key(key) {
            ApiKey::parse(key).map_err(ClientError::MalformedKey)?;
        }
        let value = format!("Bearer {key}");
        self.add_header("authorization", &value)?;
        self.authorization = Some(value);
        Ok(())
    }

    fn add_header(&mut self, name: &str, value: &str) -> Result<(), ClientError> {
        let parsed = AsciiMetadataKey::from_bytes(name.as_bytes());
        let parsed = parsed.map_err(|_| ClientError::InvalidHeaderName {
            name: name.to_owned(),
        })?;
        let mut value =
            AsciiMetadataValue::try_from(value).map_err(|_| ClientError::InvalidHeaderValue {
                name: name.to_owned(),
            })?;
        value.set_sensitive(true);
        self.headers.add(parsed, value);
        Ok(())
    }

    /// The namespace that was named somewhere, or `default`.
    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    /// The address over the network, and whether TLS is spoken there; none for a socket on this machine.
    pub fn address(&self) -> Option<(String, bool)> {
        match &self.way {
            Way::Network(address, secure) => Some((address.to_string(), secure.is_some())),
            Way::Socket(_) => None,
        }
    }
}

/// Those that say where the file of profiles is.
fn profile_variables() -> Environment {
    let kept = ["HOME", "XDG_CONFIG_HOME", "TEMPORAL_CONFIG_FILE"];
    kept.into_iter()
        .filter_map(|name| Some((name.to_owned(), std::env::var(name).ok()?)))
        .collect()
}

/// How TLS is spoken, if it is. What was typed counts more than the profile; a key turns TLS on.
fn tls(flags: &ConnectFlags, profile: &Profile, has_key: bool) -> Option<Tls> {
    let mut all = Profile {
        tls: profile.tls.clone(),
        ..Profile::default()
    };
    type SetText = fn(&mut Tls, String);
    let texts: [(&Option<String>, SetText); 4] = [
        (&flags.tls_ca_path, Tls::trust_file),
        (&flags.tls_cert_path, Tls::set_cert_file),
        (&flags.tls_key_path, Tls::set_key_file),
        (&flags.tls_server_name, |tls, name| tls.server_name = name),
    ];
    let typed = texts
        .iter()
        .filter_map(|(text, set)| Some(((*text).clone()?, set)));
    for (text, set) in typed {
        set(all.tls(), text);
        all.tls().disabled = false;
    }
    if flags.tls_disable_host_verification {
        all.tls().disable_host_verification = true;
    }
    match flags.tls {
        Some(on) => all.tls().disabled = !on,
        None if has_key => drop(all.tls()),
        None => {}
    }
    all.tls.filter(|tls| !tls.disabled)
}

impl Tls {
    /// A client that speaks so. `verify` may ask for less than the profile does.
    pub(super) fn client(
        &self,
        verify: Verify,
        protocol: &'static [u8],
    ) -> Result<Client, ClientError> {
        let failed = ClientError::PemPipe;
        let authorities = Pem::new(
            &self.server_ca_cert_path,
            &self.server_ca_cert_data,
            "the CA certificate",
        );
        let certificate = Pem::new(
            &self.client_cert_path,
            &self.client_cert_data,
            "your certificate",
        );
        let key = Pem::new(
            &self.client_key_path,
            &self.client_key_data,
            "the key of your certificate",
        );
        let (authorities, certificate, key) = (
            authorities.map_err(failed)?,
            certificate.map_err(failed)?,
            key.map_err(failed)?,
        );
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
            let given = [authorities, certificate, key].into_iter().flatten();
            let reason = given.fold(problem, |sentence, pem| pem.named(&sentence));
            ClientError::InvalidTlsFiles { reason }
        })
    }
}

impl Address {
    pub fn parse(text: &str) -> Result<Self, ClientError> {
        let wrong = || ClientError::InvalidAddress {
            text: text.to_owned(),
        };
        let (host, port) = match text.rsplit_once(':') {
            Some((host, port)) if !host.contains(':') || host.ends_with(']') => {
                (host, port.parse().map_err(|_| wrong())?)
            }
            _ => (text, PORT),
        };
        let host = host.trim_matches(['[', ']']);
        let is_host = |c: char| c.is_alphanumeric() || "-._:%".contains(c);
        if host.is_empty() || !host.chars().all(is_host) {
            return Err(wrong());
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
