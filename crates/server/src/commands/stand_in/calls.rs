//! The calls behind the commands that both stand-ins have.

use std::collections::BTreeMap;
use std::time::Duration;

use mainstay_api::pb::grpc::health::v1::HealthCheckRequest;
use mainstay_api::pb::grpc::health::v1::health_check_response::ServingStatus;
use mainstay_api::pb::grpc::health::v1::health_client::HealthClient;
use mainstay_api::temporal::enums::v1::IndexedValueType;
use mainstay_api::temporal::namespace::v1::{NamespaceConfig, UpdateNamespaceInfo};
use mainstay_api::temporal::operatorservice::v1 as operator;
use mainstay_api::temporal::operatorservice::v1::operator_service_client::OperatorServiceClient;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_api::temporal::workflowservice::v1::workflow_service_client::WorkflowServiceClient;
use mainstay_api::time;
use mainstay_engine::search_attributes::type_name;
use mainstay_load_generator::Connection;
use tonic::{Code, Response, Status};

use crate::client::{ClientError, ConnectFlags, Target};
use crate::durations;
use crate::output::{printable, say, tell};
use crate::serve::declarations::attribute_type;

/// The service whose health both commands ask for.
pub const WORKFLOW_SERVICE: &str = "temporal.api.workflowservice.v1.WorkflowService";
/// The retention of a namespace for which none is given, as with both commands.
const DEFAULT_RETENTION: Duration = Duration::from_hours(72);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How many workflows a list shows at most.
const LISTED_MAX: i32 = 1_000;

/// Why a command of a stand-in has failed. Scripts look for some of these words.
#[derive(Debug, thiserror::Error)]
pub enum StandInError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("the server runs, but is not ready")]
    NotServing,
    #[error("Namespace {name} already registered. Namespace already exists.")]
    NamespaceExists { name: String },
    #[error("Namespace {name} is not found.")]
    NamespaceNotFound { name: String },
    #[error("the namespace is given both as an argument and as a flag")]
    NamespaceGivenTwice,
    #[error("data must be KEY=VALUE, and one has no =")]
    DataWithoutValue,
    #[error("each --name needs one --type, got {names} names and {types} types")]
    UnpairedAttributes { names: usize, types: usize },
    #[error("unsupported search attribute type: {kind:?}")]
    UnknownAttributeType { kind: String },
    #[error("search attribute {name} already exists and has different type {stored}")]
    AttributeTypeDiffers { name: String, stored: &'static str },
}

/// What a command sets of a namespace.
pub struct NamespaceSettings {
    pub retention: Option<Duration>,
    pub description: String,
    pub owner_email: String,
    /// Each is `KEY=VALUE`.
    pub data: Vec<String>,
}

/// The search attributes of a namespace: the name of each type, by the attribute's name.
pub struct Attributes {
    pub custom: BTreeMap<String, &'static str>,
    pub system: BTreeMap<String, &'static str>,
}

/// A connection to a server, and the namespace that the command is about.
pub struct Server {
    target: Target,
    connection: Connection,
}

impl Server {
    pub async fn connect(
        flags: &ConnectFlags,
        namespace: Option<&str>,
    ) -> Result<Self, StandInError> {
        let target = Target::new(flags, namespace)?;
        let connection = target.connect(Some(CALL_TIMEOUT)).await?;
        Ok(Self { target, connection })
    }

    pub fn namespace(&self) -> String {
        self.target.namespace().to_owned()
    }

    fn workflows(&self) -> WorkflowServiceClient<Connection> {
        WorkflowServiceClient::new(self.connection.clone()).max_decoding_message_size(usize::MAX)
    }

    fn operator(&self) -> OperatorServiceClient<Connection> {
        OperatorServiceClient::new(self.connection.clone())
    }

    /// The message of a response, or the error for its status.
    fn answer<T>(&self, response: Result<Response<T>, Status>) -> Result<T, StandInError> {
        let name = self.namespace();
        response
            .map(Response::into_inner)
            .map_err(|status| match status.code() {
                Code::AlreadyExists => StandInError::NamespaceExists { name },
                Code::NotFound => StandInError::NamespaceNotFound { name },
                _ => self.target.call_error(&status).into(),
            })
    }

    /// Fails unless the server is ready, which includes its declared namespaces.
    pub async fn check_health(&self) -> Result<(), StandInError> {
        let request = HealthCheckRequest {
            service: WORKFLOW_SERVICE.into(),
        };
        let mut health = HealthClient::new(self.connection.clone());

        match self.answer(health.check(request).await)?.status() {
            ServingStatus::Serving => Ok(()),
            _ => Err(StandInError::NotServing),
        }
    }

    pub async fn register_namespace(
        &self,
        settings: NamespaceSettings,
    ) -> Result<(), StandInError> {
        let retention = settings.retention.unwrap_or(DEFAULT_RETENTION);
        let request = api::RegisterNamespaceRequest {
            namespace: self.namespace(),
            data: data_entries(&settings.data)?,
            description: settings.description,
            owner_email: settings.owner_email,
            workflow_execution_retention_period: retention.try_into().ok(),
            ..Default::default()
        };
        self.answer(self.workflows().register_namespace(request).await)?;

        let name = self.namespace();
        say(format_args!("Namespace {name} successfully registered."));
        Ok(())
    }

    pub async fn update_namespace(&self, settings: NamespaceSettings) -> Result<(), StandInError> {
        let retention = settings.retention.and_then(|given| given.try_into().ok());
        let request = api::UpdateNamespaceRequest {
            namespace: self.namespace(),
            update_info: Some(UpdateNamespaceInfo {
                data: data_entries(&settings.data)?,
                description: settings.description,
                owner_email: settings.owner_email,
                ..Default::default()
            }),
            config: Some(NamespaceConfig {
                workflow_execution_retention_ttl: retention,
                ..Default::default()
            }),
            ..Default::default()
        };
        self.answer(self.workflows().update_namespace(request).await)
            .map(drop)
    }

