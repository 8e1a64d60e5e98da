//! Steps that are undone, the last one first, when a later step fails.

use std::error::Error;
use std::time::Duration;

use temporalio_client::envconfig::LoadClientConfigProfileOptions;
use temporalio_client::errors::WorkflowGetResultError;
use temporalio_client::{Client, ClientOptions, Connection, WorkflowStartOptions};
use temporalio_macros::{activities, workflow, workflow_methods};
use temporalio_sdk::activities::{ActivityContext, ActivityError};
use temporalio_sdk::{
    ActivityOptions, ApplicationFailure, Runtime, Worker, WorkerOptions, WorkflowContext,
    WorkflowResult,
};

pub struct Agency;

#[activities]
impl Agency {
    #[activity]
    pub async fn book(_: ActivityContext, what: String) -> Result<(), ActivityError> {
        if what == "car" {
            return Err(ActivityError::application(
                ApplicationFailure::non_retryable("no car is left"),
            ));
        }
        println!("booked the {what}");
        Ok(())
    }

    #[activity]
    pub async fn cancel(_: ActivityContext, what: String) -> Result<(), ActivityError> {
        println!("cancelled the {what}");
        Ok(())
    }
}

#[workflow]
#[derive(Default)]
pub struct Trip;

#[workflow_methods]
impl Trip {
    #[run]
    pub async fn run(ctx: &mut WorkflowContext<Self>) -> WorkflowResult<()> {
        let within = ActivityOptions::start_to_close_timeout(Duration::from_secs(10));
        let mut begun = Vec::new();
        for what in ["flight", "hotel", "car"] {
            // Noted first: a step that fails may have done its work all the same.
            begun.push(what);
            if let Err(failure) = ctx
                .execute_activity(Agency::book, what.to_owned(), within.clone())
                .await
            {
                for what in begun.into_iter().rev() {
                    ctx.execute_activity(Agency::cancel, what.to_owned(), within.clone())
                        .await?;
                }
                return Err(failure.into());
            }
        }
        Ok(())
    }
}

async fn travel(client: Client) -> Result<(), Box<dyn Error>> {
    let options = WorkflowStartOptions::new("saga", "saga").build();
    let trip = client.start_workflow(Trip::run, (), options).await?;
    match trip.get_result(Default::default()).await {
        Err(WorkflowGetResultError::Failed(failure)) => {
            // The workflow failed because of an activity, and that because of the last one.
            let reasons =
                std::iter::successors(Some(&*failure as &dyn Error), |reason| (*reason).source());
            println!(
                "the trip failed: {}",
                reasons.last().map(ToString::to_string).unwrap_or_default()
            );
            Ok(())
        }
        other => Ok(other?),
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    // The address is that of TEMPORAL_ADDRESS, or localhost:7233.
    let (connection, options) =
        ClientOptions::load_from_config(LoadClientConfigProfileOptions::default())?;
    let client = Client::new(Connection::connect(connection).await?, options)?;
    let options = WorkerOptions::new("saga")
        .register_workflow::<Trip>()?
        .register_activities(Agency)
        .build();
    let mut worker = Worker::new(
        &Runtime::from_current_tokio(Default::default())?,
        client.clone(),
        options,
    )?;
    tokio::select! {
        ended = worker.run() => Ok(ended?),
        done = travel(client) => done,
    }
}
