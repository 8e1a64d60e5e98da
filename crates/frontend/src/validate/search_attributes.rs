//! Search attributes as a client sets them: how many, how large, and the engine's checks of each. Also the
//! namespace's choice of rules for filters on them.

use std::collections::BTreeMap;

use mainstay_api::record::NamespaceRecord;
use mainstay_api::temporal::common::v1::SearchAttributes;
use mainstay_base::features;
use mainstay_engine::Error;
use mainstay_engine::search_attributes::{Excess, add_type, check_count, check_sizes};
use mainstay_visibility::FilterRules;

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

/// Checks the rules for filters that a request puts into a namespace's data, if it names any. `level` is the feature level.
pub(crate) fn filter_rules(data: &BTreeMap<String, String>, level: u32) -> CallResult<()> {
    const KEY: &str = FilterRules::KEY;

    let Some(value) = data.get(KEY) else {
        return Ok(());
    };
    let Some(rules) = FilterRules::parse(value) else {
        return Err(invalid(format!(
            "{KEY} must be default, elasticsearch or postgres"
        )));
    };

    if rules != FilterRules::default() && level < features::FILTER_RULES {
        let text = format!("{KEY} is available once all nodes of the cluster are upgraded");
        return Err(Error::FailedPrecondition(text).into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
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
