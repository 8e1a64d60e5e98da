//! Tokens to an expression: the part of SQL after WHERE, with the clauses that may follow it.
//!
//! A filter is read as the tail of a whole statement, as Temporal reads it, so that positions in error texts agree. The
//! first token that cannot continue the statement is the error. Nesting is bounded, chains are loops: any text is safe.

use mainstay_base::limits::FILTER_OPERATORS_MAX;

use crate::ast::OrderTerm;
use crate::ast::{Ast, Form};
use crate::lexer::{Kind, Lexer, Token};

/// The text that is put before a filter to make it a whole statement.
const STATEMENT: &str = "select * from table1 ";
/// The same for the filter of a batch job. Temporal puts it behind a statement that is one character shorter, and the positions in error texts
/// show that.
const BATCH_STATEMENT: &str = "select * from dummy ";
const WHERE: &str = "where ";
const NESTING_MAX: usize = 200;
const SYNTAX: &str = "syntax error";

/// A whole filter.
#[derive(Debug, Default)]
pub struct Statement {
    pub filter: Option<Ast>,
    pub group_by: Vec<Ast>,
    pub order_by: Vec<OrderTerm<Ast>>,
    pub has_limit: bool,
}

type ParseResult<T> = Result<T, String>;

/// Parses a filter.
///
/// # Errors
/// What is wrong, and where.
pub fn parse(filter: &str) -> ParseResult<Statement> {
    parse_tail(STATEMENT, filter)
}

/// Parses the filter of a batch job.
///
/// # Errors
/// What is wrong, and where.
pub fn parse_of_batch(filter: &str) -> ParseResult<Statement> {
    parse_tail(BATCH_STATEMENT, filter)
}

/// Parses `filter` as the tail of `statement`. WHERE is put between them, unless the filter is empty or begins with another clause.
fn parse_tail(statement: &str, filter: &str) -> ParseResult<Statement> {
    let filter = filter.trim();
    let beginning = filter.chars().take(8).collect::<String>().to_lowercase();
    let has_no_condition = filter.is_empty() || beginning == "order by" || beginning == "group by";

    let keyword = if has_no_condition { "" } else { WHERE };
    parse_source(&format!("{statement}{keyword}{filter}"))
}

/// Parses a filter that must begin with a condition.
///
/// # Errors
/// What is wrong, and where.
pub fn parse_where(filter: &str) -> ParseResult<Statement> {
    parse_source(&format!("{STATEMENT}{WHERE}{filter}"))
}

/// Refuses a filter with too many ANDs and ORs, since each is evaluated for every row. Callers skip this for filters that are already stored.
///
/// # Errors
/// The limit.
pub fn check_operators(filter: &str) -> ParseResult<()> {
    // A text has no more operators than bytes.
    if filter.len() < FILTER_OPERATORS_MAX {
        return Ok(());
    }

    let mut lexer = Lexer::new(filter);
    let count = std::iter::repeat_with(|| lexer.next().kind)
        .take_while(|kind| !matches!(kind, Kind::End | Kind::Bad))
        .filter(|kind| matches!(kind, Kind::Word("and" | "or")))
        .count();
    if count > FILTER_OPERATORS_MAX {
        return Err(format!(
            "query has {count} AND and OR operators, and the limit is {FILTER_OPERATORS_MAX}"
        ));
    }
    Ok(())
}

/// Parses a whole statement that begins with [`STATEMENT`] or [`BATCH_STATEMENT`].
fn parse_source(source: &str) -> ParseResult<Statement> {
    let mut parser = Parser::new(source);

    // Skip `select`, `*`, `from` and the table's name.
    for _ in 0..4 {
        parser.advance();
    }
    parser.statement()
}

/// A recursive-descent parser with one token of look-ahead.
struct Parser<'a> {
    source: &'a str,
    lexer: Lexer<'a>,
    /// The next token, which has not been consumed yet.
    token: Token,
    /// Where the token before this one ended.
    previous_end: usize,
    /// How many levels are open. [`NESTING_MAX`] bounds it, and with it the recursion.
    nesting: usize,
}

