//! A workflow that has one activity do its work.

use std::error::Error;
use std::time::Duration;

use temporalio_client::envconfig::LoadClientConfigProfileOptions;
use temporalio_client::{Client, ClientOptions, Connection, WorkflowStartOptions};
use temporalio_macros::{activities, workflow, workflow_methods};
use temporalio_sdk::activities::{ActivityContext, ActivityError};
use temporalio_sdk::{
    ActivityOptions, Runtime, Worker, WorkerOptions, WorkflowContext, WorkflowResult,
};

pub struct Greeter;

#[activities]
impl Greeter {
    #[activity]
    pub async fn greet(_: ActivityContext, name: String) -> Result<String, ActivityError> {
        Ok(format!("Hello, {name}!"))
    }
}

#[workflow]
#[derive(Default)]
pub struct Hello;

#[workflow_methods]
impl Hello {
    #[run]
    pub async fn run(ctx: &mut WorkflowContext<Self>, name: String) -> WorkflowResult<String> {
        let within = ActivityOptions::start_to_close_timeout(Duration::from_secs(10));
        Ok(ctx.execute_activity(Greeter::greet, name, within).await?)
    }
}

async fn greet(client: Client) -> Result<(), Box<dyn Error>> {
    let options = WorkflowStartOptions::new("hello", "hello").build();
    let greeting = client
        .start_workflow(Hello::run, "Mainstay".to_owned(), options)
        .await?;
    println!("{}", greeting.get_result(Default::default()).await?);
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    // The address is that of TEMPORAL_ADDRESS, or localhost:7233.
    let (connection, options) =
        ClientOptions::load_from_config(LoadClientConfigProfileOptions::default())?;
    let client = Client::new(Connection::connect(connection).await?, options)?;
    let options = WorkerOptions::new("hello")
        .register_workflow::<Hello>()?
        .register_activities(Greeter)
        .build();
    let mut worker = Worker::new(
        &Runtime::from_current_tokio(Default::default())?,
        client.clone(),
        options,
    )?;
    tokio::select! {
        ended = worker.run() => Ok(ended?),
        done = greet(client) => done,
    }
}
