//! Reads `tla/actions.sexp`. The file is embedded, so anything unknown in it is a panic.

use std::sync::LazyLock;

use crate::term::{Constant, Operator, Sort, Term};

pub(crate) static PROGRAM: LazyLock<Program> = LazyLock::new(Program::read);

/// The index of the state variable with this name.
macro_rules! variable {
    ($name:literal) => {{
        static INDEX: std::sync::LazyLock<usize> =
            std::sync::LazyLock::new(|| $crate::program::PROGRAM.index($name).unwrap());
        *INDEX
    }};
}
pub(crate) use variable;

#[derive(Debug, Default)]
pub(crate) struct Program {
    pub(crate) variables: Vec<Variable>,
    pub(crate) actions: Vec<Action>,
}

/// The part of the state that has a variable.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Part {
    Shared,
    Segment,
    Messages,
}

#[derive(Debug)]
pub(crate) struct Variable {
    pub(crate) name: String,
    pub(crate) part: Part,
    /// In terms of its arguments.
    pub(crate) initial: Term,
}

#[derive(Debug)]
pub(crate) struct Action {
    pub(crate) name: String,
    pub(crate) parameters: Vec<String>,
    pub(crate) guards: Vec<(String, Term)>,
    pub(crate) updates: Vec<Update>,
}

/// Sets `variable(key, rest)` to `value` for all `rest`.
#[derive(Debug)]
pub(crate) struct Update {
    pub(crate) variable: usize,
    pub(crate) key: Vec<Term>,
    pub(crate) rest: Vec<Sort>,
    pub(crate) value: Term,
}

/// An atom, or else a list.
#[derive(Debug)]
struct Expression<'a> {
    atom: &'a str,
    list: Vec<Self>,
}

fn parse<'a>(tokens: &mut dyn Iterator<Item = &'a str>) -> Vec<Expression<'a>> {
    let mut items = Vec::new();
    while let Some(atom) = tokens.next().filter(|token| *token != ")") {
        items.push(Expression { atom, list: if atom == "(" { parse(tokens) } else { Vec::new() } });
    }
    items
}

/// Returns `scope` followed by the names of the `declared` locals.
fn extend<'a>(scope: &[&'a str], declared: &Expression<'a>) -> Vec<&'a str> {
    scope.iter().copied().chain(declared.list.iter().map(|it| it.list[0].atom)).collect()
}

fn sort(declaration: &Expression<'_>) -> Sort {
    match declaration.list[1].atom {
        "epoch" => Sort::Epoch,
        "group" => Sort::Group,
        "lsn" => Sort::Lsn,
        "number" => Sort::Number,
        "quorum" => Sort::Quorum,
        "segment" => Sort::Segment,
        other => panic!("the sort {other} cannot be enumerated"),
    }
}

fn constant(name: &str) -> Constant {
    match name {
        "LAL" => Constant::Lal,
        "starts_era" => Constant::StartsEra,
        "Quorums.contains" => Constant::Contains,
        "Quorums.follows" => Constant::Follows,
        "Quorums.forced" => Constant::Forced,
        "Quorums.genesis" => Constant::Genesis,
        "Quorums.reads" => Constant::Reads,
        "Quorums.single" => Constant::Single,
        "Quorums.writes" => Constant::Writes,
        "Quorums.writes_first" => Constant::WritesFirst,
        other => panic!("unknown symbol {other}"),
    }
}

impl Program {
    fn read() -> Self {
        let lines = quorate_tla::ACTIONS.lines().filter(|line| !line.starts_with(';'));
        let text = lines.collect::<String>().replace('(', " ( ").replace(')', " ) ");
        let mut program = Self::default();
        for Expression { list, .. } in parse(&mut text.split_whitespace()) {
            let name = list[1].atom.to_owned();
            match list[0].atom {
                "variable" => {
                    let part = match name.split('.').next() {
                        Some("Segment") => Part::Segment,
                        Some("Acked" | "Response") => Part::Messages,
                        _ => Part::Shared,
                    };
                    program.variables.push(Variable { name, part, initial: Term::Literal(0) });
                }
                "initially" => {
                    let update = program.update(&list, &[]);
                    program.variables[update.variable].initial = update.value;
                }
                "action" => program.actions.push(program.action(name, &list[2], &list[3..])),
                other => panic!("unknown declaration {other}"),
            }
        }
        program
    }

    pub(crate) fn index(&self, name: &str) -> Option<usize> {
        self.variables.iter().position(|variable| variable.name == name)
    }

    fn action(&self, name: String, declared: &Expression<'_>, body: &[Expression<'_>]) -> Action {
        let scope = extend(&[], declared);
        let (mut guards, mut updates) = (Vec::new(), Vec::new());
        for Expression { list, .. } in body {
            match list[0].atom {
                "guard" => guards.push((list[1].atom.to_owned(), self.term(&list[2], &scope))),
                "update" => updates.push(self.update(list, &scope)),
                other => panic!("unknown clause {other}"),
            }
        }
        Action { name, parameters: scope.into_iter().map(str::to_owned).collect(), guards, updates }
    }

    fn update(&self, list: &[Expression<'_>], scope: &[&str]) -> Update {
        Update {
            variable: self.index(list[1].atom).unwrap(),
            key: list[2].list.iter().map(|part| self.term(part, scope)).collect(),
            rest: list[3].list.iter().map(sort).collect(),
            value: self.term(&list[4], &extend(scope, &list[3])),
        }
    }

    fn term(&self, expression: &Expression<'_>, scope: &[&str]) -> Term {
        let (head, rest) = expression.list.split_first().unwrap_or((expression, &[]));
        if let Ok(value) = head.atom.parse() {
            return Term::Literal(value);
        }
        if let "forall" | "exists" = head.atom {
            let dual = |term: Term| if head.atom == "forall" { term.not() } else { term };
            let mut term = dual(self.term(&rest[1], &extend(scope, &rest[0])));
            for (index, declared) in rest[0].list.iter().enumerate().rev() {
                assert_ne!(sort(declared), Sort::Number, "numbers have no upper bound");
                term = term.exists(scope.len() + index, sort(declared));
            }
            return dual(term);
        }
        let mut parts: Vec<Term> = rest.iter().map(|part| self.term(part, scope)).collect();
        if let ">" | "<=" = head.atom {
            parts.reverse();
        }
        let operator = match head.atom {
            "not" => return parts.remove(0).not(),
            "and" => return Term::and(parts),
            "or" => return Term::and(parts.into_iter().map(Term::not)).not(),
            "<=" | ">=" => return Term::Apply(Operator::Less, parts).not(),
            "<" | ">" => Operator::Less,
            "=" => Operator::Equal,
            "+" => Operator::Add,
            "ite" => Operator::IfElse,
            name => match (scope.iter().position(|it| *it == name), self.index(name)) {
                (Some(local), _) if parts.is_empty() => return Term::Local(local),
                (Some(local), _) => Operator::Parameter(local),
                (None, Some(index)) => Operator::Variable(index),
                (None, None) => Operator::Constant(constant(name)),
            },
        };
        Term::Apply(operator, parts)
    }
}
