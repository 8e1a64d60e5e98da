//! An expression to a condition: names are looked up, values get their types, and what no store can answer is refused in
//! Temporal's words.

use std::collections::BTreeMap;

use mainstay_api::temporal::enums::v1::{
    IndexedValueType as Kind, WorkflowExecutionStatus as Status,
};

use crate::ast::OrderTerm;
use crate::ast::{Ast, Form};
use crate::attributes::{Attribute, kind_name, resolve};
use crate::condition::{Comparison, Condition};
use crate::letters::words;
use crate::literal::{self, Literal};
use crate::order::{self, Order};

const INVALID: &str = "invalid expression";
const UNSUPPORTED: &str = "operation is not supported";

/// Why a filter is refused.
#[derive(Debug)]
pub enum Refusal {
    /// The client gets this text after "invalid query: ".
    Query(String),
    /// The client gets this text as it is.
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
    /// How names are resolved for standalone Nexus operations or activities. `None` for workflows.
    standalone_resolver: Option<Resolver>,
}

/// Resolves an attribute name, given the namespace's custom attributes.
pub type Resolver = fn(&str, &BTreeMap<String, Kind>) -> Option<Attribute>;

impl<'a> Converter<'a> {
    pub fn new(custom: &'a BTreeMap<String, Kind>) -> Self {
        Self {
            custom,
            names_division: false,
            checks_types: true,
            standalone_resolver: None,
        }
    }

    /// A converter for standalone Nexus operations or activities. Their lists have no rows of the system, so nothing is hidden.
    pub fn of_standalone(custom: &'a BTreeMap<String, Kind>, names: Resolver) -> Self {
        Self {
            standalone_resolver: Some(names),
            names_division: true,
            ..Self::new(custom)
        }
    }

    /// A converter that accepts values of any type, which are then compared as far as they can be.
    pub fn lenient(custom: &'a BTreeMap<String, Kind>) -> Self {
        Self {
            checks_types: false,
            ..Self::new(custom)
        }
    }

    /// Converts the expression after WHERE, or a part of it.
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
            Ast::Is { subject, suffix } => self.null_test(subject, suffix),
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

    /// Converts the terms of ORDER BY. Returns `None` if there are none.
    pub fn order(&mut self, terms: &[OrderTerm<Ast>]) -> ConvertResult<Option<Order>> {
        if terms.is_empty() {
            return Ok(None);
        }
        if terms.len() > order::ATTRIBUTES_MAX {
            return Err(refuse_order(&format!(
                "supports at most {} fields",
                order::ATTRIBUTES_MAX
            )));
        }

        let mut resolved = Vec::new();
        for term in terms {
            let attribute = self.attribute(&term.subject)?;
            if !Order::allows(&attribute) {
                let alias = &attribute.alias;
                let kind = kind_name(attribute.kind);
                return Err(refuse_order(&format!(
                    "is not supported for search attribute {alias} of type {kind}"
                )));
            }
            resolved.push(OrderTerm {
                subject: attribute,
                descends: term.descends,
            });
        }
        Ok(Some(Order::new(resolved)))
    }

    /// Resolves an attribute name, and records whether it is the division.
    fn named(&mut self, name: &str) -> ConvertResult<Attribute> {
        let name = name.replace('`', "");
        if let Some(resolve) = self.standalone_resolver {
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

    /// Converts `left operator right`. `whole` is the same expression, for error texts.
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

        // `self.checks_types` says that a value must have its attribute's type. That check is skipped for the prefix of
        // a `starts_with` on a Keyword, since the function `starts_with` has its own message for one that is no text.
        let is_refused_below =
            asks_prefix && attribute.kind == Kind::Keyword && attribute.value_prefix.is_empty();
        let checks_types = self.checks_types && !is_refused_below;
        let operand = if asks_prefix {
            operand(right, &attribute, checks_types, literal)?
        } else {
            operand(right, &attribute, checks_types, |ast| {
                unquoted(ast, &attribute)
            })?
        };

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

    /// Converts `left [NOT] BETWEEN from AND to`.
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
            let alias = &attribute.alias;
            let kind = kind_name(attribute.kind);
            return invalid(format_args!(
                "cannot do range condition on search attribute '{alias}' of type {kind}"
            ));
        }

        let end = |ast: &Ast| {
            let read = |ast: &Ast| unquoted(ast, &attribute);
            single_value(operand(ast, &attribute, self.checks_types, read)?, ast)
        };
        let from = end(from)?;
        let to = end(to)?;
        Ok(Condition::Between {
            attribute,
            negated,
            from,
            to,
        })
    }

