//! Says which rules for filters the target's namespace needs to answer as the source does.
//!
//! The choice stays with the operator: it changes which workflows a filter finds, and so what a batch job acts on.

use std::collections::BTreeMap;

use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::sync::lock;
use mainstay_visibility::FilterRules;
use tonic::Code;

use crate::server::{call, unless};
use crate::settings::NOT_MAINSTAY;
use crate::{Migration, Result};

impl Migration {
    /// Reports the rules that fit the source, and warns if the target's namespace has others. `source_data` is the data of
    /// the source's namespace.
    pub(crate) async fn advise_filter_rules(
        &self,
        source_data: &BTreeMap<String, String>,
    ) -> Result<()> {
        // The data moves, and a choice that it has with it.
        if source_data.contains_key(FilterRules::KEY) {
            lock(&self.report).filter_rules = Some(FilterRules::of_namespace(source_data).name());
            return Ok(());
        }

        // A caller with rights to one namespace may not be told about the cluster.
        let answer = self.source.call(&api::GetClusterInfoRequest {}).await;
        let store = unless(answer, &NOT_MAINSTAY)?
            .unwrap_or_default()
            .visibility_store;
        let Some(fitting) = rules_of_store(&store) else {
            return Ok(());
        };
        lock(&self.report).filter_rules = Some(fitting.name());

        // A dry run does not register the target's namespace.
        let answer = call!(self.target, api::DescribeNamespaceRequest {}).await;
        let target = unless(answer, &[Code::NotFound])?.unwrap_or_default();
        let target_data = target.namespace_info.unwrap_or_default().data;
        if FilterRules::of_namespace(&target_data) != fitting {
            self.warn(
                "namespace",
                &self.options.source,
                &format!("the source's visibility store is {store}, where some filters find other workflows"),
                &format!(
                    "at the target: {} --data {}={}",
                    self.target.command("operator namespace update"),
                    FilterRules::KEY,
                    fitting.name()
                ),
            );
        }
        Ok(())
    }
}

/// The rules that come closest to a visibility store. A source that moves between two stores names both, the primary first.
fn rules_of_store(store: &str) -> Option<FilterRules> {
    match store {
        "" => None,
        _ if store.starts_with("postgres") => Some(FilterRules::Postgres),
        _ if store.starts_with("elasticsearch") => Some(FilterRules::Elasticsearch),
        // MySQL and SQLite also search words without their case and punctuation, and compare times exactly.
        _ => Some(FilterRules::Default),
    }
}
