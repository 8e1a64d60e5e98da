//! Code snippets that show how each SDK connects with a new API key. They do not contain the key: programs read it from
//! the environment.

use std::time::Duration;

use mainstay_access::{Grant, Scope};
use mainstay_tls::{Client, ClientOptions, HTTP_2};
use tokio::net::TcpStream;

use crate::client::profile::{Environment, Profile};
use crate::client::{ConnectFlags, LOCAL, LOCAL_NAMESPACE, Target};
use crate::commands::certs::sdk::typescript_tls;
use crate::commands::cluster::status;

/// Stands for the file of a private CA whose path is not known.
const CA_FILE: &str = "ca.crt";
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The snippets for the server at `target`, which has created a key with these grants. It may connect to the server to
/// find out whether it uses TLS, and with which kind of CA.
pub async fn snippets(target: &Target, flags: &ConnectFlags, grants: &[String]) -> String {
    let (address, has_tls) = match target.address() {
        Some(address_and_tls) => address_and_tls,
        // The command came through the admin socket, which programs cannot use.
        None => {
            let address = grpc_address(target)
                .await
                .unwrap_or_else(|| LOCAL.to_owned());
            let has_tls = match Target::plain(&address) {
                Ok(port) => port.speaks_tls().await,
                Err(_) => false,
            };
            (address, has_tls)
        }
    };

    // The snippets name a CA file only with TLS: the one that this command used, or a default name for a private CA.
    let ca = match configured_ca(flags).filter(|_| target.address().is_some()) {
        _ if !has_tls => None,
        Some(path) => Some(path),
        None => has_private_ca(&address).await.then(|| CA_FILE.to_owned()),
    };
    for_server(&address, has_tls, ca.as_deref(), &namespace(grants))
}

/// The absolute path of the CA file that a flag, the environment or a profile names for this command.
fn configured_ca(flags: &ConnectFlags) -> Option<String> {
    let environment: Environment = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect();
    let of_profile = || {
        let profile = Profile::load(flags, &environment).ok()?;
        Some(profile.tls?.server_ca_cert_path)
    };

    let path = flags
        .tls_ca_path
        .clone()
        .or_else(of_profile)
        .filter(|path| !path.is_empty())?;
    Some(std::path::absolute(path).ok()?.display().to_string())
}

/// Whether none of the system's CAs has signed the server's certificate.
async fn has_private_ca(address: &str) -> bool {
    let handshake_error = async {
        let client = Client::new(&ClientOptions {
            protocols: vec![HTTP_2],
            ..ClientOptions::default()
        })
        .ok()?;
        let (host, _) = address.rsplit_once(':')?;
        let stream = TcpStream::connect(address).await.ok()?;
        client.connect(host, stream).await.err()
    };

    let handshake_error = tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake_error)
        .await
        .ok()
        .flatten();
    handshake_error.is_some_and(|error| {
        let cause = error
            .get_ref()
            .and_then(|cause| cause.downcast_ref::<rustls::Error>());
        matches!(
            cause,
            Some(rustls::Error::InvalidCertificate(
                rustls::CertificateError::UnknownIssuer
            ))
        )
    })
}

/// The gRPC address of the node at `target`, according to the cluster's status.
async fn grpc_address(target: &Target) -> Option<String> {
    let status = status::of(target).await.ok()?;
    status
        .nodes
        .into_iter()
        .filter_map(|node| node.member)
        .find(|member| member.node_id == status.asked_node && !member.address.is_empty())
        .map(|member| member.address)
}

/// The first namespace that a grant names exactly, or the default namespace.
fn namespace(grants: &[String]) -> String {
    for grant in grants {
        if let Ok(Grant {
            scope: Scope::Namespace(name),
            ..
        }) = grant.parse()
        {
            return name;
        }
    }
    LOCAL_NAMESPACE.to_owned()
}

/// The part of each SDK's snippet that configures TLS.
#[derive(Default)]
struct TlsOptions {
    shell: String,
    /// Statements before the call.
    go_setup: String,
    go: String,
    java: String,
    python: String,
    typescript: String,
    net: String,
    ruby: String,
}

impl TlsOptions {
    /// SDKs turn TLS on for a key unless they are told not to.
    fn off() -> Self {
        Self {
            shell: " TEMPORAL_TLS=false".into(),
            go_setup: String::new(),
            go: ", ConnectionOptions: client.ConnectionOptions{TLSDisabled: true}".into(),
            java: "setEnableHttps(false)".into(),
            python: "False".into(),
            typescript: "false".into(),
            net: "new() { Disabled = true }".into(),
            ruby: "false".into(),
        }
    }

