//! Search attributes as a client sets or imports them: how many, how large, and the engine's checks of each. Also the
//! namespace's choice of rules for filters on them.

use std::collections::BTreeMap;

use bytes::Bytes;
use mainstay_api::record::NamespaceRecord;
use mainstay_api::temporal::common::v1::SearchAttributes;
use mainstay_api::temporal::history::v1::{HistoryEvent, history_event::Attributes};
use mainstay_base::{Limits, features};
use mainstay_engine::Error;
use mainstay_engine::search_attributes::{
    Excess, add_type, check_count, check_sizes, is_set_by_server, upsert,
};
use mainstay_visibility::FilterRules;
use prost::Message;

use crate::status::{CallResult, invalid};
use crate::validate::sizes::Blobs;

/// Checks the search attributes that a client sets, and adds each value's type to its metadata.
///
/// Null and empty lists mean "not set" and are removed. If none remains, `attributes` becomes `None`.
pub(crate) fn normalise(
    attributes: &mut Option<SearchAttributes>,
    namespace: &NamespaceRecord,
    blobs: Blobs,
) -> CallResult<()> {
    let Some(all) = attributes else { return Ok(()) };
    let refusal = |excess: Excess| invalid(excess.to_string());
    check_count(all, None, &blobs.limits).map_err(refusal)?;

    let mut typed_fields = BTreeMap::new();
    for (name, mut value) in std::mem::take(&mut all.indexed_fields) {
        let is_set = add_type(&name, &mut value, namespace, blobs.level).map_err(invalid)?;
        if is_set {
            typed_fields.insert(name, value);
        }
    }
    all.indexed_fields = typed_fields;
    check_sizes(all, None, &blobs.limits).map_err(refusal)?;

    if all.indexed_fields.is_empty() {
        *attributes = None;
    }
    Ok(())
}

/// Checks the search attributes of a history that is imported or migrated: the number in each event, and the sizes of
/// those that the run has at the end, and that its children are yet to be started with.
pub(crate) fn of_history(events: &[Bytes], blobs: Blobs) -> CallResult<()> {
    if blobs.level < features::LIMITS_ON_EVERY_WAY_IN {
        return Ok(());
    }

    check_history(events, &blobs.limits).map_err(|excess| {
        invalid(format!(
            "the history is above a limit of search attributes: {excess} (set by {})",
            excess.setting()
        ))
    })
}

fn check_history(events: &[Bytes], limits: &Limits) -> Result<(), Excess> {
    let mut merged = SearchAttributes::default();
    let mut unstarted_children = BTreeMap::new();

    // An event that cannot be decoded is refused by the engine.
    let decoded = events
        .iter()
        .filter_map(|event| HistoryEvent::decode(event.clone()).ok());
    for event in decoded {
        let given = match event.attributes {
            Some(Attributes::WorkflowExecutionStartedEventAttributes(started)) => {
                started.search_attributes
            }
            Some(Attributes::UpsertWorkflowSearchAttributesEventAttributes(upserted)) => {
                upserted.search_attributes
            }
            Some(Attributes::StartChildWorkflowExecutionInitiatedEventAttributes(initiated)) => {
                unstarted_children.insert(event.event_id, initiated.search_attributes);
                None
            }
            Some(Attributes::ChildWorkflowExecutionStartedEventAttributes(started)) => {
                unstarted_children.remove(&started.initiated_event_id);
                None
            }
            Some(Attributes::StartChildWorkflowExecutionFailedEventAttributes(failed)) => {
                unstarted_children.remove(&failed.initiated_event_id);
                None
            }
            _ => None,
        };

        if let Some(given) = given {
            upsert(&mut merged, &given);
            let [of_user, _] = by_origin(given);
            check_count(&of_user, None, limits)?;
        }
    }

    for attributes in by_origin(merged) {
        check_sizes(&attributes, None, limits)?;
    }
    for attributes in unstarted_children.values().flatten() {
        check_count(attributes, None, limits)?;
        check_sizes(attributes, None, limits)?;
    }
    Ok(())
}

