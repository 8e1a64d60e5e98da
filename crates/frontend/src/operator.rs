//! OperatorService: search attributes of a namespace, the cluster, deleting namespaces.
//!
//! As on Temporal's SQL stores, a custom attribute is an alias of a column of its type. Here a column is no storage, only a name that
//! the namespace's record keeps beside the attribute, so there can be more than those stores have.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mainstay_access::{Caller, methods};
use mainstay_api::close_rules::{KEPT_ATTRIBUTE, NOTICE_ATTRIBUTE};
use mainstay_api::grpc::Frame;
use mainstay_api::record::NamespaceRecord;
use mainstay_api::temporal::enums::v1::{IndexedValueType as Type, NamespaceState};
use mainstay_api::temporal::operatorservice::v1::*;
use mainstay_base::limits::ID_LENGTH_MAX;
use mainstay_engine::Error;
use mainstay_node::namespace_record::ATTRIBUTES_PER_TYPE_MAX;
use mainstay_node::service::{Namespace, Service};
use mainstay_runtime::Runtime;
use tonic::Status;

use crate::auth::CallOrigin;
use crate::deadline::Budget;
use crate::exchange::EncodedRequest;
use crate::measure::Calls;
use crate::method::{self, Method};
use crate::nexus_endpoints::UrlView;
use crate::status::{CallResult, Refusal, invalid, not_found, status_of};
use crate::validate;
use crate::workflow_service::{CLUSTER, Frontend};
use mainstay_engine::search_attributes::{PREDEFINED, SYSTEM, type_name};

/// How many columns of each type Temporal's SQL stores have.
const POOL: [(Type, usize); 7] = [
    (Type::Bool, 3),
    (Type::Datetime, 3),
    (Type::Double, 3),
    (Type::Int, 3),
    (Type::Keyword, 10),
    (Type::KeywordList, 3),
    (Type::Text, 3),
];
/// Names that Temporal's stores use themselves, and those by which alerts and migrations find pending notices and kept runs.
const RESERVED: [&str; 4] = [
    "NamespaceId",
    "VisibilityTaskKey",
    NOTICE_ATTRIBUTE,
    KEPT_ATTRIBUTE,
];
const RESERVED_PREFIX: &str = "Temporal";
/// How many characters of its id a deleted namespace gets appended to its name.
const DELETED_ID_LENGTH: usize = 5;

/// Serves OperatorService by way of a frontend.
pub(crate) struct Operator<R, S> {
    frontend: Arc<Frontend<R, S>>,
    calls: Arc<Calls>,
}

impl<R: Runtime, S: Service> Operator<R, S> {
    pub(crate) fn new(frontend: Arc<Frontend<R, S>>) -> Self {
        Self {
            frontend,
            calls: Arc::new(Calls::new(NAMES, "Operator")),
        }
    }

    /// Decodes, authorizes and handles one call, and records it in the metrics and the audit log.
    pub(crate) async fn call(
        &self,
        method: &Method<Self, Option<Arc<Caller>>>,
        request: EncodedRequest,
    ) -> Result<Frame, Status> {
        let frontend = &self.frontend;
        let origin = CallOrigin::of(request.extensions());
        let budget = Budget::of(request.metadata().as_ref());
        let request = (method.decode)(request.into_inner())?;

        let measured = self.calls.begin::<R, S>(
            &frontend.service,
            method.number,
            request.namespace(),
            budget,
        );
        // `about` is what the audit event says of the request. From here on the call gets one, however it ends.
        let about = frontend.about(&*request);
        let mut audit = frontend.begin_audit(&method.policy, &origin, &about);

        let answer = match frontend.authorize(&method.policy, &origin, &*request) {
            Ok(()) => {
                // The handler gets an operator of its own only if it can add to the call's audit event.
                let audited = frontend.with_audit(&about).map(|frontend| Self {
                    frontend: Arc::new(frontend),
                    calls: Arc::clone(&self.calls),
                });
                let operator = audited.as_ref().unwrap_or(self);
                (method.handle)(operator, origin.caller.clone(), request).await
            }
            Err(refusal) => Err(refusal),
        };

        // This node may only be behind, so "not found" is confirmed first.
        let answer = match answer {
            Err(Refusal::Error(Error::NamespaceNotFound(named))) => {
                Err(frontend.confirm_unknown(named).await)
            }
            answer => answer,
        };

        measured.end(&answer);
        audit.finish(answer.as_ref().err());
        answer.map_err(|refusal| status_of(&refusal))
    }

