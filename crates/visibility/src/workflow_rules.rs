//! The two queries of a workflow rule: the same grammar, other names, fewer operators. They are parsed once, into the form that the engine
//! evaluates.

use mainstay_api::record::rule_comparison::{Field, Operator};
use mainstay_api::record::{RuleComparison, RuleCondition, RuleStep};
use mainstay_api::temporal::rules::v1::{WorkflowRuleSpec, workflow_rule_spec::Trigger};

use crate::ast::{Ast, Form};
use crate::{grammar, literal};

/// The stored condition is a nested message, and decoders limit the depth.
const DEPTH_MAX: usize = 16;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Text,
    Number,
    Time,
}

/// The names that a query may use, each with its field and type.
type Names = [(&'static str, Field, Kind)];

const OF_ACTIVITY: &Names = &[
    ("ActivityType", Field::ActivityType, Kind::Text),
    ("ActivityId", Field::ActivityId, Kind::Text),
    ("TaskQueue", Field::TaskQueue, Kind::Text),
    ("ActivityState", Field::ActivityState, Kind::Text),
    ("Attempts", Field::Attempts, Kind::Number),
    ("BackoffInterval", Field::BackoffInterval, Kind::Number),
    ("StartedTime", Field::StartedTime, Kind::Time),
];
const OF_WORKFLOW: &Names = &[
    ("WorkflowType", Field::WorkflowType, Kind::Text),
    ("WorkflowId", Field::WorkflowId, Kind::Text),
    ("ExecutionStatus", Field::ExecutionStatus, Kind::Text),
    ("StartTime", Field::StartTime, Kind::Time),
];

/// Compiles a rule's predicate and its visibility query to the condition under which the rule pauses an activity.
///
/// # Errors
/// Why the rule can never pause one.
pub fn condition_of(spec: &WorkflowRuleSpec) -> Result<RuleCondition, String> {
    let Some(Trigger::ActivityStart(trigger)) = &spec.trigger else {
        return Err("it has no trigger".into());
    };
    if spec.actions.iter().all(|action| action.variant.is_none()) {
        return Err("it has no action".into());
    }

    let mut parts =
        vec![parse(&trigger.predicate, OF_ACTIVITY).map_err(|why| format!("predicate: {why}"))?];
    if !spec.visibility_query.trim().is_empty() {
        parts.push(
            parse(&spec.visibility_query, OF_WORKFLOW)
                .map_err(|why| format!("visibility_query: {why}"))?,
        );
    }

    // With `false`, the parts are joined by AND.
    Ok(RuleCondition {
        steps: combined(parts, false),
    })
}

/// Joins conditions in postfix order: their steps, then one step that is their OR if `is_any` is set, and otherwise their AND.
fn combined(parts: Vec<Vec<RuleStep>>, is_any: bool) -> Vec<RuleStep> {
    let last = RuleStep {
        comparison: None,
        operands: parts.len() as u32,
        is_any,
    };
    parts.into_iter().flatten().chain([last]).collect()
}

/// Parses one query of a rule to steps in postfix order.
fn parse(query: &str, names: &Names) -> Result<Vec<RuleStep>, String> {
    grammar::check_operators(query)?;
    let statement = grammar::parse(query)?;
    if statement.has_limit || !statement.order_by.is_empty() || !statement.group_by.is_empty() {
        return Err("it may have no clause but a condition".into());
    }

    condition(&statement.filter.ok_or("it is empty")?, names, 0)
}

/// Converts an expression to steps in postfix order. `depth` counts the ANDs and ORs around it.
fn condition(ast: &Ast, names: &Names, depth: usize) -> Result<Vec<RuleStep>, String> {
    let group = |parts: Result<Vec<_>, String>, is_any| Ok(combined(parts?, is_any));
    match ast {
        _ if depth > DEPTH_MAX => Err(format!("it is nested more than {DEPTH_MAX} levels deep")),
        Ast::Paren(inner) => condition(inner, names, depth),
        Ast::And(parts) | Ast::Or(parts) => group(
            parts
                .iter()
                .map(|part| condition(part, names, depth + 1))
                .collect(),
            matches!(ast, Ast::Or(_)),
        ),
        Ast::Compare {
            left,
            operator,
            right,
            ..
        } => comparison(left, operator, right, names),
        Ast::Range {
            left,
            negated,
            from,
            to,
        } => {
            // BETWEEN is two comparisons joined by AND, and NOT BETWEEN is their opposites joined by OR.
            let [lower, upper] = if *negated { ["<", ">"] } else { [">=", "<="] };
            group(
                [(lower, from), (upper, to)]
                    .into_iter()
                    .map(|(sign, end)| comparison(left, sign, end, names))
                    .collect(),
                *negated,
            )
        }
        other => Err(format!("`{}` is no comparison", other.show())),
    }
}

/// Converts `left sign right` to a single step.
fn comparison(left: &Ast, sign: &str, right: &Ast, names: &Names) -> Result<Vec<RuleStep>, String> {
    let name = left.show();
    let known = names
        .iter()
        .find(|(known, ..)| matches!(left, Ast::Column(_)) && *known == name);
    let all_names = || {
        names
            .iter()
            .map(|(name, ..)| *name)
            .collect::<Vec<_>>()
            .join(", ")
    };
    let (_, field, kind) = known.ok_or_else(|| format!("{name} is none of {}", all_names()))?;

    // `!=`, `>=` and `<=` are stored as the negations of `=`, `<` and `>`.
    let (operator, is_negated) = match (sign, *kind == Kind::Text) {
        ("=" | "!=", _) => (Operator::Equal, sign == "!="),
        ("starts_with" | "not starts_with", true) => (Operator::StartsWith, sign != "starts_with"),
        ("<" | ">=", false) => (Operator::Less, sign == ">="),
        (">" | "<=", false) => (Operator::Greater, sign == "<="),
        _ => return Err(format!("{name} has no operator {sign}")),
    };

    // A stored comparison has a text and a number, of which the field's type uses one.
    let value = match (kind, right) {
        (Kind::Text, Ast::Value(Form::Text, text)) => Some((text.clone(), 0)),
        (Kind::Number, Ast::Value(Form::Integer, text)) => {
            text.parse().ok().map(|number| (String::new(), number))
        }
        (Kind::Time, Ast::Value(Form::Text, text)) => {
            literal::time(text).map(|micros| (String::new(), micros))
        }
        _ => None,
    };
    let (text, number) = value.ok_or_else(|| format!("{} is no value of {name}", right.show()))?;

    let comparison = RuleComparison {
        field: *field as i32,
        operator: operator as i32,
        is_negated,
        text,
        number,
    };
    Ok(vec![RuleStep {
        comparison: Some(comparison),
        ..RuleStep::default()
    }])
}
