//! An expression to a condition: names are looked up, values get their types, and what no store can answer is refused in
//! Temporal's words.

use std::collections::BTreeMap;

use mainstay_api::temporal::enums::v1::{
    IndexedValueType as Kind, WorkflowExecutionStatus as Status,
};

use crate::ast::{Ast, Form};
use crate::attributes::{Attribute, kind_name, resolve};
use crate::condition::{Comparison, Condition};
use crate::letters::words;
use crate::literal::{self, Literal};
use crate::order::{self, Order};

const INVALID: &str = "invalid expression";
const UNSUPPORTED: &str = "operation is not supported";

/// Why a filter is refused: most refusals are introduced as an invalid query, a few are not.
#[derive(Debug)]
pub enum Refusal {
    Query(String),
    Plain(String),
}

type ConvertResult<T> = Result<T, Refusal>;

fn invalid<T>(what: impl std::fmt::Display) -> ConvertResult<T> {
    Err(Refusal::Query(format!("{INVALID}: {what}")))
}

fn unsupported<T>(what: impl std::fmt::Display) -> ConvertResult<T> {
    Err(Refusal::Query(format!("{UNSUPPORTED}: {what}")))
}

/// A value, or the list of them that IN takes.
enum Operand {
    One(Literal),
    Many(Vec<Literal>),
}

impl Operand {
    fn show(&self) -> String {
        match self {
            Self::One(value) => value.show(),
            Self::Many(values) => format!(
                "({})",
                values
                    .iter()
                    .map(Literal::show)
                    .collect::<Vec<_>>()
                    .join(", ")
            ),
        }
    }
}

/// Converts expressions of one filter.
pub struct Converter<'a> {
    custom: &'a BTreeMap<String, Kind>,
    /// Whether the filter names the division, so that rows of the system are not hidden.
    pub names_division: bool,
    /// Whether a value must have the type of its attribute.
    pub checks_types: bool,
    /// How names are looked up if the rows are no workflows.
    own_names: Option<Resolver>,
}

/// Looks a name up, given the namespace's own attributes.
pub type Resolver = fn(&str, &BTreeMap<String, Kind>) -> Option<Attribute>;

impl<'a> Converter<'a> {
    pub fn new(custom: &'a BTreeMap<String, Kind>) -> Self {
        Self {
            custom,
            names_division: false,
            checks_types: true,
            own_names: None,
        }
    }

    /// For standalone Nexus operations or activities. Their list has nothing else, so nothing is hidden.
    pub fn of_standalone(custom: &'a BTreeMap<String, Kind>, names: Resolver) -> Self {
        Self {
            own_names: Some(names),
            names_division: true,
            ..Self::new(custom)
        }
    }

    /// Takes values of any type, which are compared as far as they can be.
    pub fn lenient(custom: &'a BTreeMap<String, Kind>) -> Self {
        Self {
            checks_types: false,
            ..Self::new(custom)
        }
    }

    pub fn condition(&mut self, ast: &Ast) -> ConvertResult<Condition> {
        match ast {
            Ast::Paren(inner) => self.condition(inner),
            Ast::Not(inner) => Ok(Condition::Not(Box::new(self.condition(inner)?))),
            Ast::And(parts) => Ok(Condition::And(self.conditions(parts)?)),
            Ast::Or(parts) => Ok(Condition::Or(self.conditions(parts)?)),
            Ast::Compare {
                left,
                operator,
                right,
                ..
            } => self.comparison(ast, left, operator, right),
            Ast::Range {
                left,
                negated,
                from,
                to,
            } => self.range(left, *negated, from, to),
            Ast::Is { subject, suffix } => self.is(subject, suffix),
            Ast::Function(_) => unsupported("function expression"),
            Ast::Column(_) => invalid("incomplete expression"),
            other => unsupported(format_args!("expression of type {}", other.kind())),
        }
    }

    fn conditions(&mut self, parts: &[Ast]) -> ConvertResult<Vec<Condition>> {
        parts.iter().map(|part| self.condition(part)).collect()
    }

    /// The attribute that a column or a clause names.
    pub fn attribute(&mut self, ast: &Ast) -> ConvertResult<Attribute> {
        match ast {
            Ast::Column(name) => self.named(name),
            other => invalid(format_args!(
                "must be a column name but was {}",
                other.kind()
            )),
        }
    }