    fn public_ca(address: &str) -> Self {
        Self {
            java: "setEnableHttps(true)".into(),
            python: "True".into(),
            typescript: typescript_tls(address, Vec::new()),
            net: "new()".into(),
            ruby: "true".into(),
            ..Self::default()
        }
    }

    /// Each SDK's code for trusting the CA whose certificate is in the file `path`.
    fn private_ca(address: &str, path: &str) -> Self {
        Self {
            shell: format!(
                " TEMPORAL_TLS_SERVER_CA_CERT_PATH='{}'",
                path.replace('\'', r"'\''")
            ),
            go_setup: format!(
                "ca, _ := os.ReadFile({path:?}); roots := x509.NewCertPool(); roots.AppendCertsFromPEM(ca); "
            ),
            go: ", ConnectionOptions: client.ConnectionOptions{TLS: &tls.Config{RootCAs: roots}}"
                .into(),
            java: format!(
                "setSslContext(GrpcSslContexts.forClient().trustManager(new File({path:?})).build())"
            ),
            python: format!("TLSConfig(server_root_ca_cert=Path({path:?}).read_bytes())"),
            typescript: typescript_tls(
                address,
                vec![format!("serverRootCACertificate: readFileSync({path:?})")],
            ),
            net: format!("new() {{ ServerRootCACert = File.ReadAllBytes({path:?}) }}"),
            ruby: format!(
                "Temporalio::Client::Connection::TLSOptions.new(server_root_ca_cert: File.read({path:?}))"
            ),
        }
    }
}

/// Formats the snippets. `ca` is the file of the server's CA, unless the system trusts that CA.
fn for_server(address: &str, has_tls: bool, ca: Option<&str>, namespace: &str) -> String {
    let TlsOptions {
        shell,
        go_setup,
        go,
        java,
        python,
        typescript,
        net,
        ruby,
    } = match ca {
        _ if !has_tls => TlsOptions::off(),
        Some(path) => TlsOptions::private_ca(address, path),
        None => TlsOptions::public_ca(address),
    };

    let note = match ca {
        _ if !has_tls => String::new(),
        Some(path) => format!(
            "{path} is the certificate of the server's CA; copy it to where programs run.\n"
        ),
        None => {
            format!(
                "If its certificate is not from a public CA, `mainstay certs show {address}` says what to add.\n"
            )
        }
    };

    format!(
        r#"Put it into TEMPORAL_API_KEY where programs run. They then reach {address} so:
  shell       export TEMPORAL_ADDRESS={address} TEMPORAL_NAMESPACE={namespace}{shell}
  Go          {go_setup}client.Dial(client.Options{{HostPort: "{address}", Namespace: "{namespace}", Credentials: client.NewAPIKeyStaticCredentials(os.Getenv("TEMPORAL_API_KEY")){go}}})
  Java        WorkflowServiceStubsOptions.newBuilder().setTarget("{address}").{java}.addApiKey(() -> System.getenv("TEMPORAL_API_KEY")).build()
  Python      await Client.connect("{address}", namespace="{namespace}", api_key=os.environ["TEMPORAL_API_KEY"], tls={python})
  TypeScript  await Connection.connect({{ address: "{address}", apiKey: process.env.TEMPORAL_API_KEY, tls: {typescript} }})
  .NET        await TemporalClient.ConnectAsync(new("{address}") {{ Namespace = "{namespace}", ApiKey = Environment.GetEnvironmentVariable("TEMPORAL_API_KEY"), Tls = {net} }})
  Ruby        Temporalio::Client.connect("{address}", "{namespace}", api_key: ENV["TEMPORAL_API_KEY"], tls: {ruby})
{note}"#
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typescript_gets_a_server_name_for_an_ip_address_with_tls() {
        let has_name = |address, has_tls, ca| {
            for_server(address, has_tls, ca, "billing").contains("serverNameOverride")
        };

        assert!(has_name("10.0.0.1:7233", true, Some("ca.crt")));
        assert!(has_name("[::1]:7233", true, None));
        assert!(!has_name("a.example:7233", true, Some("ca.crt")));
        assert!(!has_name("10.0.0.1:7233", false, None));
    }

    #[test]
    fn every_line_knows_whether_there_is_tls() {
        let grants = ["cluster:read", "b*:read", "billing:worker"].map(str::to_owned);
        let plain = for_server("a:1", false, None, &namespace(&grants));
        for part in [
            "TEMPORAL_TLS=false",
            "TLSDisabled: true",
            "tls=False",
            "tls: false",
            "Disabled = true",
        ] {
            assert!(plain.contains(part), "{part}: {plain}");
        }
        assert_eq!(plain.matches("billing").count(), 5);
        let secure = for_server("a:1", true, None, "billing");
        assert!(
            !secure.contains("alse") && secure.contains("certs show"),
            "{secure}"
        );
    }
}
