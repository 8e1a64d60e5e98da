//! A new version of a worker that gets a growing share of the workflows, and a way back. What runs already stays on its version.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use temporalio_client::envconfig::LoadClientConfigProfileOptions;
use temporalio_client::tonic::IntoRequest;
use temporalio_client::{Client, ClientOptions, Connection, WorkflowStartOptions};
use temporalio_common::worker::{
    VersioningBehavior, WorkerDeploymentOptions, WorkerDeploymentVersion,
};
use temporalio_macros::{activities, workflow, workflow_methods};
use temporalio_protos::temporal::api::workflowservice::v1::{
    SetWorkerDeploymentCurrentVersionRequest, SetWorkerDeploymentRampingVersionRequest,
};
use temporalio_sdk::activities::{ActivityContext, ActivityError};
use temporalio_sdk::{
    ActivityOptions, Runtime, SyncWorkflowContext, Worker, WorkerOptions, WorkflowContext,
    WorkflowResult,
};

type Done<T> = Result<T, Box<dyn Error>>;

pub struct Van {
    version: &'static str,
}

#[activities]
impl Van {
    #[activity]
    pub async fn ship(self: Arc<Self>, _: ActivityContext) -> Result<String, ActivityError> {
        Ok(self.version.to_owned())
    }
}

#[workflow]
#[derive(Default)]
pub struct Order {
    is_paid: bool,
}

#[workflow_methods]
impl Order {
    #[run]
    pub async fn run(ctx: &mut WorkflowContext<Self>) -> WorkflowResult<String> {
        ctx.wait_condition(|order| order.is_paid).await?;
        let within = ActivityOptions::start_to_close_timeout(Duration::from_secs(10));
        Ok(ctx.execute_activity(Van::ship, (), within).await?)
    }

    #[signal]
    pub fn pay(&mut self, _: &mut SyncWorkflowContext<Self>) {
        self.is_paid = true;
    }
}

fn worker(runtime: &Runtime, client: &Client, version: &'static str) -> Done<Worker> {
    let named = WorkerDeploymentVersion::builder()
        .deployment_name("shop")
        .build_id(version)
        .build();
    let deployment = WorkerDeploymentOptions::new(named)
        .use_worker_versioning(true)
        .default_versioning_behavior(VersioningBehavior::Pinned)
        .build();
    let options = WorkerOptions::new("orders")
        .deployment_options(deployment)
        .register_workflow::<Order>()?
        .register_activities(Van { version })
        .build();
    Ok(Worker::new(runtime, client.clone(), options)?)
}

async fn set_current(client: &Client, version: &str) {
    let request = SetWorkerDeploymentCurrentVersionRequest {
        namespace: "default".into(),
        deployment_name: "shop".into(),
        build_id: version.into(),
        ..Default::default()
    };
    let mut service = client.connection().workflow_service();
    // A version is known as soon as its worker polls.
    while service
        .set_worker_deployment_current_version(request.clone().into_request())
        .await
        .is_err()
    {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn ramp(client: &Client, version: &str, percentage: f32) {
    let request = SetWorkerDeploymentRampingVersionRequest {
        namespace: "default".into(),
        deployment_name: "shop".into(),
        build_id: version.into(),
        percentage,
        ..Default::default()
    };
    let mut service = client.connection().workflow_service();
    while service
        .set_worker_deployment_ramping_version(request.clone().into_request())
        .await
        .is_err()
    {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn ten_orders(client: &Client) -> Done<String> {
    let mut orders = Vec::new();
    for number in 0..10 {
        let options = WorkflowStartOptions::new("orders", format!("order-{number}")).build();
        let order = client.start_workflow(Order::run, (), options).await?;
        order.signal(Order::pay, (), Default::default()).await?;
        orders.push(order);
    }
    let (mut first, mut second) = (0, 0);
    for order in orders {
        *(if order.get_result(Default::default()).await? == "1" {
            &mut first
        } else {
            &mut second
        }) += 1;
    }
    Ok(format!("{first} by version 1, {second} by version 2"))
}

async fn sell(client: Client) -> Done<()> {
    set_current(&client, "1").await;
    ramp(&client, "2", 0.0).await;
    let options = WorkflowStartOptions::new("orders", "first-order").build();
    let first = client.start_workflow(Order::run, (), options).await?;
    for percentage in [0.0, 50.0, 100.0] {
        ramp(&client, "2", percentage).await;
        println!("{percentage} %: {}", ten_orders(&client).await?);
    }
    ramp(&client, "2", 0.0).await;
    println!("rolled back: {}", ten_orders(&client).await?);
    set_current(&client, "2").await;
    first.signal(Order::pay, (), Default::default()).await?;
    println!(
        "the first order: by version {}",
        first.get_result(Default::default()).await?
    );
    Ok(())
}

#[tokio::main]
async fn main() -> Done<()> {
    // The address is that of TEMPORAL_ADDRESS, or localhost:7233.
    let (connection, options) =
        ClientOptions::load_from_config(LoadClientConfigProfileOptions::default())?;
    let client = Client::new(Connection::connect(connection).await?, options)?;
    let runtime = Runtime::from_current_tokio(Default::default())?;
    let (mut one, mut two) = (
        worker(&runtime, &client, "1")?,
        worker(&runtime, &client, "2")?,
    );
    tokio::select! {
        ended = one.run() => Ok(ended?),
        ended = two.run() => Ok(ended?),
        done = sell(client) => done,
    }
}