/// Splits attributes into those of the user and those of the server. What a server adds comes on top of the number and
/// the total, so each part is checked by itself.
fn by_origin(attributes: SearchAttributes) -> [SearchAttributes; 2] {
    let fields = attributes.indexed_fields.into_iter();
    let (of_server, of_user) = fields.partition(|(name, _)| is_set_by_server(name));
    [of_user, of_server].map(|indexed_fields| SearchAttributes { indexed_fields })
}

/// Checks the rules for filters that a request puts into a namespace's data, if it names any. `level` is the feature level.
pub(crate) fn filter_rules(data: &BTreeMap<String, String>, level: u32) -> CallResult<()> {
    const KEY: &str = FilterRules::KEY;

    let Some(value) = data.get(KEY) else {
        return Ok(());
    };
    let Some(rules) = FilterRules::parse(value) else {
        return Err(invalid(format!("{KEY} must be postgres or elasticsearch")));
    };

    if rules != FilterRules::default() && level < features::FILTER_RULES {
        let text = format!("{KEY} is available once all nodes of the cluster are upgraded");
        return Err(Error::FailedPrecondition(text).into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use mainstay_api::temporal::common::v1::Payload;
    use mainstay_api::temporal::enums::v1::IndexedValueType as Type;

    use super::*;
    use crate::status::status_of;

    fn set(name: &str, json: &str) -> Result<Option<SearchAttributes>, String> {
        let kinds = [
            ("I", Type::Int),
            ("K", Type::Keyword),
            ("L", Type::KeywordList),
            ("T", Type::Datetime),
        ];
        let namespace = NamespaceRecord {
            name: "ns".into(),
            search_attributes: kinds
                .map(|(name, kind)| (name.to_string(), kind as i32))
                .into(),
            ..NamespaceRecord::default()
        };
        let metadata = [("encoding".to_string(), Bytes::from_static(b"json/plain"))].into();
        let value = Payload {
            metadata,
            data: json.as_bytes().to_vec().into(),
            ..Payload::default()
        };
        let mut all = Some(SearchAttributes {
            indexed_fields: [(name.to_string(), value)].into(),
        });
        match normalise(
            &mut all,
            &namespace,
            Blobs::new(Default::default(), mainstay_base::features::NEWEST),
        ) {
            Ok(()) => Ok(all),
            Err(refusal) => Err(status_of(&refusal).message().to_string()),
        }
    }

    #[test]
    fn values_have_their_type() {
        let typed = set("I", "42").unwrap().unwrap();
        assert_eq!(typed.indexed_fields["I"].metadata["type"], "Int");
        assert_eq!(
            set("I", "4.0").unwrap_err(),
            "invalid value for search attribute I of type Int: 4"
        );
        assert_eq!(
            set("K", r#"["a",2]"#).unwrap_err(),
            "invalid value for search attribute K of type Keyword: [a 2]"
        );
        assert!(set("K", r#"["a","b"]"#).is_ok());
        assert!(set("K", r#"["one"]"#).is_ok());
        assert_eq!(
            set("L", "[1]").unwrap_err(),
            "invalid value for search attribute L of type KeywordList: [1]"
        );
        assert_eq!(
            set("T", "\"yesterday\"").unwrap_err(),
            "invalid value for search attribute T of type Datetime: yesterday"
        );
        assert_eq!(
            set("X", "1").unwrap_err(),
            "Namespace ns has no mapping defined for search attribute X"
        );
        assert_eq!(
            set("WorkflowId", "1").unwrap_err(),
            "WorkflowId attribute can't be set in SearchAttributes"
        );
    }

    #[test]
    fn null_and_empty_lists_are_not_set() {
        assert_eq!(set("I", "null").unwrap(), None);
        assert_eq!(set("L", "[]").unwrap(), None);
    }

    #[test]
    fn sizes_are_bounded() {
        let long = format!("\"{}\"", "x".repeat(2100));
        assert_eq!(
            set("K", &long).unwrap_err(),
            "search attribute K value size 2102 exceeds size limit 2048"
        );
    }
}
