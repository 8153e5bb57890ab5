//! The terms of the proof's guards and updates.

/// A value of any sort. False is zero, and a quorum is a bit mask of segments.
pub(crate) type Value = i64;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Sort {
    Epoch,
    Group,
    Lsn,
    Number,
    Quorum,
    Segment,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Constant {
    Contains,
    Follows,
    Forced,
    Genesis,
    Lal,
    Reads,
    Single,
    StartsEra,
    Writes,
    WritesFirst,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Operator {
    Add,
    Equal,
    Less,
    Not,
    And,
    IfElse,
    Constant(Constant),
    /// A state variable, by its index.
    Variable(usize),
    /// A parameter that is a function, by its index.
    Parameter(usize),
}

#[derive(Clone, Debug)]
pub(crate) enum Term {
    Literal(Value),
    /// A parameter or a bound variable, by its depth.
    Local(usize),
    Apply(Operator, Vec<Self>),
    Exists(Box<Search>),
}

/// An existential quantifier.
#[derive(Clone, Debug)]
pub(crate) struct Search {
    pub(crate) local: usize,
    pub(crate) sort: Sort,
    /// Inclusive bounds that `body` implies. Without them, each record would cost a scan of the
    /// log.
    pub(crate) lower: Vec<Term>,
    pub(crate) upper: Vec<Term>,
    pub(crate) body: Term,
}

impl Term {
    pub(crate) fn not(self) -> Self {
        if let Self::Apply(Operator::Not, mut inner) = self {
            return inner.remove(0);
        }
        Self::Apply(Operator::Not, vec![self])
    }

    pub(crate) fn and(parts: impl IntoIterator<Item = Self>) -> Self {
        Self::Apply(Operator::And, parts.into_iter().flat_map(Self::conjuncts).collect())
    }

    fn conjuncts(self) -> Vec<Self> {
        if let Self::Apply(Operator::And, parts) = self { parts } else { vec![self] }
    }

    /// Quantifies over `local`, with the conjuncts that do not mention it outside.
    pub(crate) fn exists(self, local: usize, sort: Sort) -> Self {
        let (inner, mut outer): (Vec<_>, Vec<_>) =
            self.conjuncts().into_iter().partition(|part| part.mentions(local));
        let bound = |own: &Self, other: &Self| {
            let is_own = matches!(own, Self::Local(it) if *it == local);
            (is_own && !other.mentions(local)).then(|| other.clone())
        };
        let ordered = || inner.iter().filter_map(Self::order);
        let lower = ordered().filter_map(|(low, high)| bound(high, low)).collect();
        let upper = ordered().filter_map(|(low, high)| bound(low, high)).collect();
        let body = Self::and(inner);
        outer.push(Self::Exists(Box::new(Search { local, sort, lower, upper, body })));
        Self::and(outer)
    }

    /// Returns `(low, high)` if this is a comparison that implies `low <= high`.
    fn order(&self) -> Option<(&Self, &Self)> {
        if let Self::Apply(Operator::Not, inner) = self {
            return inner[0].order().map(|(low, high)| (high, low));
        }
        let Self::Apply(Operator::Less, sides) = self else { return None };
        Some((&sides[0], &sides[1]))
    }

    fn mentions(&self, local: usize) -> bool {
        match self {
            Self::Literal(_) => false,
            Self::Local(it) => *it == local,
            Self::Apply(_, parts) => parts.iter().any(|part| part.mentions(local)),
            Self::Exists(search) => search.body.mentions(local),
        }
    }
}
