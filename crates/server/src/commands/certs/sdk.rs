//! Code snippets that connect each SDK to a server with TLS.

use std::net::SocketAddr;
use std::path::Path;

/// The settings with which a client connects.
#[derive(Clone, Copy, Debug, Default)]
pub struct Connection<'a> {
    /// HOST:PORT of the gRPC API.
    pub address: &'a str,
    /// The CA file; without it the system's CAs are trusted.
    pub ca: Option<&'a Path>,
    /// The client's certificate. Its key has the same path with the extension `key`.
    pub certificate: Option<&'a Path>,
    /// The API key, or a placeholder for it.
    pub key: Option<&'a str>,
}

/// The name of an SDK, and its snippet.
pub type Lines = (&'static str, String);

/// The namespace that every server has.
pub const DEFAULT_NAMESPACE: &str = "default";

/// The snippets for the default namespace.
pub fn lines(connection: &Connection<'_>) -> [Lines; 5] {
    lines_for(connection, DEFAULT_NAMESPACE)
}

/// The snippets for the `temporal` command and for four SDKs.
pub fn lines_for(connection: &Connection<'_>, namespace: &str) -> [Lines; 5] {
    [
        ("temporal", command(connection, namespace)),
        ("python", python(connection, namespace)),
        ("go", go(connection, namespace)),
        ("typescript", typescript(connection, namespace)),
        ("java", java(connection, namespace)),
    ]
}

/// Quotes a text as one word for a shell, if it needs quotes.
fn quoted(text: &str) -> String {
    let is_plain = !text.is_empty()
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "-_./@".contains(c));
    if is_plain {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

/// The paths of a [`Connection`] as text.
struct Paths {
    ca: Option<String>,
    /// The client's certificate and its key.
    pair: Option<(String, String)>,
}

impl Paths {
    fn of(connection: &Connection<'_>) -> Self {
        let text = |path: &Path| path.display().to_string();
        Self {
            ca: connection.ca.map(text),
            pair: connection
                .certificate
                .map(|path| (text(path), text(&path.with_extension("key")))),
        }
    }
}

/// A `temporal` command line that lists workflows over this connection.
fn command(connection: &Connection<'_>, namespace: &str) -> String {
    let Paths { ca, pair } = Paths::of(connection);

    let mut line = format!(
        "temporal workflow list --address {} --namespace {} --tls",
        connection.address,
        quoted(namespace)
    );
    if let Some(ca) = ca {
        line += &format!(" --tls-ca-path {}", quoted(&ca));
    }
    if let Some((certificate, key)) = pair {
        line += &format!(
            " --tls-cert-path {} --tls-key-path {}",
            quoted(&certificate),
            quoted(&key)
        );
    }
    if let Some(key) = connection.key {
        line += &format!(" --api-key {key}");
    }
    line
}

/// Python code that opens this connection.
fn python(connection: &Connection<'_>, namespace: &str) -> String {
    let Paths { ca, pair } = Paths::of(connection);

    let read = |path: &str| format!("Path({path:?}).read_bytes()");
    let mut tls: Vec<String> = ca
        .iter()
        .map(|ca| format!("server_root_ca_cert={}", read(ca)))
        .collect();
    if let Some((certificate, key)) = &pair {
        tls.push(format!(
            "client_cert={}, client_private_key={}",
            read(certificate),
            read(key)
        ));
    }
    let tls = if tls.is_empty() {
        "True".to_owned()
    } else {
        format!("TLSConfig({})", tls.join(", "))
    };

    let key = connection
        .key
        .map(|key| format!(", api_key={key:?}"))
        .unwrap_or_default();
    format!(
        "await Client.connect({:?}, namespace={namespace:?}, tls={tls}{key})",
        connection.address
    )
}

/// Go code that opens this connection.
fn go(connection: &Connection<'_>, namespace: &str) -> String {
    let Paths { ca, pair } = Paths::of(connection);

    let mut setup = String::new();
    let mut config = Vec::new();
    if let Some(ca) = ca {
        setup += &format!(
            "ca, _ := os.ReadFile({ca:?})\nroots := x509.NewCertPool()\nroots.AppendCertsFromPEM(ca)\n"
        );
        config.push("RootCAs: roots");
    }
    if let Some((certificate, key)) = pair {
        setup += &format!("own, _ := tls.LoadX509KeyPair({certificate:?}, {key:?})\n");
        config.push("Certificates: []tls.Certificate{own}");
    }

    let key = connection
        .key
        .map(|key| format!(",\n\tCredentials: client.NewAPIKeyStaticCredentials({key:?})"));
    format!(
        "{setup}client.Dial(client.Options{{HostPort: {:?}, Namespace: {namespace:?},\n\tConnectionOptions: client.ConnectionOptions{{TLS: &tls.Config{{{}}}}}{}}})",
        connection.address,
        config.join(", "),
        key.unwrap_or_default()
    )
}

/// The value of `tls` for a TypeScript client of `address`, with these options.
pub fn typescript_tls(address: &str, mut options: Vec<String>) -> String {
    // Node.js refuses an IP address as the name of a server. Each certificate of `mainstay certs` is also for localhost.
    if address.parse::<SocketAddr>().is_ok() {
        options
            .push(r#"serverNameOverride: "localhost" /* a host name of the certificate */"#.into());
    }

    if options.is_empty() {
        "true".to_owned()
    } else {
        format!("{{ {} }}", options.join(", "))
    }
}

/// TypeScript code that opens this connection.
fn typescript(connection: &Connection<'_>, namespace: &str) -> String {
    let Paths { ca, pair } = Paths::of(connection);

    let mut options: Vec<String> = ca
        .iter()
        .map(|ca| format!("serverRootCACertificate: readFileSync({ca:?})"))
        .collect();
    if let Some((certificate, key)) = &pair {
        options.push(format!(
            "clientCertPair: {{ crt: readFileSync({certificate:?}), key: readFileSync({key:?}) }}"
        ));
    }
    let tls = typescript_tls(connection.address, options);

    let key = connection
        .key
        .map(|key| format!(", apiKey: {key:?}"))
        .unwrap_or_default();
    format!(
        "const connection = await Connection.connect({{ address: {:?}, tls: {tls}{key} }});\nnew Client({{ connection, namespace: {namespace:?} }})",
        connection.address
    )
}

fn java(connection: &Connection<'_>, namespace: &str) -> String {
    let Paths { ca, pair } = Paths::of(connection);

    let mut context = "GrpcSslContexts.forClient()".to_owned();
    if let Some(ca) = ca {
        context += &format!(".trustManager(new File({ca:?}))");
    }
    if let Some((certificate, key)) = pair {
        context += &format!(".keyManager(new File({certificate:?}), new File({key:?}))");
    }

    let key = connection
        .key
        .map(|key| format!(".addApiKey(() -> {key:?})"))
        .unwrap_or_default();
    format!(
        "WorkflowClient.newInstance(WorkflowServiceStubs.newServiceStubs(WorkflowServiceStubsOptions.newBuilder().setTarget({:?})\n    .setSslContext({context}.build()){key}.build()),\n    WorkflowClientOptions.newBuilder().setNamespace({namespace:?}).build())",
        connection.address
    )
}
