//! The table `[postgresql]`: the settings that `quorate apply` gives PostgreSQL.

use std::collections::BTreeMap;

use quorate_postgres::configuration::is_decided;
use serde::{Deserialize, Serialize};
use toml::{Table, Value};

/// The values of settings as PostgreSQL reads them, by their names in lower case.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(try_from = "Table")]
pub struct PostgresqlSettings(pub BTreeMap<String, String>);

/// Returns the values in `table` and the tables within it, by their dotted keys.
#[must_use]
pub fn flatten(table: Table) -> Vec<(String, Value)> {
    let entries = table.into_iter().flat_map(|(key, value)| {
        let Value::Table(inner) = value else { return vec![(key, value)] };
        flatten(inner).into_iter().map(|(name, value)| (format!("{key}.{name}"), value)).collect()
    });
    entries.collect()
}

fn text(value: Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text).filter(|text| !text.contains(['\n', '\r', '\0'])),
        Value::Boolean(is_on) => Some(if is_on { "on" } else { "off" }.into()),
        Value::Integer(_) | Value::Float(_) => Some(value.to_string()),
        Value::Array(items) => {
            items.into_iter().map(text).collect::<Option<Vec<_>>>().map(|items| items.join(", "))
        }
        Value::Datetime(_) | Value::Table(_) => None,
    }
}

impl TryFrom<Table> for PostgresqlSettings {
    type Error = String;

    fn try_from(table: Table) -> Result<Self, String> {
        let mut settings = BTreeMap::new();
        for (key, value) in flatten(table) {
            let name = key.to_lowercase();
            let is_part = |letter: char| letter.is_ascii_alphanumeric() || "_.".contains(letter);
            if name.is_empty() || !name.chars().all(is_part) || name.starts_with("include") {
                return Err(format!("{key:?} is not the name of a setting"));
            }
            if is_decided(&name) {
                return Err(format!("Quorate decides `{name}`, so remove it"));
            }
            let expected = "a line of text, a number, a boolean or a list of those";
            let value = text(value).ok_or_else(|| format!("`{name}` must be {expected}"))?;
            if settings.insert(name.clone(), value).is_some() {
                return Err(format!("`{name}` is set twice"));
            }
        }
        Ok(Self(settings))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Vec<String>, String> {
        let settings: PostgresqlSettings =
            toml::from_str(text).map_err(|error| error.to_string())?;
        assert_eq!(
            toml::to_string(&settings).ok().and_then(|text| toml::from_str(&text).ok()),
            Some(settings.clone())
        );
        Ok(settings.0.iter().map(|(name, value)| format!("{name}={value}")).collect())
    }

    #[test]
    fn values_become_what_postgresql_reads() {
        let text = "TimeZone = 'UTC'\njit = false\nlibraries = ['a', 'b']\ncron.jobs = 5";
        assert_eq!(
            parse(text).unwrap_or_default(),
            ["cron.jobs=5", "jit=off", "libraries=a, b", "timezone=UTC"]
        );
        for (text, cause) in [
            ("a = \"1'\\nb = '2\"", "a line of text"),
            ("'a = 1 #' = 2", "not the name"),
            ("include_dir = 'a'", "not the name"),
            ("fsync = false", "Quorate decides"),
            ("a = 1\nA = 2", "twice"),
        ] {
            assert!(parse(text).is_err_and(|error| error.contains(cause)), "{text}");
        }
    }
}