    /// Looks up the namespace that a request names.
    fn namespace(&self, name: &str) -> CallResult<Namespace> {
        if name.is_empty() {
            return Err(invalid("Namespace is not set on request."));
        }

        let service = &self.frontend.service;
        Ok(service
            .namespace(name)
            .ok_or_else(|| service.no_namespace(name))?)
    }

    /// Adds custom search attributes to a namespace.
    async fn add(
        &self,
        request: AddSearchAttributesRequest,
    ) -> CallResult<AddSearchAttributesResponse> {
        if request.search_attributes.is_empty() {
            return Err(invalid("SearchAttributes are not set on request."));
        }
        for (name, kind) in &request.search_attributes {
            if is_reserved(name) {
                return Err(invalid(format!(
                    "Search attribute {name} is reserved by system."
                )));
            }
            if Type::try_from(*kind).is_err() {
                return Err(invalid(format!("Unknown search attribute type: {kind}.")));
            }
        }

        // This only checks the namespace.
        self.namespace(&request.namespace)?;
        let add = |record: &mut NamespaceRecord| add_attributes(record, &request.search_attributes);
        self.frontend
            .change_namespace(&request.namespace, add)
            .await?;
        Ok(AddSearchAttributesResponse::default())
    }

    /// Removes custom search attributes from a namespace. A name that it does not have is no error.
    async fn remove(
        &self,
        request: RemoveSearchAttributesRequest,
    ) -> CallResult<RemoveSearchAttributesResponse> {
        if request.search_attributes.is_empty() {
            return Err(invalid("SearchAttributes are not set on request."));
        }
        // This only checks the namespace.
        self.namespace(&request.namespace)?;
        for name in &request.search_attributes {
            let is_column = || columns().any(|(column, _)| column == *name);
            if is_built_in(name) || is_column() {
                return Err(invalid(format!(
                    "Unable to remove non-custom search attributes: {name}."
                )));
            }
        }

        let remove = |record: &mut NamespaceRecord| {
            // All columns are recorded first, or a remaining attribute could move to one that becomes free.
            record.search_attribute_columns = aliases(record);
            record
                .search_attributes
                .retain(|name, _| !request.search_attributes.contains(name));
            record
                .search_attribute_columns
                .retain(|_, name| !request.search_attributes.contains(name));
            Ok(())
        };
        self.frontend
            .change_namespace(&request.namespace, remove)
            .await?;
        Ok(RemoveSearchAttributesResponse::default())
    }

    /// Lists the custom and the built-in search attributes of a namespace.
    async fn list(
        &self,
        request: ListSearchAttributesRequest,
    ) -> CallResult<ListSearchAttributesResponse> {
        let namespace = self.namespace(&request.namespace)?;
        let named = |(name, kind): &(&str, Type)| (name.to_string(), *kind as i32);
        Ok(ListSearchAttributesResponse {
            custom_attributes: namespace.search_attributes.clone(),
            system_attributes: SYSTEM.iter().chain(&PREDEFINED).map(named).collect(),
            storage_schema: BTreeMap::new(),
        })
    }

