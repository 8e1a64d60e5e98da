//! The lines of a script that need the machines. Clients cannot reach those, so they ask `play`.

use std::cell::RefCell;
use std::time::Duration;

use serde_json::Value;
use tokio::sync::{mpsc, oneshot};

use super::{Mistake, node_of, number, parse};
use crate::fault::Kind;

/// What a line asks for. Nodes count from 0.
#[derive(Debug)]
pub(crate) enum Order {
    /// Ends with the fault.
    Fault {
        node: usize,
        lasts: Duration,
        kind: Kind,
    },
    /// A metric of one node's running process, or of all.
    Metric {
        node: Option<usize>,
        selector: String,
    },
    /// What the tools for damaged data find in copies of a node's replica.
    Audit { node: usize, group: u32 },
    /// The rows of a group's key space on a node: how many there are, and what is done to them.
    Rows {
        node: usize,
        group: u32,
        space: u8,
        change: Option<RowChange>,
    },
}

/// What happens to stored rows behind a node's back.
#[derive(Clone, Copy, Debug, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RowChange {
    /// Reads of the row of this index fail.
    Damage(usize),
    /// It is gone.
    Lose(usize),
    /// Its value does not decode.
    Garble(usize),
}

/// An order, and who waits for its result.
pub(crate) type Pending = (Order, oneshot::Sender<Result<Value, Mistake>>);

thread_local! {
    static ORDERS: RefCell<Option<mpsc::UnboundedSender<Pending>>> = const { RefCell::new(None) };
}

/// Those of this run. A line waits for its result, so they are few.
pub(crate) fn orders() -> mpsc::UnboundedReceiver<Pending> {
    let (sender, receiver) = mpsc::unbounded_channel();
    ORDERS.set(Some(sender));
    receiver
}

pub(super) fn forget() {
    ORDERS.take();
}

pub(super) async fn act(word: &str, line: &str) -> Result<Value, Mistake> {
    let (sender, result) = oneshot::channel();
    let order = read(word, line)?;
    ORDERS
        .with_borrow(|orders| orders.as_ref()?.send((order, sender)).ok())
        .ok_or("the machines are gone")?;
    result.await.map_err(|_| "the machines are gone")?
}

fn read(word: &str, line: &str) -> Result<Order, Mistake> {
    let node = |text: &str| node_of(text).map(usize::from);
    let json = |error: serde_json::Error| error.to_string();
    Ok(
        match (
            word,
            &Vec::from_iter(line.splitn(if word == "rows" { 4 } else { 3 }, ' '))[..],
        ) {
            ("fault", [at, seconds, kind]) => {
                let lasts = Duration::try_from_secs_f64(number(seconds)?)
                    .map_err(|error| error.to_string())?;
                Order::Fault {
                    node: node(at)?,
                    lasts,
                    kind: serde_json::from_value(parse(kind)?).map_err(json)?,
                }
            }
            ("audit", [at, group]) => Order::Audit {
                node: node(at)?,
                group: number(group)?,
            },
            ("metric", [selector]) => Order::Metric {
                node: None,
                selector: (*selector).into(),
            },
            ("metric", [at, selector]) => Order::Metric {
                node: Some(node(at)?),
                selector: (*selector).into(),
            },
            ("rows", [at, group, space, change @ ..]) => {
                let change = change
                    .first()
                    .map(|it| serde_json::from_value(parse(it)?).map_err(json))
                    .transpose()?;
                Order::Rows {
                    node: node(at)?,
                    group: number(group)?,
                    space: number(space)?,
                    change,
                }
            }
            _ => {
                return Err(format!(
                    "the line {word} has other words than its README says"
                ));
            }
        },
    )
}
