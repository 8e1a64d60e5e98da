//! Authentication settings: the flags, the files that they name, and the audit log.
//!
//! The files are reloaded when they change. An invalid one is rejected and the old settings stay, so a typo locks
//! nobody out.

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

use super::audit::{AuditLevel, AuditLog};
use super::reload::Reload;
use crate::{Failure, durations};

/// How often the server checks whether a JWKS refresh is due.
const REFRESH_CHECK_INTERVAL: Duration = Duration::from_secs(10);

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
pub fn open(flags: &AuthFlags, node: &str, reload: &Reload) -> Result<AuthConfig, Failure> {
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
    login
        .warnings()
        .iter()
        .for_each(|warning| tracing::warn!("{warning}"));
    let identify = Some(login.clone() as _);
    TokioRuntime::spawn_supervised("identity provider", async move {
        loop {
            login.refresh(TokioRuntime::wall_clock()).await;
            TokioRuntime::sleep(REFRESH_CHECK_INTERVAL).await;
        }
    });
    Ok(AuthConfig {
        authenticator: identify,
        audit,
        ..AuthConfig::default()
    })
}

/// The files that configure authentication.
struct AuthFiles {
    flags: AuthFlags,
    login: Arc<Login>,
    /// The CA bundle for JWKS URLs, from the flags or the rules.
    ca: Option<PathBuf>,
    /// What the files held when they were last looked at.
    seen: Contents,
}

type Contents = [Option<Vec<u8>>; 3];

impl AuthFiles {
    /// None if no flag configures authentication.
    fn open(flags: &AuthFlags) -> Result<Option<Self>, Failure> {
        let AuthFlags {
            access_rules,
            jwt_key_source,
            admin_key_hash,
            ..
        } = flags;
        if access_rules.is_none() && jwt_key_source.is_empty() && admin_key_hash.is_none() {
            let alone = |flag| {
                format!("{flag} configures JWTs, but no JWKS URL is given; add --jwt-key-source")
            };
            return flags
                .first_jwt_flag()
                .map_or(Ok(None), |flag| Err(alone(flag)));
        }
        // Before they are read, so that a change meanwhile is seen.
        let mut seen = flags.contents(None);
        let (rules, jwt) = flags.rules()?;
        seen[2] = content(jwt.ca.as_ref());
        let login = Login::new(rules, &jwt).map_err(|wrong| flags.explain(&wrong, &jwt))?;
        login.set_admin_keys(flags.admin_keys()?);
        Ok(Some(Self {
            flags: flags.clone(),
            login: Arc::new(login),
            ca: jwt.ca,
            seen,
        }))
    }

    /// Applies what has changed, and returns whether anything had.
    fn reload_changed(&mut self) -> Result<bool, Failure> {
        let now = self.flags.contents(self.ca.as_ref());
        if now == self.seen {
            return Ok(false);
        }
        let [_, before, _] = std::mem::replace(&mut self.seen, now);
        // An error in one file is no reason to ignore the other.
        let keys = if before == self.seen[1] {
            Ok(())
        } else {
            self.read_admin_keys()
        };
        match (self.read_rules(), keys) {
            (Ok(()), Ok(())) => Ok(true),
            (Err(wrong), Ok(())) | (Ok(()), Err(wrong)) => Err(wrong),
            (Err(one), Err(other)) => Err(format!("{one}; {other}")),
        }
    }

    fn read_rules(&mut self) -> Result<(), Failure> {
        let (rules, jwt) = self.flags.rules()?;
        self.login
            .replace(rules, &jwt)
            .map_err(|wrong| self.flags.explain(&wrong, &jwt))?;
        self.login
            .warnings()
            .iter()
            .for_each(|warning| tracing::warn!("{warning}"));
        if self.ca != jwt.ca {
            self.seen[2] = content(jwt.ca.as_ref());
            self.ca = jwt.ca;
        }
        Ok(())
    }

    /// A key is valid while the file lists it, so deleting the file revokes all of them.
    fn read_admin_keys(&self) -> Result<(), Failure> {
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
    pub fn check(&self) -> Result<Vec<String>, Failure> {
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
    pub fn rules(&self) -> Result<(Rules, JwtSettings), Failure> {
        let rules = match &self.access_rules {
            Some(path) => {
                let text = read("--access-rules", path)?;
                parse_rules(&text)
                    .map_err(|wrong| format!("--access-rules {}, {wrong}", path.display()))?
            }
            None => Rules::default(),
        };
        let refresh = match &self.jwt_refresh {
            Some(text) => {
                let wrong =
                    || format!("--jwt-refresh {text} is not a duration; write it as 10m or 1h");
                Some(read_duration(text).ok_or_else(wrong)?)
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
        let first = |flag: &Option<String>, file: Option<String>| flag.clone().or(file);
        jwt.audience = first(&self.jwt_audience, jwt.audience);
        jwt.permissions_claim = first(&self.jwt_permissions_claim, jwt.permissions_claim);
        jwt.permissions_regex = first(&self.jwt_permissions_regex, jwt.permissions_regex);
        jwt.refresh = refresh.or(jwt.refresh);
        jwt.ca = self.jwt_ca.clone().or(jwt.ca);
        Ok((rules, jwt))
    }

    fn admin_keys(&self) -> Result<AdminKeys, Failure> {
        let Some(path) = &self.admin_key_hash else {
            return Ok(AdminKeys::default());
        };
        let text = read("--admin-key-hash", path)?;
        AdminKeys::parse(&text)
            .map_err(|wrong| format!("--admin-key-hash {}, {wrong}", path.display()))
    }

    /// What all files hold.
    fn contents(&self, ca: Option<&PathBuf>) -> Contents {
        [self.access_rules.as_ref(), self.admin_key_hash.as_ref(), ca].map(content)
    }

    /// Names the flag or the line of an invalid setting.
    fn explain(&self, wrong: &InvalidSetting, jwt: &JwtSettings) -> Failure {
        let (flag, is_given) = match wrong.name {
            "key_sources" => ("--jwt-key-source", !self.jwt_key_source.is_empty()),
            "permissions_regex" => (
                "--jwt-permissions-regex",
                self.jwt_permissions_regex.is_some(),
            ),
            _ => ("--jwt-ca", self.jwt_ca.is_some()),
        };
        match (&self.access_rules, jwt.lines.get(wrong.name)) {
            (Some(path), Some(line)) if !is_given => {
                format!(
                    "--access-rules {}, line {line}: {}: {}",
                    path.display(),
                    wrong.name,
                    wrong.text
                )
            }
            _ => format!("{flag}: {}", wrong.text),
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

fn read(flag: &str, path: &Path) -> Result<String, Failure> {
    std::fs::read_to_string(path)
        .map_err(|error| format!("{flag} {} cannot be read: {error}", path.display()))
}

#[cfg(test)]
mod tests;