    /// Marks a namespace as deleted, and renames it so that its name is free at once. This call erases none of its data.
    async fn delete(&self, request: DeleteNamespaceRequest) -> CallResult<DeleteNamespaceResponse> {
        self.frontend.service.catch_up_on_namespaces().await?;
        let (namespace, name_or_id) =
            match (request.namespace.as_str(), request.namespace_id.as_str()) {
                ("", "") => return Err(invalid("Namespace not set on request.")),
                (name, "") => (self.frontend.namespace_by_name(name), name),
                ("", id) => (self.frontend.namespace_with_id(id), id),
                _ => {
                    return Err(invalid(
                        "Only one of namespace name or Id should be set on request.",
                    ));
                }
            };
        let namespace = namespace.ok_or_else(|| self.frontend.service.no_namespace(name_or_id))?;

        // A retry must not lengthen the name again.
        if namespace.state() == NamespaceState::Deleted && namespace.name.contains("-deleted-") {
            return Ok(DeleteNamespaceResponse {
                deleted_namespace: namespace.name.clone(),
            });
        }

        let short_id: String = namespace.id.chars().take(DELETED_ID_LENGTH).collect();
        let deleted_namespace = format!("{}-deleted-{short_id}", namespace.name);
        let delete = |record: &mut NamespaceRecord| {
            record.name.clone_from(&deleted_namespace);
            record.state = NamespaceState::Deleted as i32;
            Ok(())
        };
        self.frontend
            .change_read_namespace(&namespace, delete)
            .await?;
        Ok(DeleteNamespaceResponse { deleted_namespace })
    }

    /// Lists this cluster alone, since there is no replication between clusters.
    async fn clusters(&self, _: ListClustersRequest) -> CallResult<ListClustersResponse> {
        let cluster = ClusterMetadata {
            cluster_name: CLUSTER.into(),
            cluster_id: self.frontend.service.cluster_id(),
            address: self.frontend.config.address.clone(),
            http_address: self.frontend.config.http_address.clone(),
            initial_failover_version: 1,
            history_shard_count: self.frontend.config.shard_count,
            is_connection_enabled: true,
            ..ClusterMetadata::default()
        };
        Ok(ListClustersResponse {
            clusters: vec![cluster],
            ..ListClustersResponse::default()
        })
    }

    /// Always fails, since there are no remote clusters.
    async fn remove_cluster(
        &self,
        _: RemoveRemoteClusterRequest,
    ) -> CallResult<RemoveRemoteClusterResponse> {
        Err(not_found(
            "The cluster to be deleted cannot be found in clusters cache.",
        ))
    }
}

/// Whether a name is that of a system attribute or a predefined one.
fn is_built_in(name: &str) -> bool {
    SYSTEM
        .iter()
        .chain(&PREDEFINED)
        .any(|(built_in, _)| *built_in == name)
}

/// Whether a custom attribute must not have this name.
pub(crate) fn is_reserved(name: &str) -> bool {
    is_built_in(name) || RESERVED.contains(&name) || name.starts_with(RESERVED_PREFIX)
}

/// Adds custom attributes to a namespace's record, and gives each new one a column.
fn add_attributes(
    record: &mut NamespaceRecord,
    attributes: &BTreeMap<String, i32>,
) -> CallResult<()> {
    let before = record.search_attributes.len();
    for (name, kind) in attributes {
        add_attribute(record, name, Type::try_from(*kind).unwrap_or_default())?;
    }

    if record.search_attributes.len() > before {
        record.search_attribute_columns = aliases(record);
    }
    Ok(())
}

/// Adds one custom attribute, without a column. An attribute that exists keeps its type. An empty name is ignored.
pub(crate) fn add_attribute(
    record: &mut NamespaceRecord,
    name: &str,
    kind: Type,
) -> CallResult<()> {
    if name.is_empty() || record.search_attributes.contains_key(name) {
        return Ok(());
    }
    validate::at_most(
        "a name in search_attributes",
        name.len(),
        "bytes",
        ID_LENGTH_MAX,
    )?;

    // No attribute may have the unspecified type, so its limit of 0 refuses it.
    let limit = if kind == Type::Unspecified {
        0
    } else {
        ATTRIBUTES_PER_TYPE_MAX
    };
    let used = record
        .search_attributes
        .values()
        .filter(|other_kind| **other_kind == kind as i32)
        .count();
    if used >= limit {
        let text = format!(
            "cannot have more than {limit} search attribute of type {}.",
            type_name(kind)
        );
        return Err(invalid(format!(
            "Unable to create search attributes: {text}"
        )));
    }

    record.search_attributes.insert(name.into(), kind as i32);
    Ok(())
}

/// The name of a column, such as `Keyword01`.
fn column_name(kind: Type, number: usize) -> String {
    format!("{}{number:02}", type_name(kind))
}

