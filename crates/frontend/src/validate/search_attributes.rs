//! Search attributes as a client sets them: how many, how large, and the engine's checks of each.

use std::collections::BTreeMap;

use mainstay_api::record::NamespaceRecord;
use mainstay_api::temporal::common::v1::SearchAttributes;
use mainstay_engine::search_attributes::add_type;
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
    let count_max = blobs.limits.attribute_count as usize;
    let size_max = blobs.limits.attribute_size as usize;
    let total_max = blobs.limits.attributes_size as usize;

    let count = all.indexed_fields.len();
    if count > count_max {
        return Err(invalid(format!(
            "number of search attributes {count} exceeds limit {count_max}"
        )));
    }

    let mut typed_fields = BTreeMap::new();
    for (name, mut value) in std::mem::take(&mut all.indexed_fields) {
        let is_set = add_type(&name, &mut value, namespace, blobs.level).map_err(invalid)?;
        if is_set {
            typed_fields.insert(name, value);
        }
    }
    all.indexed_fields = typed_fields;

    for (name, value) in &all.indexed_fields {
        let size = value.data.len();
        if size > size_max {
            return Err(invalid(format!(
                "search attribute {name} value size {size} exceeds size limit {size_max}"
            )));
        }
    }

    let total = all.encoded_len();
    if total > total_max {
        return Err(invalid(format!(
            "total size of search attributes {total} exceeds size limit {total_max}"
        )));
    }

    if all.indexed_fields.is_empty() {
        *attributes = None;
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
            set("K", r#"["a","b"]"#).unwrap_err(),
            "invalid value for search attribute K of type Keyword: [a b]"
        );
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
