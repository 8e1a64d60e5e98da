//! How programs use a new key: a line to paste for each SDK. The key itself is not in them, since programs read it from
//! the environment.

use mainstay_access::{Grant, Scope};

use crate::client::{LOCAL, LOCAL_NAMESPACE, Target};
use crate::commands::cluster::status;

/// The lines, for the server that made the key.
pub async fn lines(target: &Target, grants: &[String]) -> String {
    let (address, has_tls) = match target.address() {
        Some(known) => known,
        None => {
            let address = listens(target).await.unwrap_or_else(|| LOCAL.to_owned());
            let has_tls = match Target::plain(&address) {
                Ok(port) => port.speaks_tls().await,
                Err(_) => false,
            };
            (address, has_tls)
        }
    };
    for_server(&address, has_tls, &namespace(grants))
}

/// Where the node listens that was asked through its socket.
async fn listens(target: &Target) -> Option<String> {
    let status = status::of(target).await.ok()?;
    let members = status.nodes.into_iter().filter_map(|node| node.member);
    let mut own = members.filter(|member| member.node_id == status.asked_node && !member.address.is_empty());
    own.next().map(|member| member.address)
}

/// A namespace that the key is for.
fn namespace(grants: &[String]) -> String {
    let scopes = grants.iter().filter_map(|grant| Some(grant.parse::<Grant>().ok()?.scope));
    let mut named = scopes.filter_map(|scope| if let Scope::Namespace(name) = scope { Some(name) } else { None });
    named.next().unwrap_or_else(|| LOCAL_NAMESPACE.to_owned())
}

fn for_server(address: &str, has_tls: bool, namespace: &str) -> String {
    // SDKs turn TLS on for a key unless they are told not to.
    let choose = |with: &'static str, without: &'static str| if has_tls { with } else { without };
    let shell = choose("", " TEMPORAL_TLS=false");
    let go = choose("", ", ConnectionOptions: client.ConnectionOptions{TLSDisabled: true}");
    let net = choose("new()", "new() { Disabled = true }");
    let ca = if has_tls {
        format!("If its certificate is not from a public CA, `mainstay certs show {address}` says what to add.\n")
    } else {
        String::new()
    };
    format!(
        r#"Put it into TEMPORAL_API_KEY where programs run. They then reach {address} so:
  shell       export TEMPORAL_ADDRESS={address} TEMPORAL_NAMESPACE={namespace}{shell}
  Go          client.Dial(client.Options{{HostPort: "{address}", Namespace: "{namespace}", Credentials: client.NewAPIKeyStaticCredentials(os.Getenv("TEMPORAL_API_KEY")){go}}})
  Java        WorkflowServiceStubsOptions.newBuilder().setTarget("{address}").setEnableHttps({has_tls}).addApiKey(() -> System.getenv("TEMPORAL_API_KEY")).build()
  Python      await Client.connect("{address}", namespace="{namespace}", api_key=os.environ["TEMPORAL_API_KEY"], tls={})
  TypeScript  await Connection.connect({{ address: "{address}", apiKey: process.env.TEMPORAL_API_KEY, tls: {has_tls} }})
  .NET        await TemporalClient.ConnectAsync(new("{address}") {{ Namespace = "{namespace}", ApiKey = Environment.GetEnvironmentVariable("TEMPORAL_API_KEY"), Tls = {net} }})
  Ruby        Temporalio::Client.connect("{address}", "{namespace}", api_key: ENV["TEMPORAL_API_KEY"], tls: {has_tls})
{ca}"#,
        choose("True", "False")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_line_knows_whether_there_is_tls() {
        let grants = ["cluster:read", "b*:read", "billing:worker"].map(str::to_owned);
        let plain = for_server("a:1", false, &namespace(&grants));
        for part in ["TEMPORAL_TLS=false", "TLSDisabled: true", "tls=False", "tls: false", "Disabled = true"] {
            assert!(plain.contains(part), "{part}: {plain}");
        }
        assert_eq!(plain.matches("billing").count(), 5);
        let secure = for_server("a:1", true, "billing");
        assert!(!secure.contains("alse") && secure.contains("certs show"), "{secure}");
    }
}