/// The type of the column with this name. `None` if no attribute can have such a column.
fn column_type(column: &str) -> Option<Type> {
    POOL.into_iter().map(|(kind, _)| kind).find(|kind| {
        let number = column
            .strip_prefix(type_name(*kind))
            .and_then(|number| number.parse().ok());
        number.is_some_and(|n| {
            (1..=ATTRIBUTES_PER_TYPE_MAX).contains(&n) && column_name(*kind, n) == column
        })
    })
}

/// The columns that Temporal lists among its own attributes: `Bool01` and so on.
pub(crate) fn columns() -> impl Iterator<Item = (String, Type)> {
    POOL.into_iter()
        .flat_map(|(kind, count)| (1..=count).map(move |n| (column_name(kind, n), kind)))
}

/// Maps column names to the custom attributes that are their aliases. A column is only a name here, as Temporal's SQL
/// stores have them. An attribute that was added without a column gets the first free one of its type.
pub(crate) fn aliases(namespace: &NamespaceRecord) -> BTreeMap<String, String> {
    let mut aliases = namespace.search_attribute_columns.clone();
    let placed: BTreeSet<&String> = namespace.search_attribute_columns.values().collect();
    // For each type, the numbers of the columns that have not been tried.
    let mut untried = BTreeMap::new();

    for (name, kind) in &namespace.search_attributes {
        if placed.contains(name) {
            continue;
        }

        let kind = Type::try_from(*kind).unwrap_or_default();
        let mut candidates = untried
            .entry(kind)
            .or_insert(1..usize::MAX)
            .map(|n| column_name(kind, n));
        if let Some(column) = candidates.find(|column| !aliases.contains_key(column)) {
            aliases.insert(column, name.clone());
        }
    }
    aliases
}

/// Adds and removes attributes by their columns, as UpdateNamespace does. An empty alias frees its column.
///
/// As recorded from Temporal, a name that another column has is left there, and a column that does not exist is only
/// remembered.
pub(crate) fn update_aliases(
    record: &mut NamespaceRecord,
    update: &BTreeMap<String, String>,
) -> CallResult<()> {
    if update.is_empty() {
        return Ok(());
    }

    let mut present = aliases(record);
    for (column, alias) in update {
        match (present.get(column), alias.as_str()) {
            (Some(name), "") => {
                record.search_attributes.remove(name);
                present.remove(column);
            }
            (Some(name), alias) if name != alias => {
                return Err(invalid(
                    "Custom search attribute field name already allocated.",
                ));
            }
            (None, alias) if !alias.is_empty() && !present.values().any(|name| name == alias) => {
                let longest = alias.len().max(column.len());
                validate::at_most(
                    "a name in custom_search_attribute_aliases",
                    longest,
                    "bytes",
                    ID_LENGTH_MAX,
                )?;

                present.insert(column.clone(), alias.to_string());
                if let Some(kind) = column_type(column) {
                    record
                        .search_attributes
                        .insert(alias.to_string(), kind as i32);
                }
            }
            // The column has this alias already, is free already, or the alias belongs to another column.
            _ => {}
        }
    }

    record.search_attribute_columns = present;
    Ok(())
}

/// Registers the calls: RPC, request, response, path of the method from [`Operator`]. After `with` follows a function of
/// the caller, whose result the method gets as its second argument.
macro_rules! register {
    ($($name:ident($request:ty) -> $response:ty: $($method:ident).+ $(with $of_caller:path)?,)*) => {
        const NAMES: &[&str] = &[$(stringify!($name)),*];

        impl<R: Runtime, S: Service> Operator<R, S> {
            pub(crate) const METHODS: &[Method<Self, Option<Arc<Caller>>>] = method::table! {
                methods::OPERATOR_SERVICE,
                |operator, _caller, request| $($name($request) -> $response = operator$(.$method)+(request $(, $of_caller(_caller.as_deref()))?),)*
            };
        }
    };
}