    /// The order that a clause asks for, if there is one.
    pub fn order(&mut self, by: &[(Ast, bool)]) -> ConvertResult<Option<Order>> {
        if by.len() > order::ATTRIBUTES_MAX {
            return Err(refuse_order(&format!(
                "supports at most {} fields",
                order::ATTRIBUTES_MAX
            )));
        }
        let mut found = Vec::new();
        for (what, descends) in by {
            let attribute = self.attribute(what)?;
            if !Order::allows(&attribute) {
                let (alias, kind) = (&attribute.alias, kind_name(attribute.kind));
                return Err(refuse_order(&format!(
                    "is not supported for search attribute {alias} of type {kind}"
                )));
            }
            found.push((attribute, *descends));
        }
        Ok((!found.is_empty()).then(|| Order::new(found)))
    }

    fn named(&mut self, name: &str) -> ConvertResult<Attribute> {
        let name = name.replace('`', "");
        if let Some(resolve) = self.own_names {
            return resolve(&name, self.custom)
                .ok_or_else(|| Refusal::Query(format!("invalid search attribute: {name}")));
        }
        let Some(attribute) = resolve(&name, self.custom) else {
            return invalid(format_args!(
                "column name '{name}' is not a valid search attribute"
            ));
        };
        self.names_division |= attribute.is_division();
        Ok(attribute)
    }

    fn comparison(
        &mut self,
        whole: &Ast,
        left: &Ast,
        operator: &str,
        right: &Ast,
    ) -> ConvertResult<Condition> {
        if matches!(
            operator,
            "like" | "not like" | "regexp" | "not regexp" | "<=>"
        ) {
            return invalid(format_args!(
                "invalid operator '{operator}' in `{}`",
                whole.show()
            ));
        }
        let attribute = self.attribute(left)?;
        let asks_prefix = operator.ends_with("starts_with");
        // A prefix that is no text is refused below, in words of its own.
        let is_refused_below =
            asks_prefix && attribute.kind == Kind::Keyword && attribute.value_prefix.is_empty();
        let checks_types = self.checks_types && !is_refused_below;
        let operand = operand(right, &attribute, checks_types)?;
        match attribute.kind {
            Kind::KeywordList => keyword_list(attribute, operator, operand),
            Kind::Text => text(attribute, operator, operand),
            Kind::Keyword => plain(attribute, operator, operand, right),
            _ if asks_prefix && self.checks_types => {
                refuse_operator(&attribute, operator, &operand)
            }
            _ => plain(attribute, operator, operand, right),
        }
    }

    fn range(
        &mut self,
        left: &Ast,
        negated: bool,
        from: &Ast,
        to: &Ast,
    ) -> ConvertResult<Condition> {
        let attribute = self.attribute(left)?;
        if !matches!(
            attribute.kind,
            Kind::Datetime | Kind::Double | Kind::Int | Kind::Keyword
        ) {
            let (alias, kind) = (&attribute.alias, kind_name(attribute.kind));
            return invalid(format_args!(
                "cannot do range condition on search attribute '{alias}' of type {kind}"
            ));
        }
        let from = one(operand(from, &attribute, self.checks_types)?, from)?;
        let to = one(operand(to, &attribute, self.checks_types)?, to)?;
        Ok(Condition::Between {
            attribute,
            negated,
            from,
            to,
        })
    }

    fn is(
        &mut self,
        subject: &Result<String, &'static str>,
        suffix: &str,
    ) -> ConvertResult<Condition> {
        let attribute = match subject {
            Ok(name) => self.named(name)?,
            Err(kind) => return invalid(format_args!("must be a column name but was {kind}")),
        };
        match suffix {
            "is null" => Ok(Condition::IsNull {
                attribute,
                negated: false,
            }),
            "is not null" => Ok(Condition::IsNull {
                attribute,
                negated: true,
            }),
            _ => invalid("'IS' operator can only be used with 'NULL' or 'NOT NULL'"),
        }
    }
}

/// A list holds a value or it does not; it has no order and no prefix.
fn keyword_list(
    attribute: Attribute,
    operator: &str,
    operand: Operand,
) -> ConvertResult<Condition> {
    if !matches!(operator, "=" | "!=" | "in" | "not in") {
        return refuse_operator(&attribute, operator, &operand);
    }
    let shown = operand.show();
    let any = match operand {
        Operand::One(Literal::Text(text)) if !operator.ends_with("in") => vec![text],
        Operand::Many(values) if operator.ends_with("in") => {
            let mut texts = Vec::new();
            for value in values {
                let Literal::Text(text) = value else {
                    let shown = value.show();
                    return invalid(format_args!(
                        "unexpected value type in tuple (expected string, got {shown})"
                    ));
                };
                texts.push(text);
            }
            texts
        }
        _ => {
            return invalid(format_args!(
                "unexpected value type (expected string, got {shown})"
            ));
        }
    };
    Ok(Condition::Holds {
        attribute,
        negated: matches!(operator, "!=" | "not in"),
        any,
    })
}