    /// Converts `subject IS [NOT] NULL`, and refuses every other form of IS. `subject` is a column's name, or else the
    /// kind of expression that stands in its place.
    fn null_test(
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

/// Converts a comparison on a KeywordList attribute. A list contains a value or it does not; it has no order and no prefix.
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
        if_missing: Some(false),
    })
}

/// Converts a comparison on a Text attribute, which is matched by words. Each part of the value between spaces is a phrase to look for.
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
        written: text,
    })
}

fn refuse_operator<T>(
    attribute: &Attribute,
    operator: &str,
    operand: &Operand,
) -> ConvertResult<T> {
    let kind = kind_name(attribute.kind);
    let alias = &attribute.alias;
    let value = operand.show();
    invalid(format_args!(
        "operator '{operator}' not supported for {kind} type search attribute in `{alias} {operator} {value}`"
    ))
}

/// Converts a comparison on an attribute that has one value and is compared as a whole. `right` is the operand as written, for error texts.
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
        value: single_value(operand, right)?,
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

/// The value of an operand that must not be a list. `ast` is the operand as written, for the error text.
fn single_value(operand: Operand, ast: &Ast) -> ConvertResult<Literal> {
    match operand {
        Operand::One(value) => Ok(value),
        Operand::Many(_) => invalid(format_args!("unexpected value type {}", ast.kind())),
    }
}

/// Converts the value, or the list of values, that `attribute` is compared with. `read` makes a literal of each.
fn operand(
    ast: &Ast,
    attribute: &Attribute,
    checks_types: bool,
    read: impl Fn(&Ast) -> ConvertResult<Literal>,
) -> ConvertResult<Operand> {
    let value = |ast: &Ast| {
        let value = read(ast)?;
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

/// The literal that an expression is for an attribute. A number or a boolean may stand in quotes, as Postgres and
/// Elasticsearch allow. A string that is neither stays one.
fn unquoted(ast: &Ast, attribute: &Attribute) -> ConvertResult<Literal> {
    let value = literal(ast)?;
    let Literal::Text(text) = &value else {
        return Ok(value);
    };

    let parsed = match attribute.kind {
        // The strings of a duration have a grammar of their own.
        Kind::Int | Kind::Double if !attribute.is_duration() => literal::number(text.trim()),
        Kind::Bool => literal::boolean(text.trim()).map(Literal::Bool),
        _ => None,
    };
    Ok(parsed.unwrap_or(value))
}

/// The literal that an expression is, without regard to an attribute. Any other expression is refused.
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

/// Converts a value as written: a quoted one is a text, and any other must be a number.
fn written(form: Form, text: &str) -> ConvertResult<Literal> {
    if form == Form::Text {
        return Ok(Literal::Text(text.to_string()));
    }
    literal::number(text)
        .ok_or_else(|| Refusal::Plain(format!("{INVALID}: unable to parse {text}")))
}

/// Refuses a value whose type does not fit the attribute.
///
/// Strings that mean a time, a status or a duration are parsed by [`typed`]. KeywordList and Text attributes pass,
/// because their operators check the value.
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

    let alias = &attribute.alias;
    let kind = kind_name(attribute.kind);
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

/// Converts a value to the form in which rows have its attribute: a time, a status number, nanoseconds, or an id with its prefix.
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
        // `value_prefix` is empty, except for ids that are stored with the prefix of their kind, such as a schedule's.
        Literal::Text(text) => Ok(Literal::Text(format!("{}{text}", attribute.value_prefix))),
        other if attribute.value_prefix.is_empty() => Ok(other),
        other => Ok(Literal::Text(format!(
            "{}{}",
            attribute.value_prefix,
            other.show()
        ))),
    }
}

/// The refusal of a clause that this kind of filter may not have.
pub fn refuse_clause(clause: &str) -> Refusal {
    Refusal::Query(format!("{UNSUPPORTED}: '{clause}' clause"))
}

/// The refusal of an ORDER BY clause. `why` continues the sentence.
fn refuse_order(why: &str) -> Refusal {
    Refusal::Query(format!("{UNSUPPORTED}: 'ORDER BY' clause {why}"))
}

/// The refusal of a GROUP BY clause. `why` continues the sentence.
pub fn refuse_group(why: &str) -> Refusal {
    Refusal::Query(format!("{UNSUPPORTED}: 'GROUP BY' clause {why}"))
}
