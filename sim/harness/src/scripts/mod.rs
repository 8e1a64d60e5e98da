//! The script interpreter. It plays a script of calls in lockstep, one line in each step. `sim/harness/baseline/README.md` has its language.

mod backup_files;
mod identity_provider;
pub(crate) mod machines;
mod raw;
mod receiver;
mod server;
mod settings;
mod variables;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use mainstay_api::admin::GetClusterStatusRequest;
use mainstay_api::grpc::Frame;
use mainstay_base::sync::lock;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, marks, trace};
use prost::Message;
use prost_reflect::{DynamicMessage, MethodDescriptor};
use serde_json::{Value, json};
use tokio::sync::OnceCell;
use tonic::metadata::MetadataKey;
use tonic::{Request, Status};

use crate::client::namespace::Namespace;
use crate::client::temporal::Temporal;
use crate::client::{depart, migrate};
use crate::descriptors::METHODS;
use crate::fault::recent;
use crate::models::episode::{json_of, matches, merged};
use crate::observations;
use crate::violation::{Invariant, ensure};
pub(crate) use server::preparation;
use variables::{Variables, parse};

/// Short, since polls wait for nearly all of it.
const DEADLINE: Duration = Duration::from_millis(3_300);
const GIVE_UP_AFTER: Duration = Duration::from_secs(70);
/// Lines begin only at multiples of this. A second is 16 of them and the golden ratio, so no timer of a few whole
/// seconds fires close to a call.
const STEP: Duration = Duration::from_micros(60_175);
/// The texts in the responses of these methods are counted, so that a script can expect a part of a sentence.
const REPORTING_METHODS: [&str; 2] = ["CheckCluster", "GetClusterStatus"];

/// Why a line cannot be played.
type Mistake = String;

/// A line in the background has a copy.
#[derive(Clone)]
struct Session {
    namespace: Namespace,
    headers: BTreeMap<String, String>,
    variables: Arc<Mutex<Variables>>,
    differences: Arc<Mutex<Vec<String>>>,
    /// The target of the way back. The first line that needs it creates it.
    temporal: Arc<OnceCell<Arc<Temporal>>>,
}

/// Plays `script` through the nodes of the cluster, in `namespace`.
pub(crate) async fn play(namespace: &Namespace, script: &str) {
    // The script says which errors are right.
    let _not_calm = recent::begin("script");
    let (variables, differences) = (Arc::default(), Arc::default());
    let mut session = Session {
        namespace: namespace.at_node(0),
        headers: BTreeMap::new(),
        variables,
        differences,
        temporal: Arc::default(),
    };
    let mut nodes =
        Vec::from_iter((0..namespace.machines()).map(|node| namespace.at_node(node).client));
    let (takes_turns, mut background) = (!script.contains("\nnode "), Vec::new());
    for line in script
        .replace("\n ", " ")
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
    {
        match line.split_once(' ').unwrap_or((line, "")) {
            ("shape", _) => {}
            ("let", definition) => lock(&session.variables).define(definition),
            ("join", _) => drop(join_all(background.drain(..)).await),
            (word, rest) => {
                SimRuntime::sleep(until_next_step()).await;
                if takes_turns {
                    nodes.rotate_left(1);
                    session.namespace.client = nodes[0].clone();
                }
                let (mut own, text) = (session.clone(), rest.to_owned());
                match word {
                    "&" => background.push(SimRuntime::spawn(async move { own.play(&text).await })),
                    _ => session.play(line).await,
                }
            }
        }
    }
    join_all(background).await;
    server::forget_clock();
    machines::forget();
    let differences = lock(&session.differences);
    ensure(differences.is_empty(), Invariant::ModelsHold, || {
        format!("\n{}", differences.join("\n"))
    });
}

fn until_next_step() -> Duration {
    let now = trace::now();
    let next_step = now.as_micros() / STEP.as_micros() + 1;

    STEP * next_step as u32 - now
}

