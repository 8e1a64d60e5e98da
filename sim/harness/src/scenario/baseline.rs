//! The cases of the baseline: fixed shapes, each small and about one thing.

use std::time::Duration;

use mainstay_chaos::Plan;
use serde_json::{Map, Value};

use crate::conventions::seed_of;
use crate::shape::{Extent, Script, Shape};
use crate::workload::tenants::Tenant;

/// Only the seed differs between its runs.
pub struct Case {
    /// As the command line has it.
    pub name: String,
    /// With a script.
    pub shape: Shape,
}

/// The JSON of a script's line `shape`.
#[derive(serde::Deserialize)]
struct Variant {
    nodes: Option<usize>,
    extent: Option<Extent>,
    /// The fields that differ from the usual plan.
    chaos_plan: Option<Map<String, Value>>,
    /// Of [`Shape`].
    #[serde(flatten)]
    fields: Map<String, Value>,
}

impl Case {
    /// The shape of one run.
    #[must_use]
    pub fn shape_with_seed(&self, seed: u64) -> Shape {
        Shape {
            seed,
            ..self.shape.clone()
        }
    }
}

/// A cluster without work. What its clients draw follows from the name of the case.
fn idle_cluster(name: &str, nodes: usize, extent: Extent) -> Shape {
    let latency = match extent {
        Extent::Lockstep => Duration::from_micros(210),
        Extent::Work | Extent::Whole => Duration::from_millis(1),
    };

    let mut shape = Shape {
        shards: 2,
        clocks: vec![(0, 0); nodes],
        latency,
        script: Some(Script {
            seed: seed_of(name),
            extent,
        }),
        ..Shape::default()
    };
    shape.habits.sticky = true;

    shape
}

/// Generated calls on each topic, in a namespace with small limits. No scenario has those, so only here do random
/// calls run into the limits.
#[must_use]
pub fn generated_cases() -> Vec<Case> {
    let case_of = |(topic, topic_name)| {
        let name = format!("generated-{topic_name}-small");
        let shape = Shape {
            tenants: vec![Tenant::generated_with_small_limits(topic)],
            ..idle_cluster(&name, 1, Extent::Whole)
        };

        Case { name, shape }
    };

    Tenant::topics().enumerate().map(case_of).collect()
}

/// One case for each line `shape NAME JSON` of the script, which has the fields that differ from one node in lockstep.
///
/// # Errors
/// If that is no shape.
pub fn of_script(name: &str, script: &str) -> Result<Vec<Case>, serde_json::Error> {
    let joined = script.replace("\n ", " ");
    let mut variants: Vec<_> = joined
        .lines()
        .filter_map(|line| line.strip_prefix("shape ")?.split_once(' '))
        .collect();
    if variants.is_empty() {
        variants.push(("single", "{}"));
    }

    let case_of = |(variant, json): (&str, &str)| {
        let name = format!("script-{name}-{variant}");
        let shape = Shape {
            tenants: vec![Tenant::calls(script.into())],
            ..shape_of_variant(&name, serde_json::from_str(json)?)?
        };

        Ok(Case { name, shape })
    };

    variants.into_iter().map(case_of).collect()
}

fn shape_of_variant(name: &str, variant: Variant) -> Result<Shape, serde_json::Error> {
    let nodes = variant.nodes.unwrap_or(1);
    let extent = variant.extent.unwrap_or(Extent::Lockstep);

    let mut shape = serde_json::to_value(idle_cluster(name, nodes, extent))?;
    for (field, value) in variant.fields {
        shape[field] = value;
    }

    if let Some(fields) = variant.chaos_plan {
        shape["chaos_plan"] = serde_json::to_value(Plan::of_seed(1))?;
        for (field, value) in fields {
            shape["chaos_plan"][field] = value;
        }
    }

    serde_json::from_value(shape)
}