impl<'a> Parser<'a> {
    fn new(source: &'a str) -> Self {
        let mut lexer = Lexer::new(source);
        let token = lexer.next();
        Self {
            source,
            lexer,
            token,
            previous_end: 0,
            nesting: 0,
        }
    }

    /// Consumes the next token and returns it.
    fn advance(&mut self) -> Token {
        self.previous_end = self.token.end;
        std::mem::replace(&mut self.token, self.lexer.next())
    }

    fn is(&self, kind: Kind) -> bool {
        self.token.kind == kind
    }

    /// Consumes the next token if it is of this kind, and returns whether it did.
    fn accept(&mut self, kind: Kind) -> bool {
        let is_next = self.is(kind);
        if is_next {
            self.advance();
        }
        is_next
    }

    fn accept_word(&mut self, word: &'static str) -> bool {
        self.accept(Kind::Word(word))
    }

    /// Consumes the next token, which must be of this kind.
    fn expect(&mut self, kind: Kind) -> ParseResult<Token> {
        if self.is(kind) {
            Ok(self.advance())
        } else {
            self.fail()
        }
    }

    /// A syntax error at the next token.
    fn fail<T>(&self) -> ParseResult<T> {
        Err(self.token.error(SYNTAX))
    }

    /// Consumes a token that opens a level of nesting. The caller ends the level with [`Self::leave`].
    fn enter(&mut self) -> ParseResult<()> {
        if self.nesting == NESTING_MAX {
            return Err(self.token.error("max nesting level reached"));
        }
        self.nesting += 1;
        self.advance();
        Ok(())
    }

    fn leave(&mut self) {
        self.nesting -= 1;
    }

    /// Consumes `(`, which opens a level of nesting.
    fn open(&mut self) -> ParseResult<()> {
        if self.is(Kind::Sign("(")) {
            self.enter()
        } else {
            self.fail()
        }
    }

    /// Consumes `)`, which ends a level of nesting.
    fn close(&mut self) -> ParseResult<()> {
        self.expect(Kind::Sign(")"))?;
        self.leave();
        Ok(())
    }

    /// The source from the offset `start` to the end of the last consumed token.
    fn text_from(&self, start: usize) -> String {
        self.source
            .get(start..self.previous_end)
            .unwrap_or_default()
            .to_string()
    }

    /// The expression from the offset `start` up to here, as a form that no filter may have.
    fn other(&self, kind: &'static str, start: usize) -> Ast {
        Ast::Other {
            kind,
            text: self.text_from(start),
        }
    }

    /// Parses the clauses after the table's name, up to the end of the text. HAVING and locking clauses are accepted and ignored.
    fn statement(&mut self) -> ParseResult<Statement> {
        let mut statement = Statement::default();

        if self.accept_word("where") {
            statement.filter = Some(self.expression()?);
        }
        if self.accept_word("group") {
            self.expect(Kind::Word("by"))?;
            statement.group_by = self.expressions()?;
        }
        if self.accept_word("having") {
            self.expression()?;
        }
        if self.accept_word("order") {
            statement.order_by = self.order()?;
        }
        if self.accept_word("limit") {
            self.expression()?;
            if self.accept(Kind::Sign(",")) || self.accept_word("offset") {
                self.expression()?;
            }
            statement.has_limit = true;
        }

        if self.accept_word("for") {
            self.expect(Kind::Word("update"))?;
        } else if self.accept_word("lock") {
            for word in ["in", "share", "mode"] {
                self.expect(Kind::Word(word))?;
            }
        }

        self.accept(Kind::Sign(";"));
        self.expect(Kind::End)?;
        Ok(statement)
    }

