//! Mutation operators. Each replaces a whole expression or statement, as schemata need it.
//!
//! Left out are tests, what the compiler evaluates, `fmt`, and the arguments of macros: logs, messages and assertions.

use std::ops::Range;

use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{Attribute, Expr, Lit, Signature, Stmt, UnOp};

/// Binary operators and methods, each with one that may take its place.
const SWAPS: [(&str, &str); 22] = [
    ("==", "!="),
    ("!=", "=="),
    ("<", "<="),
    ("<", ">="),
    ("<=", "<"),
    ("<=", ">"),
    (">", ">="),
    (">", "<="),
    (">=", ">"),
    (">=", "<"),
    ("+", "-"),
    ("-", "+"),
    ("*", "/"),
    ("/", "*"),
    ("+=", "-="),
    ("-=", "+="),
    ("|=", "&="),
    ("&=", "|="),
    ("min", "max"),
    ("max", "min"),
    ("any", "all"),
    ("all", "any"),
];

/// A module of tests that other crates run against their implementations of a trait.
const SHARED_TESTS: &str = "suite";

#[derive(Debug)]
pub struct Mutation {
    /// In bytes.
    pub range: Range<usize>,
    /// On one line.
    pub replacement: String,
    pub operator: &'static str,
    /// The name of the innermost function around it.
    pub function: String,
}

#[derive(Default)]
pub struct Findings {
    pub mutations: Vec<Mutation>,
    /// Those in files of their own.
    pub modules: Vec<String>,
}

pub fn find(source: &str) -> syn::Result<Findings> {
    let mut finder = Finder {
        source,
        function: String::new(),
        found: Findings::default(),
    };
    finder.visit_file(&syn::parse_file(source)?);
    Ok(finder.found)
}

struct Finder<'a> {
    source: &'a str,
    function: String,
    found: Findings,
}

impl<'a> Finder<'a> {
    fn text(&self, node: &dyn Spanned) -> &'a str {
        &self.source[node.span().byte_range()]
    }

    fn add(&mut self, operator: &'static str, node: &dyn Spanned, replacement: &str) {
        let lines: Vec<&str> = replacement
            .lines()
            .map(str::trim)
            .filter(|line| !line.starts_with("//"))
            .collect();
        self.found.mutations.push(Mutation {
            range: node.span().byte_range(),
            replacement: lines.join(" "),
            operator,
            function: self.function.clone(),
        });
    }

    fn visit_function(&mut self, signature: &Signature, body: &syn::Block) {
        let outer = std::mem::replace(&mut self.function, signature.ident.to_string());
        self.visit_block(body);
        self.function = outer;
    }

    fn swap(&mut self, whole: &Expr, token: &dyn Spanned) {
        let (outer, inner, source) = (
            whole.span().byte_range(),
            token.span().byte_range(),
            self.source,
        );
        for (_, other) in SWAPS
            .iter()
            .filter(|(own, _)| **own == source[inner.clone()])
        {
            self.add(
                "swap",
                whole,
                &[
                    &source[outer.start..inner.start],
                    other,
                    &source[inner.end..outer.end],
                ]
                .concat(),
            );
        }
    }

    fn condition(&mut self, condition: &Expr) {
        if !binds(condition) {
            ["true", "false"]
                .into_iter()
                .for_each(|constant| self.add("condition", condition, constant));
        }
    }
}

fn binds(condition: &Expr) -> bool {
    matches!(condition, Expr::Let(_))
        || matches!(condition, Expr::Binary(it) if binds(&it.left) || binds(&it.right))
}

fn is_conditional(attributes: &[Attribute]) -> bool {
    attributes
        .iter()
        .any(|attribute| attribute.path().is_ident("cfg"))
}

fn is_mutated(attributes: &[Attribute], signature: &Signature) -> bool {
    !is_conditional(attributes) && signature.constness.is_none() && signature.ident != "fmt"
}

