//! Containers of Azure Blob Storage.

use std::sync::Arc;

use object_store::azure::{AzureAccessKey, AzureCredential, MicrosoftAzureBuilder, split_sas};
use object_store::{ObjectStore, StaticCredentialProvider};

use crate::bucket::{RETRY_AFTER, client, retries};
use crate::environment::Environment;

const MISSING: &str = "no credentials found: set AZURE_STORAGE_ACCOUNT and AZURE_STORAGE_KEY in the environment, or AZURE_STORAGE_SAS_TOKEN instead of the key";

/// The settings from the environment for a container.
struct Settings {
    account: String,
    credential: AzureCredential,
    /// A custom endpoint, such as an emulator's.
    endpoint: Option<String>,
}

impl Settings {
    /// Reads the settings from the environment variables that the Azure CLI uses. A key takes precedence over a token.
    fn read(environment: Environment<'_>) -> Result<Self, String> {
        let key = environment.text(&["AZURE_STORAGE_KEY"]);
        let token = environment.text(&["AZURE_STORAGE_SAS_TOKEN"]);
        let credential = match (key, token) {
            // The library's error would quote parts of the secret.
            (Some(key), _) => AzureAccessKey::try_new(&key)
                .map(AzureCredential::AccessKey)
                .map_err(|_| "AZURE_STORAGE_KEY is not the key of a storage account")?,
            (None, Some(token)) => split_sas(&token)
                .map(AzureCredential::SASToken)
                .map_err(|_| "AZURE_STORAGE_SAS_TOKEN is not a shared access signature")?,
            (None, None) => return Err(MISSING.into()),
        };

        Ok(Self {
            account: environment
                .name(&["AZURE_STORAGE_ACCOUNT"])?
                .ok_or(MISSING)?,
            credential,
            endpoint: environment.endpoint(&["AZURE_STORAGE_SERVICE_ENDPOINT"])?,
        })
    }
}

/// Opens a container.
pub(crate) fn open(
    container: &str,
    environment: Environment<'_>,
) -> Result<Arc<dyn ObjectStore>, String> {
    let settings = Settings::read(environment)?;
    let mut builder = MicrosoftAzureBuilder::new()
        .with_container_name(container)
        .with_account(settings.account)
        .with_credentials(Arc::new(StaticCredentialProvider::new(settings.credential)))
        .with_client_options(client(settings.endpoint.as_deref().unwrap_or_default()))
        .with_retry(retries(RETRY_AFTER));
    if let Some(endpoint) = settings.endpoint {
        builder = builder.with_endpoint(endpoint);
    }

    let store = builder.build().map_err(|error| crate::reason(&error))?;
    Ok(Arc::new(store))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(variables: &[(&str, &str)]) -> Result<Settings, String> {
        let said = |asked: &str| {
            variables
                .iter()
                .find(|(name, _)| *name == asked)
                .map(|(_, value)| (*value).into())
        };
        Settings::read(Environment(&said))
    }

    #[test]
    fn a_key_or_a_signature_is_needed() {
        let (account, key) = (
            ("AZURE_STORAGE_ACCOUNT", "prod"),
            ("AZURE_STORAGE_KEY", "c2VjcmV0"),
        );
        let token = ("AZURE_STORAGE_SAS_TOKEN", "?sp=rcwdl&sig=a%2Bb%3D");
        let credential = |variables: &[_]| read(variables).map(|settings| settings.credential);
        assert!(matches!(
            credential(&[account, key, token]),
            Ok(AzureCredential::AccessKey(_))
        ));
        let pairs = [("sp", "rcwdl"), ("sig", "a+b=")]
            .map(|(name, value)| (name.to_owned(), value.to_owned()));
        assert_eq!(
            credential(&[account, token]),
            Ok(AzureCredential::SASToken(pairs.to_vec()))
        );
        for missing in [
            &[][..],
            &[account],
            &[key],
            &[token],
            &[account, ("AZURE_STORAGE_KEY", "")],
        ] {
            assert_eq!(credential(missing), Err(MISSING.to_owned()));
        }
        for (name, value) in [
            ("AZURE_STORAGE_KEY", "no key!"),
            ("AZURE_STORAGE_SAS_TOKEN", "secret"),
        ] {
            assert!(
                credential(&[account, (name, value)]).is_err_and(|reason| reason.starts_with(name))
            );
        }
    }
}
