//! What an operator can change about Nexus.

use mainstay_api::record::NamespaceRecord;
use mainstay_base::limits::NEXUS_OPERATIONS_MAX;
use percent_encoding::utf8_percent_encode;

use crate::address::AllowedAddress;
use crate::link::SEGMENT;

/// The settings, with Temporal's defaults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Where callbacks may go, besides the origins of external endpoints.
    pub allowed_addresses: Vec<AllowedAddress>,
    /// Where other servers send completions. Empty: to the HTTP port of the node that started the operation.
    pub callback_template: String,
    /// Whether handlers in this cluster complete operations without HTTP.
    pub uses_system_callback: bool,
    /// The most operations that one run may have pending.
    pub operations_max: u32,
    /// Whether clients may start operations without a workflow.
    pub has_standalone: bool,
    /// Whether workflows may call the system endpoint.
    pub has_system_endpoint: bool,
    /// Patterns of the headers that no handler is shown, in lower case.
    pub hidden_headers: Vec<String>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            allowed_addresses: Vec::new(),
            callback_template: String::new(),
            uses_system_callback: true,
            operations_max: NEXUS_OPERATIONS_MAX,
            has_standalone: false,
            has_system_endpoint: false,
            hidden_headers: Vec::new(),
        }
    }
}

impl Settings {
    /// The URL to which handlers send the completions for a namespace. `own_origin` is how this node is
    /// reached over HTTP. `None` if there is neither that nor a template.
    #[must_use]
    pub fn callback_url(
        &self,
        namespace: &NamespaceRecord,
        own_origin: Option<&str>,
    ) -> Option<String> {
        let name = utf8_percent_encode(&namespace.name, SEGMENT).to_string();
        if self.callback_template.is_empty() {
            return own_origin.map(|origin| format!("{origin}/namespaces/{name}/nexus/callback"));
        }
        Some(fill(&self.callback_template, &name, &namespace.id))
    }

    /// Checks a value for [`Self::callback_template`].
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn check_template(template: &str) -> Result<(), &'static str> {
        let url = fill(template, "name", "id");
        if url.contains("{{") {
            return Err("only {{.NamespaceName}} and {{.NamespaceID}} can be filled in");
        }
        crate::address::Origin::of(&url)
            .map(drop)
            .ok_or("it must be an http or https URL")
    }
}

/// Fills a namespace's name and id into a template in Go's syntax.
fn fill(template: &str, name: &str, id: &str) -> String {
    template
        .replace("{{ ", "{{")
        .replace(" }}", "}}")
        .replace("{{.NamespaceName}}", name)
        .replace("{{.NamespaceID}}", id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_template_comes_before_the_own_address() {
        let namespace = NamespaceRecord {
            name: "a b".into(),
            id: "7".into(),
            ..NamespaceRecord::default()
        };
        let mut settings = Settings::default();
        assert_eq!(settings.callback_url(&namespace, None), None);
        let own = settings.callback_url(&namespace, Some("http://n:1"));
        assert_eq!(own.unwrap(), "http://n:1/namespaces/a%20b/nexus/callback");
        settings.callback_template = "https://lb/{{ .NamespaceName }}/{{.NamespaceID}}".into();
        assert_eq!(
            settings
                .callback_url(&namespace, Some("http://n:1"))
                .unwrap(),
            "https://lb/a%20b/7"
        );
        assert_eq!(
            Settings::check_template(&settings.callback_template),
            Ok(())
        );
        assert!(
            Settings::check_template("https://lb/{{.Other}}").is_err()
                && Settings::check_template("lb/x").is_err()
        );
    }
}
