//! What a client is told to connect with TLS, in the words of each SDK.

use std::path::Path;

/// How a client gets to the server.
#[derive(Clone, Copy, Debug, Default)]
pub struct Way<'a> {
    /// HOST:PORT of the gRPC API.
    pub address: &'a str,
    /// The CA file; without it the system's CAs are trusted.
    pub ca: Option<&'a Path>,
    /// The client's certificate, and its key beside it.
    pub certificate: Option<&'a Path>,
    /// The API key, or what stands for it.
    pub key: Option<&'a str>,
}

/// The name of an SDK, and the lines to paste.
pub type Lines = (&'static str, String);

/// The namespace that every server has.
pub const DEFAULT_NAMESPACE: &str = "default";

/// The lines of every SDK, and of the `temporal` command, for the default namespace.
pub fn lines(way: &Way<'_>) -> [Lines; 5] {
    lines_for(way, DEFAULT_NAMESPACE)
}

/// The same for any namespace.
pub fn lines_for(way: &Way<'_>, namespace: &str) -> [Lines; 5] {
    [
        ("temporal", command(way, namespace)),
        ("python", python(way, namespace)),
        ("go", go(way, namespace)),
        ("typescript", typescript(way, namespace)),
        ("java", java(way, namespace)),
    ]
}

/// A text as one word of a shell.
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

fn files<'a>(way: &Way<'a>) -> (Option<String>, Option<(String, String)>) {
    let text = |path: &Path| path.display().to_string();
    let pair = way
        .certificate
        .map(|path| (text(path), text(&path.with_extension("key"))));
    (way.ca.map(text), pair)
}

fn command(way: &Way<'_>, namespace: &str) -> String {
    let (ca, pair) = files(way);
    let mut line = format!(
        "temporal workflow list --address {} --namespace {} --tls",
        way.address,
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
    if let Some(key) = way.key {
        line += &format!(" --api-key {key}");
    }
    line
}

fn python(way: &Way<'_>, namespace: &str) -> String {
    let (ca, pair) = files(way);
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
    let key = way
        .key
        .map(|key| format!(", api_key={key:?}"))
        .unwrap_or_default();
    format!(
        "await Client.connect({:?}, namespace={namespace:?}, tls={tls}{key})",
        way.address
    )
}

fn go(way: &Way<'_>, namespace: &str) -> String {
    let (ca, pair) = files(way);
    let (mut before, mut config) = (String::new(), Vec::new());
    if let Some(ca) = ca {
        before += &format!(
            "ca, _ := os.ReadFile({ca:?})\nroots := x509.NewCertPool()\nroots.AppendCertsFromPEM(ca)\n"
        );
        config.push("RootCAs: roots");
    }
    if let Some((certificate, key)) = pair {
        before += &format!("own, _ := tls.LoadX509KeyPair({certificate:?}, {key:?})\n");
        config.push("Certificates: []tls.Certificate{own}");
    }
    let key = way
        .key
        .map(|key| format!(",\n\tCredentials: client.NewAPIKeyStaticCredentials({key:?})"));
    format!(
        "{before}client.Dial(client.Options{{HostPort: {:?}, Namespace: {namespace:?},\n\tConnectionOptions: client.ConnectionOptions{{TLS: &tls.Config{{{}}}}}{}}})",
        way.address,
        config.join(", "),
        key.unwrap_or_default()
    )
}

fn typescript(way: &Way<'_>, namespace: &str) -> String {
    let (ca, pair) = files(way);
    let mut tls: Vec<String> = ca
        .iter()
        .map(|ca| format!("serverRootCACertificate: readFileSync({ca:?})"))
        .collect();
    if let Some((certificate, key)) = &pair {
        tls.push(format!(
            "clientCertPair: {{ crt: readFileSync({certificate:?}), key: readFileSync({key:?}) }}"
        ));
    }
    let tls = if tls.is_empty() {
        "true".to_owned()
    } else {
        format!("{{ {} }}", tls.join(", "))
    };
    let key = way
        .key
        .map(|key| format!(", apiKey: {key:?}"))
        .unwrap_or_default();
    format!(
        "const connection = await Connection.connect({{ address: {:?}, tls: {tls}{key} }});\nnew Client({{ connection, namespace: {namespace:?} }})",
        way.address
    )
}

fn java(way: &Way<'_>, namespace: &str) -> String {
    let (ca, pair) = files(way);
    let mut context = "GrpcSslContexts.forClient()".to_owned();
    if let Some(ca) = ca {
        context += &format!(".trustManager(new File({ca:?}))");
    }
    if let Some((certificate, key)) = pair {
        context += &format!(".keyManager(new File({certificate:?}), new File({key:?}))");
    }
    let key = way
        .key
        .map(|key| format!(".addApiKey(() -> {key:?})"))
        .unwrap_or_default();
    format!(
        "WorkflowClient.newInstance(WorkflowServiceStubs.newServiceStubs(WorkflowServiceStubsOptions.newBuilder().setTarget({:?})\n    .setSslContext({context}.build()){key}.build()),\n    WorkflowClientOptions.newBuilder().setNamespace({namespace:?}).build())",
        way.address
    )
}