fn count_texts(response: &Value) {
    match response {
        Value::String(text) => observations::count(text),
        Value::Array(items) => items.iter().for_each(count_texts),
        Value::Object(fields) => fields.values().for_each(count_texts),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

fn refusal(status: &Status) -> Value {
    json!({"refused": format!("{:?}", status.code()), "message": status.message()})
}

fn number<T: std::str::FromStr>(text: &str) -> Result<T, Mistake> {
    text.trim()
        .parse()
        .map_err(|_| format!("expected a number, got {text:?}"))
}

/// From 0. `text` is its number from 1, or its name.
fn node_of(text: &str) -> Result<u8, Mistake> {
    let place = number::<u8>(text.trim_matches('"').trim_start_matches("node"))?;
    place
        .checked_sub(1)
        .ok_or_else(|| "nodes count from 1".into())
}

fn marks_with(text: &str) -> u64 {
    marks::counts()
        .into_iter()
        .filter(|(name, _)| name.contains(text))
        .map(|(_, times)| times)
        .sum()
}

impl Session {
    async fn play(&mut self, line: &str) {
        let (times, line) = match line
            .strip_prefix("repeat ")
            .and_then(|rest| rest.split_once(' '))
        {
            Some((times, line)) => (number(times).unwrap_or(1), line),
            None => (1, line),
        };
        for time in 0..times {
            lock(&self.variables).learn(&json!({"n": time}));
            if let Err(difference) = self.check(line).await {
                return lock(&self.differences).push(format!(
                    "{:.1?} {line:.150}\n    {difference:.500}",
                    trace::now()
                ));
            }
        }
    }

    async fn check(&mut self, line: &str) -> Result<(), Mistake> {
        let expanded = lock(&self.variables).expand(line)?;
        let (action, expected) = expanded.rsplit_once(" => ").unwrap_or((&expanded, "{}"));
        let answer = Box::pin(self.act(action)).await?;
        trace::event(format!(
            "script: {line:.150} gives {:.2000}",
            answer.to_string()
        ));
        if let Some((low, high)) = expected
            .split_once("..")
            .filter(|_| expected.starts_with(|it: char| it.is_ascii_digit()))
        {
            let range = number(low)?..=if high.is_empty() {
                u64::MAX
            } else {
                number(high)?
            };
            let is_within = answer["value"]
                .as_u64()
                .is_some_and(|value| range.contains(&value));
            return if is_within {
                Ok(())
            } else {
                Err(format!("expected {expected}, got {answer}"))
            };
        }
        let pattern = match parse(expected)? {
            Value::Number(value) => json!({"value": value}),
            Value::String(any) if any == "any" => return Ok(()),
            Value::String(code) => json!({"refused": code}),
            pattern => merged(json!({"refused": null}), pattern),
        };
        if matches(&answer, &pattern) {
            Ok(())
        } else {
            Err(format!("expected {expected}, got {answer}"))
        }
    }

    async fn act(&mut self, action: &str) -> Result<Value, Mistake> {
        let (word, rest) = action.split_once(' ').unwrap_or((action, ""));
        let (first, second) = rest.split_once(' ').unwrap_or((rest, ""));
        let answer = match word {
            "grpc" => raw::grpc(&self.namespace.client, first, &self.headers, second).await?,
            "http" => raw::nexus(first, &self.headers, second).await?,
            "migrate" => migrate::try_steps(&self.namespace, rest).await,
            "migrate-back" => {
                let temporal = self.temporal().await;
                Box::pin(depart::try_steps(&self.namespace, &temporal, rest)).await
            }
            "temporal-actions" => {
                let temporal = self.temporal().await;
                Box::pin(temporal.take_due_actions()).await;
                json!({"value": temporal.actions().await})
            }
            "clock" => server::use_clock(first, second).await?,
            "received" => receiver::received(),
            "audit" | "metric" | "rows" => machines::act(word, rest).await?,
            "count" => json!({"value": observations::occurrences_of(rest) + marks_with(rest)}),
            "took" => {
                let began = trace::now();
                let answer = Box::pin(self.act(rest)).await?;
                return Ok(merged(
                    answer,
                    json!({"value": trace::now().saturating_sub(began).as_millis() as u64}),
                ));
            }
            "rules" => identity_provider::set_rules(rest),
            _ => return self.set_up_or_call(word, rest).await,
        };
        lock(&self.variables).learn(&answer);
        Ok(answer)
    }

    async fn temporal(&self) -> Arc<Temporal> {
        let namespace = self.namespace.sibling(migrate::TARGET);
        let create = Box::pin(async { Arc::new(Temporal::create(&namespace, 0).await) });
        Arc::clone(self.temporal.get_or_init(|| create).await)
    }

    /// The lines that arrange something for later lines, and the calls of methods.
    async fn set_up_or_call(&mut self, word: &str, rest: &str) -> Result<Value, Mistake> {
        let (first, second) = rest.split_once(' ').unwrap_or((rest, ""));
        match word {
            "receiver" => receiver::respond_with(rest, &self.headers).await?,
            "fault" => return machines::act(word, rest).await,
            "leader" => return self.find_leader(number(rest)?).await,
            "keep" => lock(&self.variables).define(rest),
            "wait" => SimRuntime::sleep(Duration::from_secs_f64(number(rest)?)).await,
            "until" => {
                SimRuntime::sleep(
                    Duration::from_secs_f64(number(rest)?).saturating_sub(trace::now()),
                )
                .await
            }
            "header" if rest.is_empty() => self.headers.clear(),
            "header" => drop(self.headers.insert(first.into(), second.into())),
            "node" => self.namespace = self.namespace.at_node(node_of(rest)?),
            "namespace" => self.namespace.name = rest.to_owned().leak(),
            "set" => settings::set(self.namespace.name, first, second)?,
            "backup-files" => backup_files::check(&self.namespace.client).await,
            _ => {
                return self
                    .call(
                        METHODS
                            .get(word)
                            .ok_or_else(|| format!("there is no method {word}"))?,
                        rest,
                    )
                    .await;
            }
        }
        Ok(json!({}))
    }

    /// `$leader`, and `$follower1` and so on, become the names of the group's voters.
    async fn find_leader(&self, group: u32) -> Result<Value, Mistake> {
        let status = self
            .namespace
            .client
            .clone()
            .admin
            .get_cluster_status(GetClusterStatusRequest {})
            .await;
        let nodes = status
            .map_err(|status| status.to_string())?
            .into_inner()
            .nodes;
        let voters = nodes.iter().filter_map(|node| {
            let replica = node
                .groups
                .iter()
                .find(|it| it.group == group && (it.voter || it.leads))?;
            // A single node has no name.
            let name = node.member.as_ref()?.name.as_str();
            Some((replica.leads, if name.is_empty() { "node1" } else { name }))
        });
        let (leaders, mut followers): (Vec<_>, Vec<_>) = voters.partition(|(leads, _)| *leads);
        followers.sort();
        let mut answer = json!({"leader": leaders.first().map(|(_, name)| name)});
        (1..)
            .zip(followers)
            .for_each(|(place, (_, name))| answer[format!("follower{place}")] = json!(name));
        lock(&self.variables).learn(&answer);
        Ok(answer)
    }

    async fn call(&self, method: &MethodDescriptor, fields: &str) -> Result<Value, Mistake> {
        let mut fields = parse(&format!("{{{fields}}}"))?;
        let request_id = format!("request-{}", lock(&self.variables).next_request());
        for (field, value) in [
            ("namespace", self.namespace.name),
            ("identity", "script"),
            ("request_id", &request_id),
        ] {
            if method.input().get_field_by_name(field).is_some() && fields.get(field).is_none() {
                fields[field] = value.into();
            }
        }
        let message = DynamicMessage::deserialize(method.input(), fields)
            .map_err(|error| error.to_string())?;
        let mut request = Request::new(Frame::of_encoded(&message.encode_to_vec()));
        request.set_timeout(DEADLINE);
        for (name, value) in &self.headers {
            let name =
                MetadataKey::from_bytes(name.as_bytes()).map_err(|error| error.to_string())?;
            match value.parse().ok().filter(|_| !value.is_empty()) {
                Some(value) => request.metadata_mut().insert(name, value),
                None => request.metadata_mut().remove(name),
            };
        }
        let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
        let sent =
            SimRuntime::timeout(GIVE_UP_AFTER, self.namespace.client.send(&path, request)).await;
        Ok(match sent.map_err(|_| "there is no answer")? {
            Ok(response) => {
                let response = DynamicMessage::decode(method.output(), response.into_inner());
                let response = json_of(&response.map_err(|error| error.to_string())?);
                if REPORTING_METHODS.contains(&method.name()) {
                    count_texts(&response);
                }
                lock(&self.variables).learn(&response);
                response
            }
            Err(status) => refusal(&status),
        })
    }
}