    /// Parses what follows the word ORDER.
    fn order(&mut self) -> ParseResult<Vec<OrderTerm<Ast>>> {
        self.expect(Kind::Word("by"))?;

        let mut terms = Vec::new();
        loop {
            let subject = self.expression()?;
            let descends = !self.accept_word("asc") && self.accept_word("desc");
            terms.push(OrderTerm { subject, descends });

            if !self.accept(Kind::Sign(",")) {
                return Ok(terms);
            }
        }
    }

    /// Parses one or more expressions, separated by commas.
    fn expressions(&mut self) -> ParseResult<Vec<Ast>> {
        let mut list = vec![self.expression()?];
        while self.accept(Kind::Sign(",")) {
            list.push(self.expression()?);
        }
        Ok(list)
    }

    /// Parses an expression. OR binds weakest, then AND, then NOT.
    fn expression(&mut self) -> ParseResult<Ast> {
        self.chain("or", Self::conjunction, Ast::Or)
    }

    fn conjunction(&mut self) -> ParseResult<Ast> {
        self.chain("and", Self::negation, Ast::And)
    }

    /// Parses parts that are separated by `word`, and combines them with `join`. A single part is returned as it is.
    fn chain(
        &mut self,
        word: &'static str,
        part: fn(&mut Self) -> ParseResult<Ast>,
        join: fn(Vec<Ast>) -> Ast,
    ) -> ParseResult<Ast> {
        let first = part(self)?;
        if !self.is(Kind::Word(word)) {
            return Ok(first);
        }

        let mut parts = vec![first];
        while self.accept_word(word) {
            parts.push(part(self)?);
        }
        Ok(join(parts))
    }

    /// Parses `NOT …`, or a condition with any number of `IS …` after it.
    fn negation(&mut self) -> ParseResult<Ast> {
        if self.is(Kind::Word("not")) {
            // `enter` consumes the NOT, and counts a level of nesting against the limit until `leave`.
            self.enter()?;
            let inner = self.negation()?;
            self.leave();
            return Ok(Ast::Not(Box::new(inner)));
        }

        let mut expression = self.condition()?;
        while self.accept_word("is") {
            let suffix = self.is_suffix()?;
            let kind = expression.kind();
            let subject = if let Ast::Column(name) = expression {
                Ok(name)
            } else {
                Err(kind)
            };
            expression = Ast::Is { subject, suffix };
        }
        Ok(expression)
    }

