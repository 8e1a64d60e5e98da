//! A workflow that is told things while it runs: a signal is left there, an update is answered.

use std::error::Error;

use temporalio_client::envconfig::LoadClientConfigProfileOptions;
use temporalio_client::{
    Client, ClientOptions, Connection, WorkflowStartOptions, errors::WorkflowUpdateError,
};
use temporalio_macros::{workflow, workflow_methods};
use temporalio_sdk::{
    Runtime, SyncWorkflowContext, Worker, WorkerOptions, WorkflowContext, WorkflowContextView,
    WorkflowResult,
};

#[workflow]
#[derive(Default)]
pub struct Basket {
    prices: Vec<i32>,
    is_paid: bool,
}

#[workflow_methods]
impl Basket {
    #[run]
    pub async fn run(ctx: &mut WorkflowContext<Self>) -> WorkflowResult<usize> {
        ctx.wait_condition(|basket| basket.is_paid).await?;
        Ok(ctx.state(|basket| basket.prices.len()))
    }

    #[signal]
    pub fn add(&mut self, _: &mut SyncWorkflowContext<Self>, price: i32) {
        self.prices.push(price);
    }

    #[update]
    pub fn pay(&mut self, _: &mut SyncWorkflowContext<Self>) -> i32 {
        self.is_paid = true;
        self.prices.iter().sum()
    }

    #[update_validator(pay)]
    fn is_payable(
        &self,
        _: &WorkflowContextView,
        _: &(),
    ) -> Result<(), Box<dyn Error + Send + Sync>> {
        if self.prices.is_empty() {
            Err("the basket is empty".into())
        } else {
            Ok(())
        }
    }
}

async fn shop(client: Client) -> Result<(), Box<dyn Error>> {
    let options = WorkflowStartOptions::new("basket", "basket").build();
    let basket = client.start_workflow(Basket::run, (), options).await?;
    match basket
        .execute_update(Basket::pay, (), Default::default())
        .await
    {
        Err(WorkflowUpdateError::Failed(refusal)) => println!("refused: {}", refusal.message),
        other => drop(other?),
    }
    basket.signal(Basket::add, 3, Default::default()).await?;
    basket.signal(Basket::add, 4, Default::default()).await?;
    println!(
        "paid: {}",
        basket
            .execute_update(Basket::pay, (), Default::default())
            .await?
    );
    println!(
        "things in the basket: {}",
        basket.get_result(Default::default()).await?
    );
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    // The address is that of TEMPORAL_ADDRESS, or localhost:7233.
    let (connection, options) =
        ClientOptions::load_from_config(LoadClientConfigProfileOptions::default())?;
    let client = Client::new(Connection::connect(connection).await?, options)?;
    let options = WorkerOptions::new("basket")
        .register_workflow::<Basket>()?
        .build();
    let mut worker = Worker::new(
        &Runtime::from_current_tokio(Default::default())?,
        client.clone(),
        options,
    )?;
    tokio::select! {
        ended = worker.run() => Ok(ended?),
        done = shop(client) => done,
    }
}