impl<'ast> Visit<'ast> for Finder<'_> {
    fn visit_item(&mut self, item: &'ast syn::Item) {
        match item {
            syn::Item::Mod(it) if is_conditional(&it.attrs) || it.ident == SHARED_TESTS => {}
            syn::Item::Mod(it) if it.content.is_none() => {
                self.found.modules.push(it.ident.to_string())
            }
            syn::Item::Fn(it) if is_mutated(&it.attrs, &it.sig) => {
                self.visit_function(&it.sig, &it.block)
            }
            syn::Item::Impl(it) if !is_conditional(&it.attrs) => self.visit_item_impl(it),
            syn::Item::Mod(_) | syn::Item::Trait(_) => visit::visit_item(self, item),
            _ => {}
        }
    }

    fn visit_impl_item(&mut self, item: &'ast syn::ImplItem) {
        if let syn::ImplItem::Fn(it) = item
            && is_mutated(&it.attrs, &it.sig)
        {
            self.visit_function(&it.sig, &it.block);
        }
    }

    fn visit_type(&mut self, _: &'ast syn::Type) {}

    fn visit_stmt(&mut self, statement: &'ast Stmt) {
        if matches!(
            statement,
            Stmt::Expr(
                Expr::Assign(_)
                    | Expr::Await(_)
                    | Expr::Binary(_)
                    | Expr::Call(_)
                    | Expr::MethodCall(_)
                    | Expr::Try(_),
                Some(_)
            )
        ) {
            self.add("statement", statement, "");
        }
        visit::visit_stmt(self, statement);
    }

    fn visit_expr(&mut self, expression: &'ast Expr) {
        match expression {
            Expr::Binary(it) if ["&&", "||"].contains(&self.text(&it.op)) => {
                let neutral = (self.text(&it.op) == "&&").to_string();
                for operand in [&it.left, &it.right]
                    .into_iter()
                    .filter(|operand| !binds(operand))
                {
                    self.add("operand", operand, &neutral);
                }
            }
            Expr::Binary(it) => self.swap(expression, &it.op),
            Expr::MethodCall(it) => self.swap(expression, &it.method),
            Expr::Unary(it) if matches!(it.op, UnOp::Not(_)) => {
                self.add("negation", it, self.text(&it.expr))
            }
            Expr::Lit(syn::ExprLit {
                lit: Lit::Bool(it), ..
            }) => self.add("constant", it, &(!it.value).to_string()),
            Expr::If(it) => self.condition(&it.cond),
            Expr::Match(it) => {
                for arm in &it.arms {
                    if let syn::Pat::Guard(guarded) = &arm.pat {
                        self.condition(&guarded.guard);
                    }
                }
            }
            Expr::Const(_) | Expr::Repeat(_) => return,
            _ => {}
        }
        visit::visit_expr(self, expression);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mutations(source: &str) -> Vec<String> {
        let found = find(source).expect("it parses").mutations.into_iter();
        found
            .map(|it| format!("{} → {}", &source[it.range], it.replacement))
            .collect()
    }

    #[test]
    fn operators_replace_whole_expressions_and_keep_bindings() {
        assert_eq!(
            mutations("fn é() { if !a { b.min(1); } }"),
            [
                "!a → true",
                "!a → false",
                "!a → a",
                "b.min(1); → ",
                "b.min(1) → b.max(1)"
            ]
        );
        assert_eq!(
            mutations("fn f() { if let A = a && b\n == c {} }"),
            ["b\n == c → true", "b\n == c → b != c"]
        );
    }

    #[test]
    fn operators_skip_tests_constants_and_macros() {
        let source = "const A: u8 = 1 + 1; const fn b() { c(); } fn d() { log!(1 + 1); } #[cfg(test)] mod e; mod f; mod suite;";
        assert_eq!(mutations(source), [""; 0]);
        assert_eq!(find(source).expect("it parses").modules, ["f"]);
    }
}