/// A text is compared by its words.
fn text(attribute: Attribute, operator: &str, operand: Operand) -> ConvertResult<Condition> {
    if !matches!(operator, "=" | "!=") {
        return refuse_operator(&attribute, operator, &operand);
    }
    let Operand::One(Literal::Text(text)) = operand else {
        return invalid(format_args!(
            "unexpected value type (expected string, got {})",
            operand.show()
        ));
    };
    let phrases: Vec<_> = text
        .split(' ')
        .filter(|part| !part.is_empty())
        .map(words)
        .collect();
    if phrases.is_empty() {
        let shown = Literal::Text(text).show();
        return invalid(format_args!(
            "unexpected value for Text type search attribute (no tokens found in {shown})"
        ));
    }
    Ok(Condition::Mentions {
        attribute,
        negated: operator == "!=",
        phrases,
    })
}

fn refuse_operator<T>(
    attribute: &Attribute,
    operator: &str,
    operand: &Operand,
) -> ConvertResult<T> {
    let (kind, alias, value) = (kind_name(attribute.kind), &attribute.alias, operand.show());
    invalid(format_args!(
        "operator '{operator}' not supported for {kind} type search attribute in `{alias} {operator} {value}`"
    ))
}

fn plain(
    attribute: Attribute,
    operator: &str,
    operand: Operand,
    right: &Ast,
) -> ConvertResult<Condition> {
    let comparison = match operator {
        "=" => Comparison::Equal,
        "!=" => Comparison::NotEqual,
        "<" => Comparison::Less,
        "<=" => Comparison::LessOrEqual,
        ">" => Comparison::Greater,
        ">=" => Comparison::GreaterOrEqual,
        "in" | "not in" => {
            let any = match operand {
                Operand::Many(values) => values,
                Operand::One(value) => vec![value],
            };
            return Ok(Condition::In {
                attribute,
                negated: operator == "not in",
                any,
            });
        }
        _ => return starts_with(attribute, operator, operand),
    };
    Ok(Condition::Compare {
        attribute,
        comparison,
        value: one(operand, right)?,
    })
}

fn starts_with(attribute: Attribute, operator: &str, operand: Operand) -> ConvertResult<Condition> {
    let negated = operator == "not starts_with";
    match operand {
        Operand::One(prefix @ (Literal::Text(_) | Literal::Time(_))) => Ok(Condition::StartsWith {
            attribute,
            negated,
            prefix,
        }),
        other => {
            let shown = other.show();
            invalid(format_args!(
                "right-hand side of '{operator}' must be a literal string (got: {shown})"
            ))
        }
    }
}

fn one(operand: Operand, ast: &Ast) -> ConvertResult<Literal> {
    match operand {
        Operand::One(value) => Ok(value),
        Operand::Many(_) => invalid(format_args!("unexpected value type {}", ast.kind())),
    }
}

fn operand(ast: &Ast, attribute: &Attribute, checks_types: bool) -> ConvertResult<Operand> {
    let value = |ast: &Ast| {
        let value = literal(ast)?;
        if checks_types {
            check_type(&value, attribute)?;
        }
        typed(value, attribute)
    };
    match ast {
        Ast::Tuple(items) => Ok(Operand::Many(
            items.iter().map(value).collect::<Result<_, _>>()?,
        )),
        other => value(other).map(Operand::One),
    }
}

fn literal(ast: &Ast) -> ConvertResult<Literal> {
    match ast {
        Ast::Value(form, text) => written(*form, text),
        Ast::Bool(value) => Ok(Literal::Bool(*value)),
        Ast::Other {
            kind: "*sqlparser.GroupConcatExpr",
            ..
        } => unsupported("'group_concat'"),
        Ast::Function(_) => unsupported("nested func"),
        Ast::Column(name) => unsupported(format_args!(
            "column name on the right side of comparison expression (did you forget to quote '{name}'?)"
        )),
        other => invalid(format_args!("unexpected value type {}", other.kind())),
    }
}

