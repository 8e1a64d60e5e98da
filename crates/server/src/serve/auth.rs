//! Authentication settings: the flags, the files that they name, and the audit log.
//!
//! The files are reloaded when they change. An invalid one is rejected and the old settings stay, so a typo locks
//! no caller out.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use mainstay_access::rules::{JwtSettings, RuleError, Rules};
use mainstay_frontend::auth::{AuditSink, AuthConfig};
use mainstay_login::admin_keys::AdminKeys;
use mainstay_login::authenticator::{InvalidSetting, Login};
use mainstay_runtime::{AsyncRuntime, Runtime};
use mainstay_runtime_tokio::TokioRuntime;
use thiserror::Error;

use super::audit::{AuditError, AuditLevel, AuditLog};
use super::reload::Reload;
use crate::durations;

/// How often the server checks whether a JWKS refresh is due.
const REFRESH_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Why the authentication settings cannot be used.
#[derive(Debug, Error)]
pub enum AuthSetupError {
    #[error(transparent)]
    Audit(#[from] AuditError),
    #[error("{flag} {path} cannot be read: {source}")]
    Unreadable {
        flag: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error("--access-rules {path}, {source}")]
    InvalidRules { path: PathBuf, source: RuleError },
    #[error("--admin-key-hash {path}, {reason}")]
    InvalidAdminKeys { path: PathBuf, reason: String },
    #[error("{flag} configures JWTs, but no JWKS URL is given; add --jwt-key-source")]
    NoKeySource { flag: &'static str },
    #[error("--jwt-refresh {text} is not a duration; write it as 10m or 1h")]
    InvalidRefresh { text: String },
    #[error("{flag}: {reason}")]
    InvalidJwtFlag { flag: &'static str, reason: String },
    /// A setting in the `[jwt]` table of the rules is invalid.
    #[error("--access-rules {path}, line {line}: {name}: {reason}")]
    InvalidJwtSetting {
        path: PathBuf,
        line: usize,
        name: &'static str,
        reason: String,
    },
    /// The authenticator rejects the settings that apply without any flag.
    #[error("{reason}")]
    InvalidDefaults { reason: String },
    /// A reload found both files invalid.
    #[error("{rules}; {admin_keys}")]
    BothFiles {
        rules: Box<Self>,
        admin_keys: Box<Self>,
    },
}

/// Flags of both start commands.
#[derive(Clone, Debug, Default, Args)]
pub struct AuthFlags {
    /// A file of rules that map JWTs and client certificates to roles (RBAC). Reloaded when it changes.
    #[arg(long, value_name = "FILE")]
    pub access_rules: Option<PathBuf>,
    /// The JWKS URL with the signing keys of your identity provider: https:, http: or file:. Repeatable.
    #[arg(long, value_name = "URL")]
    pub jwt_key_source: Vec<String>,
    /// The audience (aud) that a JWT must have. Without it, every token of the identity provider is accepted.
    #[arg(long, value_name = "NAME")]
    pub jwt_audience: Option<String>,
    /// The issuer (iss) that a JWT must have. Without it, tokens of the identity provider's other tenants may be
    /// accepted. Repeatable.
    #[arg(long, value_name = "URL", value_parser = NonEmptyStringValueParser::new())]
    pub jwt_issuer: Vec<String>,
    /// The JWT claim that lists NAMESPACE:ROLE. Default: permissions.
    #[arg(long, value_name = "NAME")]
    pub jwt_permissions_claim: Option<String>,
    /// A regular expression with the groups namespace and role, for permissions that are not written as NAMESPACE:ROLE.
    #[arg(long, value_name = "REGEX")]
    pub jwt_permissions_regex: Option<String>,
    /// How often the JWKS is refreshed, such as 10m or 1h. Default: 10m. An unknown key id triggers a refresh at once.
    #[arg(long, value_name = "TIME")]
    pub jwt_refresh: Option<String>,
    /// The CA bundle that verifies the JWKS URLs. Default: the system's CAs.
    #[arg(long, value_name = "FILE")]
    pub jwt_ca: Option<PathBuf>,
    /// A file of API key hashes from `mainstay auth hash`. Each key is an administrator while the file lists it.
    #[arg(long, value_name = "FILE")]
    pub admin_key_hash: Option<PathBuf>,
    /// Writes the audit log to this file: one JSON line for each audited call, without payloads.
    #[arg(long, value_name = "FILE")]
    pub audit_log: Option<PathBuf>,
    /// Which calls the audit log records.
    #[arg(long, value_enum, default_value_t, requires = "audit_log")]
    pub audit_level: AuditLevel,
}

/// Opens what the flags name, registers the files for reload, and starts the task that refreshes the JWKS. `node` is
/// the name of this node, or empty.
pub fn open(flags: &AuthFlags, node: &str, reload: &Reload) -> Result<AuthConfig, AuthSetupError> {
    let files = AuthFiles::open(flags)?;
    let audit = match &flags.audit_log {
        Some(path) => {
            Some(Arc::new(AuditLog::open(path, flags.audit_level, node)?) as Arc<dyn AuditSink>)
        }
        None => None,
    };
    let Some(mut files) = files else {
        return Ok(AuthConfig {
            audit,
            ..AuthConfig::default()
        });
    };

    let login = files.login.clone();
    reload.add("the access rules", move || files.reload_changed());
    log_warnings(&login);

    let authenticator = Some(login.clone() as _);
    TokioRuntime::spawn_supervised("identity provider", async move {
        loop {
            login.refresh(TokioRuntime::wall_clock()).await;
            TokioRuntime::sleep(REFRESH_CHECK_INTERVAL).await;
        }
    });

    Ok(AuthConfig {
        authenticator,
        audit,
        ..AuthConfig::default()
    })
}

fn log_warnings(login: &Login) {
    for warning in login.warnings() {
        tracing::warn!("{warning}");
    }
}

/// The files that configure authentication.
struct AuthFiles {
    flags: AuthFlags,
    login: Arc<Login>,
    /// The CA bundle for JWKS URLs, from the flags or the rules.
    ca: Option<PathBuf>,
    /// What the files held when they were last read, whether or not it was valid.
    seen: Contents,
}

/// The bytes of each file; `None` if it is not configured or cannot be read.
#[derive(PartialEq, Eq)]
struct Contents {
    rules: Option<Vec<u8>>,
    admin_keys: Option<Vec<u8>>,
    ca: Option<Vec<u8>>,
}

impl AuthFiles {
    /// Reads the files. `None` if no flag configures authentication.
    fn open(flags: &AuthFlags) -> Result<Option<Self>, AuthSetupError> {
        let AuthFlags {
            access_rules,
            jwt_key_source,
            admin_key_hash,
            ..
        } = flags;
        if access_rules.is_none() && jwt_key_source.is_empty() && admin_key_hash.is_none() {
            return match flags.first_jwt_flag() {
                Some(flag) => Err(AuthSetupError::NoKeySource { flag }),
                None => Ok(None),
            };
        }

        // Note each file's content before it is parsed, so that the next reload sees a change in between. The CA bundle
        // for fetching the JWKS is added afterwards, since the rules may name its path.
        let mut seen = flags.contents(None);
        let (rules, jwt) = flags.rules()?;
        seen.ca = content(jwt.ca.as_ref());

        // `locate` adds the flag, or the line of the rules, that an invalid setting came from.
        let login = Login::new(rules, &jwt).map_err(|invalid| flags.locate(invalid, &jwt))?;
        login.set_admin_keys(flags.admin_keys()?);

        Ok(Some(Self {
            flags: flags.clone(),
            login: Arc::new(login),
            ca: jwt.ca,
            seen,
        }))
    }

    /// Applies what has changed, and returns whether anything had.
    fn reload_changed(&mut self) -> Result<bool, AuthSetupError> {
        let current = self.flags.contents(self.ca.as_ref());
        if current == self.seen {
            return Ok(false);
        }
        let previous = std::mem::replace(&mut self.seen, current);

        // An error in one file is no reason to ignore the other.
        let keys = if previous.admin_keys == self.seen.admin_keys {
            Ok(())
        } else {
            self.read_admin_keys()
        };
        match (self.read_rules(), keys) {
            (Ok(()), Ok(())) => Ok(true),
            (Err(error), Ok(())) | (Ok(()), Err(error)) => Err(error),
            (Err(rules), Err(admin_keys)) => Err(AuthSetupError::BothFiles {
                rules: Box::new(rules),
                admin_keys: Box::new(admin_keys),
            }),
        }
    }

    /// Replaces the rules and the JWT settings in use, unless the new ones are invalid.
    fn read_rules(&mut self) -> Result<(), AuthSetupError> {
        let (rules, jwt) = self.flags.rules()?;
        self.login
            .replace(rules, &jwt)
            .map_err(|invalid| self.flags.locate(invalid, &jwt))?;
        log_warnings(&self.login);

        // The rules may now name another CA bundle, which must be watched instead.
        if self.ca != jwt.ca {
            self.seen.ca = content(jwt.ca.as_ref());
            self.ca = jwt.ca;
        }
        Ok(())
    }

    /// Replaces the admin keys in use. A key is valid while the file lists it, so deleting the file revokes all of them.
    fn read_admin_keys(&self) -> Result<(), AuthSetupError> {
        let is_gone = self
            .flags
            .admin_key_hash
            .as_ref()
            .is_some_and(|path| !path.exists());

        self.login.set_admin_keys(if is_gone {
            AdminKeys::default()
        } else {
            self.flags.admin_keys()?
        });
        Ok(())
    }
}

impl AuthFlags {
    /// Reads the files as a start does, without fetching anything. Returns the warnings of that start.
    pub fn check(&self) -> Result<Vec<String>, AuthSetupError> {
        Ok(AuthFiles::open(self)?
            .map(|files| files.login.warnings())
            .unwrap_or_default())
    }

    /// The first JWT flag that is given, if any.
    fn first_jwt_flag(&self) -> Option<&'static str> {
        let given = [
            ("--jwt-audience", self.jwt_audience.is_some()),
            ("--jwt-issuer", !self.jwt_issuer.is_empty()),
            (
                "--jwt-permissions-claim",
                self.jwt_permissions_claim.is_some(),
            ),
            (
                "--jwt-permissions-regex",
                self.jwt_permissions_regex.is_some(),
            ),
            ("--jwt-refresh", self.jwt_refresh.is_some()),
            ("--jwt-ca", self.jwt_ca.is_some()),
        ];

        given
            .into_iter()
            .find_map(|(flag, given)| given.then_some(flag))
    }

    /// The rules, and the JWT settings of flags and file together. Flags take precedence.
    pub fn rules(&self) -> Result<(Rules, JwtSettings), AuthSetupError> {
        let rules = match &self.access_rules {
            Some(path) => {
                let text = read("--access-rules", path)?;
                parse_rules(&text).map_err(|source| AuthSetupError::InvalidRules {
                    path: path.clone(),
                    source,
                })?
            }
            None => Rules::default(),
        };
        let refresh = match &self.jwt_refresh {
            Some(text) => {
                let invalid = || AuthSetupError::InvalidRefresh { text: text.clone() };
                Some(read_duration(text).ok_or_else(invalid)?)
            }
            None => None,
        };

        let mut jwt = rules.jwt.clone();
        if !self.jwt_key_source.is_empty() {
            jwt.key_sources.clone_from(&self.jwt_key_source);
        }
        if !self.jwt_issuer.is_empty() {
            jwt.issuers.clone_from(&self.jwt_issuer);
        }
        jwt.audience = self.jwt_audience.clone().or(jwt.audience);
        jwt.permissions_claim = self.jwt_permissions_claim.clone().or(jwt.permissions_claim);
        jwt.permissions_regex = self.jwt_permissions_regex.clone().or(jwt.permissions_regex);
        jwt.refresh = refresh.or(jwt.refresh);
        jwt.ca = self.jwt_ca.clone().or(jwt.ca);

        Ok((rules, jwt))
    }

    fn admin_keys(&self) -> Result<AdminKeys, AuthSetupError> {
        let Some(path) = &self.admin_key_hash else {
            return Ok(AdminKeys::default());
        };

        let text = read("--admin-key-hash", path)?;
        AdminKeys::parse(&text).map_err(|reason| AuthSetupError::InvalidAdminKeys {
            path: path.clone(),
            reason,
        })
    }

    /// Reads what the files hold now. The CA bundle is passed in, since the rules can name it.
    fn contents(&self, ca: Option<&PathBuf>) -> Contents {
        Contents {
            rules: content(self.access_rules.as_ref()),
            admin_keys: content(self.admin_key_hash.as_ref()),
            ca: content(ca),
        }
    }

    /// The error for an invalid JWT setting, with the flag or the line of the rules that it came from.
    fn locate(&self, invalid: InvalidSetting, jwt: &JwtSettings) -> AuthSetupError {
        let InvalidSetting { name, text: reason } = invalid;
        let (flag, is_given) = match name {
            "key_sources" => ("--jwt-key-source", !self.jwt_key_source.is_empty()),
            "permissions_regex" => (
                "--jwt-permissions-regex",
                self.jwt_permissions_regex.is_some(),
            ),
            _ => ("--jwt-ca", self.jwt_ca.is_some()),
        };

        match (&self.access_rules, jwt.lines.get(name)) {
            (Some(path), Some(&line)) if !is_given => AuthSetupError::InvalidJwtSetting {
                path: path.clone(),
                line,
                name,
                reason,
            },
            _ => AuthSetupError::InvalidJwtFlag { flag, reason },
        }
    }
}

/// Parses a rules file, with the same grammar of durations as the flags.
pub fn parse_rules(text: &str) -> Result<Rules, RuleError> {
    Rules::parse_with(text, read_duration)
}

fn read_duration(text: &str) -> Option<mainstay_base::Duration> {
    let nanos = durations::parse(text).ok()?.as_nanos();
    i64::try_from(nanos)
        .ok()
        .map(mainstay_base::Duration::from_nanos)
}

/// What a file holds; none if it cannot be read.
fn content(path: Option<&PathBuf>) -> Option<Vec<u8>> {
    std::fs::read(path?).ok()
}

/// Reads the file that `flag` names.
fn read(flag: &'static str, path: &Path) -> Result<String, AuthSetupError> {
    std::fs::read_to_string(path).map_err(|source| AuthSetupError::Unreadable {
        flag,
        path: path.to_owned(),
        source,
    })
}

#[cfg(test)]
mod tests;