    /// Parses what follows the word IS, and returns the whole suffix in lower case.
    fn is_suffix(&mut self) -> ParseResult<&'static str> {
        let negated = self.accept_word("not");
        let suffix = match (self.token.kind, negated) {
            (Kind::Word("null"), false) => "is null",
            (Kind::Word("null"), true) => "is not null",
            (Kind::Word("true"), false) => "is true",
            (Kind::Word("true"), true) => "is not true",
            (Kind::Word("false"), false) => "is false",
            (Kind::Word("false"), true) => "is not false",
            _ => return self.fail(),
        };
        self.advance();
        Ok(suffix)
    }

    /// Parses a comparison, or a value that no operator follows. EXISTS and DEFAULT are parsed only to be refused
    /// later, with the name of the Go type that Temporal's error text has.
    fn condition(&mut self) -> ParseResult<Ast> {
        let start = self.token.start;
        if self.accept_word("exists") {
            self.open()?;
            if !self.is(Kind::Word("select")) {
                return self.fail();
            }
            self.skip_to_close()?;
            return Ok(self.other("*sqlparser.ExistsExpr", start));
        }
        if self.accept_word("default") {
            if self.is(Kind::Sign("(")) {
                self.open()?;
                self.expect(Kind::Name)?;
                self.close()?;
            }
            return Ok(self.other("*sqlparser.Default", start));
        }

        let left = self.value()?;
        if let Kind::Sign(sign) = self.token.kind
            && let Some(operator) = comparison(sign)
        {
            self.advance();
            return self.compare(left, operator);
        }

        let negated = self.accept_word("not");
        match self.token.kind {
            Kind::Word("in") => {
                self.advance();
                let right = Box::new(self.in_list()?);
                let operator = if negated { "not in" } else { "in" };
                Ok(Ast::Compare {
                    left: Box::new(left),
                    operator,
                    right,
                    escape: String::new(),
                })
            }
            Kind::Word(word @ ("like" | "regexp" | "starts_with")) => {
                self.advance();
                self.compare(left, pattern_operator(word, negated))
            }
            Kind::Word("between") => {
                self.advance();
                let from = Box::new(self.value()?);
                self.expect(Kind::Word("and"))?;
                let to = Box::new(self.value()?);
                Ok(Ast::Range {
                    left: Box::new(left),
                    negated,
                    from,
                    to,
                })
            }
            _ if negated => self.fail(),
            _ => Ok(left),
        }
    }

    /// Parses the right side of a comparison whose operator has been consumed.
    fn compare(&mut self, left: Ast, operator: &'static str) -> ParseResult<Ast> {
        let right = Box::new(self.value()?);
        let mut escape = String::new();
        if operator.ends_with("like") && self.accept_word("escape") {
            escape = format!(" escape {}", self.value()?.show());
        }

        Ok(Ast::Compare {
            left: Box::new(left),
            operator,
            right,
            escape,
        })
    }

    /// Parses what follows the word IN: a list of values, a subquery or a list argument.
    fn in_list(&mut self) -> ParseResult<Ast> {
        let start = self.token.start;
        if self.accept(Kind::ListArgument) {
            return Ok(self.other("sqlparser.ListArg", start));
        }

        self.open()?;
        if self.is(Kind::Word("select")) {
            self.skip_to_close()?;
            return Ok(self.other("*sqlparser.Subquery", start));
        }

        let items = self.expressions()?;
        self.close()?;
        Ok(Ast::Tuple(items))
    }

    /// Parses an operand, or several joined by arithmetic. No filter may use arithmetic, so only what the error text needs is kept of it: its
    /// text, and the kind of the last operation.
    fn value(&mut self) -> ParseResult<Ast> {
        let start = self.token.start;
        let operand = self.operand()?;

        let mut last_operation = None;
        loop {
            match self.token.kind {
                Kind::Sign("->" | "->>")
                    if last_operation.is_none() && matches!(operand, Ast::Column(_)) =>
                {
                    self.advance();
                    if !self.is_literal() {
                        return self.fail();
                    }
                    self.operand()?;
                    last_operation = Some("*sqlparser.BinaryExpr");
                }
                Kind::Sign("|" | "&" | "<<" | ">>" | "+" | "-" | "*" | "/" | "%" | "^")
                | Kind::Word("div" | "mod") => {
                    self.advance();
                    self.operand()?;
                    last_operation = Some("*sqlparser.BinaryExpr");
                }
                Kind::Word("collate") => {
                    self.advance();
                    if !matches!(self.token.kind, Kind::Name | Kind::Text) {
                        return self.fail();
                    }
                    self.advance();
                    last_operation = Some("*sqlparser.CollateExpr");
                }
                _ => return Ok(last_operation.map_or(operand, |kind| self.other(kind, start))),
            }
        }
    }

    /// Whether the next token is a literal or an argument.
    fn is_literal(&self) -> bool {
        let kind = self.token.kind;
        matches!(
            kind,
            Kind::Text
                | Kind::Integer
                | Kind::Float
                | Kind::Other
                | Kind::Argument
                | Kind::Word("null")
        )
    }

    /// Parses a single operand: a literal, a column, a call, or a parenthesized or prefixed expression.
    fn operand(&mut self) -> ParseResult<Ast> {
        let start = self.token.start;
        match self.token.kind {
            Kind::Text => Ok(Ast::Value(Form::Text, self.advance().text)),
            Kind::Integer => Ok(Ast::Value(Form::Integer, self.advance().text)),
            Kind::Float => Ok(Ast::Value(Form::Float, self.advance().text)),
            Kind::Other | Kind::Argument => Ok(Ast::Value(Form::Bare, self.advance().text)),
            Kind::Word("null") => {
                self.advance();
                Ok(Ast::Null)
            }
            Kind::Word(word @ ("true" | "false")) => {
                self.advance();
                Ok(Ast::Bool(word == "true"))
            }
            Kind::Sign("(") => self.parenthesis(),
            Kind::Sign("+" | "-" | "~" | "!") | Kind::Word("binary" | "_binary") => self.unary(),
            Kind::Word("interval") => {
                // `enter` consumes the keyword, and counts a level of nesting against the limit until `leave`.
                self.enter()?;
                self.value()?;
                self.name()?;
                self.leave();
                Ok(self.other("*sqlparser.IntervalExpr", start))
            }
            Kind::Word("case") => self.case(),
            Kind::Word(word) if function_kind(word).is_some() => self.keyword_function(word),
            _ => self.column_or_function(),
        }
    }

    /// Parses a prefix operator and its operand. The sign of a number becomes part of the number.
    fn unary(&mut self) -> ParseResult<Ast> {
        let start = self.token.start;
        let sign = self.token.kind;
        self.enter()?;
        let inner = self.operand()?;
        self.leave();

        Ok(match (sign, inner) {
            (Kind::Sign("+"), Ast::Value(form @ (Form::Integer | Form::Float), digits)) => {
                Ast::Value(form, digits)
            }
            (Kind::Sign("-"), Ast::Value(form @ (Form::Integer | Form::Float), digits)) => {
                let negated = digits
                    .strip_prefix('-')
                    .map_or_else(|| format!("-{digits}"), str::to_string);
                Ast::Value(form, negated)
            }
            _ => self.other("*sqlparser.UnaryExpr", start),
        })
    }

    /// Parses a subquery, a tuple, or one expression in parentheses.
    fn parenthesis(&mut self) -> ParseResult<Ast> {
        let start = self.token.start;
        self.open()?;
        if self.is(Kind::Word("select")) {
            self.skip_to_close()?;
            return Ok(self.other("*sqlparser.Subquery", start));
        }

        let mut items = self.expressions()?;
        self.close()?;
        Ok(match items.pop() {
            Some(only) if items.is_empty() => Ast::Paren(Box::new(only)),
            last => {
                items.extend(last);
                Ast::Tuple(items)
            }
        })
    }

    /// Skips the rest of a parenthesis whose contents no filter may have, including its `)`.
    fn skip_to_close(&mut self) -> ParseResult<()> {
        let mut depth = 0usize;
        loop {
            match self.token.kind {
                Kind::End | Kind::Bad => return self.fail(),
                Kind::Sign("(") => depth += 1,
                Kind::Sign(")") if depth == 0 => return self.close(),
                Kind::Sign(")") => depth -= 1,
                _ => {}
            }
            self.advance();
        }
    }

    /// Parses `CASE … END`, of which only the text is kept.
    fn case(&mut self) -> ParseResult<Ast> {
        let start = self.token.start;
        // `enter` consumes the CASE, and counts a level of nesting against the limit until `leave`.
        self.enter()?;
        if !self.is(Kind::Word("when")) {
            self.expression()?;
        }

        self.expect(Kind::Word("when"))?;
        loop {
            self.expression()?;
            self.expect(Kind::Word("then"))?;
            self.expression()?;
            if !self.accept_word("when") {
                break;
            }
        }

        if self.accept_word("else") {
            self.expression()?;
        }
        self.expect(Kind::Word("end"))?;
        self.leave();
        Ok(self.other("*sqlparser.CaseExpr", start))
    }

    /// Parses a call of a function whose name is a key word. Its arguments are skipped.
    fn keyword_function(&mut self, word: &'static str) -> ParseResult<Ast> {
        let start = self.token.start;
        let kind = function_kind(word).unwrap_or_default();
        self.advance();

        // Only the functions that return the current time may be written without parentheses.
        let is_time = word.starts_with("current_")
            || word.starts_with("utc_")
            || word.starts_with("localtime");
        if !is_time || self.is(Kind::Sign("(")) {
            self.open()?;
            self.skip_to_close()?;
        }

        if kind == "*sqlparser.FuncExpr" {
            Ok(Ast::Function(self.text_from(start)))
        } else {
            Ok(self.other(kind, start))
        }
    }

    /// Parses a name, which may be a key word that is not reserved.
    fn name(&mut self) -> ParseResult<String> {
        match self.token.kind {
            Kind::Name => Ok(self.advance().text),
            Kind::Word(word) if crate::keywords::may_name(word) => {
                self.advance();
                Ok(word.to_string())
            }
            _ => self.fail(),
        }
    }

    /// Parses a name of up to three parts with dots between them. With fewer than three parts and a `(` after it, it is a call.
    fn column_or_function(&mut self) -> ParseResult<Ast> {
        let start = self.token.start;
        let mut name = self.name()?;
        let mut parts = 1;
        while parts < 3 && self.accept(Kind::Sign(".")) {
            let part = match self.token.kind {
                Kind::Name => self.advance().text,
                Kind::Word(word) => {
                    self.advance();
                    word.to_string()
                }
                _ => return self.fail(),
            };
            name = format!("{name}.{part}");
            parts += 1;
        }

        if parts == 3 || !self.is(Kind::Sign("(")) {
            return Ok(Ast::Column(name));
        }
        self.open()?;
        self.arguments()?;
        self.close()?;
        Ok(Ast::Function(self.text_from(start)))
    }

    /// Checks the syntax of a call's arguments, and stops before its `)`.
    fn arguments(&mut self) -> ParseResult<()> {
        if self.is(Kind::Sign(")")) {
            return Ok(());
        }

        self.accept_word("distinct");
        loop {
            if !self.accept(Kind::Sign("*")) {
                self.expression()?;
                // An argument may have an alias.
                if self.accept_word("as") || self.is(Kind::Name) {
                    self.name()?;
                } else {
                    self.accept(Kind::Text);
                }
            }
            if !self.accept(Kind::Sign(",")) {
                return Ok(());
            }
        }
    }
}