fn written(form: Form, text: &str) -> ConvertResult<Literal> {
    if form == Form::Text {
        return Ok(Literal::Text(text.to_string()));
    }
    literal::number(text)
        .ok_or_else(|| Refusal::Plain(format!("{INVALID}: unable to parse {text}")))
}

/// Refuses a value that no value of the attribute can equal, which so would never be found. Texts that mean a time, a status or a
/// duration are read by [`typed`]; lists and texts are compared by operators of their own, which refuse what they cannot take.
fn check_type(value: &Literal, attribute: &Attribute) -> ConvertResult<()> {
    use Literal as L;
    let fits = match (attribute.kind, value) {
        (Kind::KeywordList | Kind::Text, _) => true,
        (_, L::Int(number)) if attribute.is_status() => {
            if !i32::try_from(*number).is_ok_and(|number| Status::try_from(number).is_ok()) {
                return invalid(format_args!("invalid {} value {number}", attribute.alias));
            }
            true
        }
        (_, L::Text(_)) if attribute.is_duration() => true,
        (_, L::Double(_)) if attribute.is_status() || attribute.is_duration() => {
            return refuse_float(attribute);
        }
        (Kind::Datetime | Kind::Keyword, L::Text(_)) | (Kind::Bool, L::Bool(_)) => true,
        (Kind::Int | Kind::Double | Kind::Datetime, L::Int(_) | L::Double(_)) => true,
        _ => false,
    };
    if fits {
        return Ok(());
    }
    let (alias, kind) = (&attribute.alias, kind_name(attribute.kind));
    let (shown, of_type) = match value {
        L::Text(text) => (format!("{text:?}"), "string"),
        L::Int(number) | L::Time(number) => (number.to_string(), "int64"),
        L::Double(number) => (number.to_string(), "float64"),
        L::Bool(value) => (value.to_string(), "bool"),
    };
    invalid(format_args!(
        "invalid value type for search attribute {alias} of type {kind}: {shown} (type: {of_type})"
    ))
}

fn refuse_float<T>(attribute: &Attribute) -> ConvertResult<T> {
    invalid(format_args!(
        "unexpected value type float64 for search attribute {}",
        attribute.alias
    ))
}

/// Gives a value the type that its attribute asks for.
fn typed(value: Literal, attribute: &Attribute) -> ConvertResult<Literal> {
    let alias = &attribute.alias;
    if attribute.kind == Kind::Datetime {
        return match value {
            Literal::Text(text) => match literal::time(&text) {
                Some(micros) => Ok(Literal::Time(micros)),
                None => invalid(format_args!("unable to parse datetime '{text}'")),
            },
            Literal::Int(nanos) => Ok(Literal::Time(literal::micros(nanos))),
            Literal::Double(_) => refuse_float(attribute),
            other => Ok(other),
        };
    }
    if attribute.is_status() {
        return match value {
            Literal::Text(text) => match literal::status(&text) {
                Some(status) => Ok(Literal::Int(i64::from(status as i32))),
                None => invalid(format_args!("invalid ExecutionStatus value '{text}'")),
            },
            Literal::Double(_) => refuse_float(attribute),
            other => Ok(other),
        };
    }
    match value {
        Literal::Text(text) if attribute.is_duration() => {
            literal::duration(&text).map(Literal::Int).map_err(|why| {
                Refusal::Query(format!(
                    "invalid value for search attribute {alias}: {text} ({why})"
                ))
            })
        }
        Literal::Text(text) => Ok(Literal::Text(format!("{}{text}", attribute.value_prefix))),
        other if attribute.value_prefix.is_empty() => Ok(other),
        other => Ok(Literal::Text(format!(
            "{}{}",
            attribute.value_prefix,
            other.show()
        ))),
    }
}

/// Refuses a clause.
pub fn refuse_clause(clause: &str) -> Refusal {
    Refusal::Query(format!("{UNSUPPORTED}: '{clause}' clause"))
}

/// Refuses ordering, for a reason.
fn refuse_order(why: &str) -> Refusal {
    Refusal::Query(format!("{UNSUPPORTED}: 'ORDER BY' clause {why}"))
}

/// Refuses grouping, for a reason.
pub fn refuse_group(why: &str) -> Refusal {
    Refusal::Query(format!("{UNSUPPORTED}: 'GROUP BY' clause {why}"))
}