register! {
    add_search_attributes(AddSearchAttributesRequest) -> AddSearchAttributesResponse: add,
    create_nexus_endpoint(CreateNexusEndpointRequest) -> CreateNexusEndpointResponse: frontend.create_endpoint,
    delete_namespace(DeleteNamespaceRequest) -> DeleteNamespaceResponse: delete,
    delete_nexus_endpoint(DeleteNexusEndpointRequest) -> DeleteNexusEndpointResponse: frontend.delete_endpoint,
    get_nexus_endpoint(GetNexusEndpointRequest) -> GetNexusEndpointResponse: frontend.get_endpoint with UrlView::of,
    list_clusters(ListClustersRequest) -> ListClustersResponse: clusters,
    list_nexus_endpoints(ListNexusEndpointsRequest) -> ListNexusEndpointsResponse: frontend.list_endpoints with UrlView::of,
    list_search_attributes(ListSearchAttributesRequest) -> ListSearchAttributesResponse: list,
    remove_remote_cluster(RemoveRemoteClusterRequest) -> RemoveRemoteClusterResponse: remove_cluster,
    remove_search_attributes(RemoveSearchAttributesRequest) -> RemoveSearchAttributesResponse: remove,
    update_nexus_endpoint(UpdateNexusEndpointRequest) -> UpdateNexusEndpointResponse: frontend.update_endpoint,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::{Refusal, status_of};

    fn text(answer: Result<(), Refusal>) -> String {
        answer
            .err()
            .map(|refusal| status_of(&refusal).message().to_string())
            .unwrap_or_default()
    }

    #[test]
    fn each_type_has_its_limit() {
        let mut record = NamespaceRecord::default();
        for n in 0..100 {
            assert_eq!(
                text(add_attribute(&mut record, &format!("B{n}"), Type::Bool)),
                ""
            );
        }
        let full = "Unable to create search attributes: cannot have more than 100 search attribute of type Bool.";
        assert_eq!(text(add_attribute(&mut record, "B100", Type::Bool)), full);
        assert_eq!(text(add_attribute(&mut record, "B1", Type::Int)), "");
        assert_eq!(record.search_attributes["B1"], Type::Bool as i32);
    }

    #[test]
    fn columns_stand_for_attributes() {
        let mut record = NamespaceRecord::default();
        let update =
            |column: &str, alias: &str| BTreeMap::from([(column.to_string(), alias.to_string())]);
        assert_eq!(
            text(update_aliases(&mut record, &update("Keyword01", "Mine"))),
            ""
        );
        assert_eq!(aliases(&record), update("Keyword01", "Mine"));
        let allocated = "Custom search attribute field name already allocated.";
        assert_eq!(
            text(update_aliases(&mut record, &update("Keyword01", "Other"))),
            allocated
        );
        assert_eq!(
            text(update_aliases(&mut record, &update("Keyword01", ""))),
            ""
        );
        assert!(record.search_attributes.is_empty());
        for (column, alias) in [
            ("Int01", "Number"),
            ("Keyword02", "Number"),
            ("NoSuchColumn", "X"),
            ("Keyword03", "K"),
        ] {
            assert_eq!(
                text(update_aliases(&mut record, &update(column, alias))),
                ""
            );
        }
        let pair = |(column, alias): (&str, &str)| (column.to_string(), alias.to_string());
        let expected = [
            ("Int01", "Number"),
            ("Keyword03", "K"),
            ("NoSuchColumn", "X"),
        ]
        .map(pair);
        assert_eq!(aliases(&record), BTreeMap::from(expected));
        assert!(
            !record.search_attributes.contains_key("X"),
            "a column that does not exist has no type"
        );
        assert_eq!(text(add_attribute(&mut record, "A", Type::Keyword)), "");
        assert_eq!(
            aliases(&record)["Keyword01"],
            "A",
            "a new attribute takes the first free column"
        );
        assert_eq!(aliases(&record)["Keyword03"], "K", "and moves no other");
    }

    #[test]
    fn the_servers_names_are_reserved() {
        for name in ["WorkflowId", "BuildIds", "TemporalMine", "NamespaceId"] {
            assert!(is_reserved(name), "{name}");
        }
        assert!(is_reserved("MainstayNotice") && is_reserved("MainstayKeptUntil"));
        assert!(!is_reserved("Mine"));
    }
}