    pub async fn describe_namespace(&self) -> Result<api::DescribeNamespaceResponse, StandInError> {
        let request = api::DescribeNamespaceRequest {
            namespace: self.namespace(),
            ..Default::default()
        };
        self.answer(self.workflows().describe_namespace(request).await)
    }

    pub async fn list_namespaces(
        &self,
    ) -> Result<Vec<api::DescribeNamespaceResponse>, StandInError> {
        let mut namespaces = Vec::new();
        let mut request = api::ListNamespacesRequest::default();

        loop {
            let page = self.answer(self.workflows().list_namespaces(request.clone()).await)?;
            namespaces.extend(page.namespaces);
            if page.next_page_token.is_empty() {
                return Ok(namespaces);
            }
            request.next_page_token = page.next_page_token;
        }
    }

    pub async fn attributes(&self) -> Result<Attributes, StandInError> {
        let request = operator::ListSearchAttributesRequest {
            namespace: self.namespace(),
        };
        let listed = self.answer(self.operator().list_search_attributes(request).await)?;

        let with_type_name = |(name, kind): (String, i32)| {
            let kind = IndexedValueType::try_from(kind).unwrap_or_default();
            (name, type_name(kind))
        };
        let custom = listed.custom_attributes.into_iter().map(with_type_name);
        let system = listed.system_attributes.into_iter().map(with_type_name);
        Ok(Attributes {
            custom: custom.collect(),
            system: system.collect(),
        })
    }

    /// Adds the attributes that do not exist, and returns how many those were. Each name has the type at its position.
    pub async fn add_attributes(
        &self,
        names: &[String],
        types: &[String],
    ) -> Result<usize, StandInError> {
        if names.len() != types.len() {
            return Err(StandInError::UnpairedAttributes {
                names: names.len(),
                types: types.len(),
            });
        }

        // The server would keep the type of an existing attribute without a word.
        let existing = self.attributes().await?.custom;
        let mut search_attributes = BTreeMap::new();
        for (name, kind) in names.iter().zip(types) {
            let kind = attribute_type(kind)
                .ok_or_else(|| StandInError::UnknownAttributeType { kind: kind.clone() })?;
            match existing.get(name).copied() {
                None => {
                    search_attributes.insert(name.clone(), kind as i32);
                }
                Some(stored) if stored == type_name(kind) => {}
                Some(stored) => {
                    let name = name.clone();
                    return Err(StandInError::AttributeTypeDiffers { name, stored });
                }
            }
        }

        let added = search_attributes.len();
        if added > 0 {
            let request = operator::AddSearchAttributesRequest {
                namespace: self.namespace(),
                search_attributes,
            };
            self.answer(self.operator().add_search_attributes(request).await)?;
        }
        Ok(added)
    }

    /// Prints the first page of the workflows that match a filter, a line for each.
    pub async fn print_workflows(
        &self,
        query: String,
        limit: Option<i32>,
    ) -> Result<(), StandInError> {
        let request = api::ListWorkflowExecutionsRequest {
            namespace: self.namespace(),
            page_size: limit.unwrap_or(LISTED_MAX),
            query,
            ..Default::default()
        };
        let page = self.answer(self.workflows().list_workflow_executions(request).await)?;

        for run in page.executions {
            let status = run.status();
            let started = durations::shown(time::time_ns(run.start_time.as_ref()));
            let workflow_id = run.execution.unwrap_or_default().workflow_id;
            let workflow_type = run.r#type.unwrap_or_default().name;
            say(format_args!(
                "  {status:?}  {}  {}  {started}",
                printable(&workflow_id),
                printable(&workflow_type)
            ));
        }

        if limit.is_none() && !page.next_page_token.is_empty() {
            tell("There are more workflows; `mainstay query` lists all.");
        }
        Ok(())
    }
}

fn data_entries(pairs: &[String]) -> Result<BTreeMap<String, String>, StandInError> {
    let entry = |pair: &String| {
        let (key, value) = pair.split_once('=').ok_or(StandInError::DataWithoutValue)?;
        Ok((key.to_owned(), value.to_owned()))
    };
    pairs.iter().map(entry).collect()
}

/// Prints a namespace, a line for each field. `labels` are those of its name, id, description, owner, state, data and
/// retention, each with what separates it from the value.
pub fn print_namespace(namespace: api::DescribeNamespaceResponse, labels: [&str; 7]) {
    let info = namespace.namespace_info.unwrap_or_default();
    let state = format!("{:?}", info.state());
    let config = namespace.config.unwrap_or_default();
    let seconds = config
        .workflow_execution_retention_ttl
        .unwrap_or_default()
        .seconds;

    // The retention is written as Go writes a duration.
    let values = [
        info.name,
        info.id,
        info.description,
        info.owner_email,
        state,
        format!("{:?}", info.data),
        format!(
            "{}h{}m{}s",
            seconds / 3_600,
            seconds / 60 % 60,
            seconds % 60
        ),
    ];
    for (label, value) in labels.into_iter().zip(values) {
        say(format_args!("{label}{}", printable(&value)));
    }
}

/// Prints search attributes under a heading, a line for each.
pub fn print_attributes<'a>(attributes: impl Iterator<Item = (&'a String, &'a &'static str)>) {
    say(format_args!("  {:<40}  Type", "Name"));
    for (name, kind) in attributes {
        say(format_args!("  {:<40}  {kind}", printable(name)));
    }
}
