//! The values of the proof's variables.

use crate::term::Value;

/// A tree with one level for the variable, and one for each of its arguments.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub(crate) enum Table {
    /// All entries have their initial values.
    #[default]
    Initial,
    Entry(Value),
    Rows(Vec<Self>),
}

impl Table {
    #[inline]
    pub(crate) fn get(&self, variable: usize, key: &[Value]) -> Option<Value> {
        let mut table = self.row(variable)?;
        for part in key {
            table = table.row(usize::try_from(*part).ok()?)?;
        }
        if let Self::Entry(value) = table { Some(*value) } else { None }
    }

    #[inline]
    fn row(&self, index: usize) -> Option<&Self> {
        if let Self::Rows(rows) = self { rows.get(index) } else { None }
    }

    /// Sets an entry, or resets it with `None`.
    pub(crate) fn set(&mut self, index: usize, key: &[Value], value: Option<Value>) {
        let mut rows = if let Self::Rows(rows) = std::mem::take(self) { rows } else { Vec::new() };
        if rows.len() <= index {
            rows.resize(index + 1, Self::Initial);
        }
        match key.split_first() {
            Some((first, rest)) => rows[index].set((*first).try_into().unwrap(), rest, value),
            None => rows[index] = value.map_or(Self::Initial, Self::Entry),
        }
        // Equal states must have equal tables, or a model would check each step many times.
        while rows.pop_if(|last| *last == Self::Initial).is_some() {}
        if !rows.is_empty() {
            *self = Self::Rows(rows);
        }
    }
}
