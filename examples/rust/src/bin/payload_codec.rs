//! Payloads that are packed before they leave the program. A codec that encrypts them has the same form, and its key stays here.

use std::error::Error;
use std::io::Read;

use flate2::Compression;
use flate2::read::{ZlibDecoder, ZlibEncoder};
use futures::future::BoxFuture;
use prost::Message;
use temporalio_client::envconfig::LoadClientConfigProfileOptions;
use temporalio_client::{Client, ClientOptions, Connection, WorkflowStartOptions};
use temporalio_common::data_converters::{
    DataConverter, DefaultFailureConverter, PayloadCodec, PayloadConversionError, PayloadConverter,
    SerializationContextData,
};
use temporalio_common::protos::temporal::api::common::v1::Payload;
use temporalio_common::protos::temporal::api::history::v1::history_event::Attributes;
use temporalio_macros::{workflow, workflow_methods};
use temporalio_sdk::{Runtime, Worker, WorkerOptions, WorkflowContext, WorkflowResult};

const ENCODING: &[u8] = b"binary/zlib";

struct Zlib;

type Coded = BoxFuture<'static, Result<Vec<Payload>, PayloadConversionError>>;

impl PayloadCodec for Zlib {
    fn encode(&self, _: &SerializationContextData, payloads: Vec<Payload>) -> Coded {
        Box::pin(async move { payloads.into_iter().map(pack).collect() })
    }

    fn decode(&self, _: &SerializationContextData, payloads: Vec<Payload>) -> Coded {
        Box::pin(async move { payloads.into_iter().map(unpack).collect() })
    }
}

fn pack(payload: Payload) -> Result<Payload, PayloadConversionError> {
    let mut data = Vec::new();
    let packed =
        ZlibEncoder::new(&*payload.encode_to_vec(), Compression::default()).read_to_end(&mut data);
    packed.map_err(|error| PayloadConversionError::EncodingError(error.into()))?;
    let metadata = [("encoding".to_owned(), ENCODING.to_vec())].into();
    Ok(Payload {
        metadata,
        data,
        ..Payload::default()
    })
}

fn unpack(payload: Payload) -> Result<Payload, PayloadConversionError> {
    if payload
        .metadata
        .get("encoding")
        .is_none_or(|encoding| encoding != ENCODING)
    {
        return Ok(payload);
    }
    let mut data = Vec::new();
    let unpacked = ZlibDecoder::new(&*payload.data).read_to_end(&mut data);
    unpacked.map_err(|error| PayloadConversionError::EncodingError(error.into()))?;
    Payload::decode(&*data).map_err(|error| PayloadConversionError::EncodingError(error.into()))
}

#[workflow]
#[derive(Default)]
pub struct Count;

#[workflow_methods]
impl Count {
    #[run]
    pub async fn run(_: &mut WorkflowContext<Self>, text: String) -> WorkflowResult<usize> {
        Ok(text.len())
    }
}

async fn count(client: Client) -> Result<(), Box<dyn Error>> {
    let options = WorkflowStartOptions::new("codec", "codec").build();
    let counting = client
        .start_workflow(Count::run, "Mainstay".repeat(1000), options)
        .await?;
    println!(
        "the worker read {} characters",
        counting.get_result(Default::default()).await?
    );

    let events = counting
        .fetch_history(Default::default())
        .into_events()
        .await?;
    if let Some(Attributes::WorkflowExecutionStartedEventAttributes(started)) =
        &events[0].attributes
    {
        let kept = started
            .input
            .iter()
            .flat_map(|input| &input.payloads)
            .next();
        let encoding = kept
            .and_then(|payload| payload.metadata.get("encoding"))
            .cloned()
            .unwrap_or_default();
        println!("the server keeps {}", String::from_utf8_lossy(&encoding));
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    // The address is that of TEMPORAL_ADDRESS, or localhost:7233.
    let (connection, mut options) =
        ClientOptions::load_from_config(LoadClientConfigProfileOptions::default())?;
    options.data_converter = DataConverter::new(
        PayloadConverter::default(),
        DefaultFailureConverter::default(),
        Zlib,
    );
    let client = Client::new(Connection::connect(connection).await?, options)?;
    let options = WorkerOptions::new("codec")
        .register_workflow::<Count>()?
        .build();
    let mut worker = Worker::new(
        &Runtime::from_current_tokio(Default::default())?,
        client.clone(),
        options,
    )?;
    tokio::select! {
        ended = worker.run() => Ok(ended?),
        done = count(client) => done,
    }
}
