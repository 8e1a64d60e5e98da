//! A workflow that is started every second, until its schedule is deleted.

use std::error::Error;
use std::time::{Duration, UNIX_EPOCH};

use temporalio_client::envconfig::LoadClientConfigProfileOptions;
use temporalio_client::schedules::{CreateScheduleOptions, ScheduleAction, ScheduleSpec};
use temporalio_client::{Client, ClientOptions, Connection};
use temporalio_macros::{workflow, workflow_methods};
use temporalio_sdk::{Runtime, Worker, WorkerOptions, WorkflowContext, WorkflowResult};

#[workflow]
#[derive(Default)]
pub struct Report;

#[workflow_methods]
impl Report {
    #[run]
    pub async fn run(ctx: &mut WorkflowContext<Self>) -> WorkflowResult<String> {
        let since = ctx
            .workflow_time()
            .and_then(|now| now.duration_since(UNIX_EPOCH).ok())
            .unwrap_or_default();
        let (hours, minutes, seconds) = (
            since.as_secs() / 3600 % 24,
            since.as_secs() / 60 % 60,
            since.as_secs() % 60,
        );
        Ok(format!("written at {hours:02}:{minutes:02}:{seconds:02}"))
    }
}

async fn every_second(client: Client) -> Result<(), Box<dyn Error>> {
    let options = CreateScheduleOptions::builder()
        .action(ScheduleAction::start_workflow(
            Report::run,
            (),
            "reports",
            "report",
        ))
        .spec(ScheduleSpec::from_interval(Duration::from_secs(1)))
        .build();
    let schedule = client.create_schedule("reports", options).await?;
    let mut started = Vec::new();
    while started.len() < 2 {
        tokio::time::sleep(Duration::from_millis(200)).await;
        started = schedule
            .describe(Default::default())
            .await?
            .recent_actions();
    }
    schedule.delete(Default::default()).await?;
    for one in &started[..2] {
        let report = client.get_workflow_handle::<Report>(&one.workflow_id);
        println!("{}", report.get_result(Default::default()).await?);
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    // The address is that of TEMPORAL_ADDRESS, or localhost:7233.
    let (connection, options) =
        ClientOptions::load_from_config(LoadClientConfigProfileOptions::default())?;
    let client = Client::new(Connection::connect(connection).await?, options)?;
    let options = WorkerOptions::new("reports")
        .register_workflow::<Report>()?
        .build();
    let mut worker = Worker::new(
        &Runtime::from_current_tokio(Default::default())?,
        client.clone(),
        options,
    )?;
    tokio::select! {
        ended = worker.run() => Ok(ended?),
        done = every_second(client) => done,
    }
}