/// The comparison operator that a sign stands for, if it is one. `<>` becomes `!=`.
fn comparison(sign: &str) -> Option<&'static str> {
    Some(match sign {
        "=" => "=",
        "<" => "<",
        ">" => ">",
        "<=" => "<=",
        ">=" => ">=",
        "<>" | "!=" => "!=",
        "<=>" => "<=>",
        _ => return None,
    })
}

/// The operator for `like`, `regexp` or `starts_with`, with or without NOT before it.
fn pattern_operator(word: &str, negated: bool) -> &'static str {
    match (word, negated) {
        ("like", false) => "like",
        ("like", true) => "not like",
        ("regexp", false) => "regexp",
        ("regexp", true) => "not regexp",
        (_, false) => "starts_with",
        (_, true) => "not starts_with",
    }
}

/// The kind of a call that a key word begins.
fn function_kind(word: &str) -> Option<&'static str> {
    Some(match word {
        "left" | "right" | "if" | "database" | "mod" | "replace" | "current_timestamp"
        | "current_date" | "current_time" | "utc_timestamp" | "utc_time" | "utc_date"
        | "localtime" | "localtimestamp" => "*sqlparser.FuncExpr",
        "convert" | "cast" => "*sqlparser.ConvertExpr",
        "substr" | "substring" => "*sqlparser.SubstrExpr",
        "match" => "*sqlparser.MatchExpr",
        "group_concat" => "*sqlparser.GroupConcatExpr",
        "values" => "*sqlparser.ValuesFuncExpr",
        _ => return None,
    })
}
