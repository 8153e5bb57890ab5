//! The memory settings of Quorate's server, which its peers get too.

use std::fmt;

use quorate_postgres::Programs;

use super::Run;
use crate::pg::Result;
use crate::pg::database::Database;
use crate::pg::sql::Host;
use crate::pg::stock::Stock;

/// The settings of PostgreSQL that Quorate derives from the memory. A name with a dot would belong
/// to an extension.
const DERIVED: &str = "select name, current_setting(name) from pg_settings \
    where name in ('shared_buffers', 'wal_buffers') \
    or sourcefile like '%/quorate-memory.conf' and name not like '%.%' order by name";

const BUFFERS_BYTES: &str = "select pg_size_bytes(current_setting('shared_buffers'))";

/// The memory settings of a server.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct MemorySettings {
    values: Vec<(String, String)>,
    /// `shared_buffers`.
    pub(super) buffers_bytes: f64,
}

impl MemorySettings {
    pub(super) fn read(host: &Host) -> Result<Self> {
        let rows = host.query(DERIVED)?;
        let pairs = rows.lines().filter_map(|row| row.split_once('|'));
        let values = pairs.map(|(name, value)| (name.into(), value.into())).collect();
        Ok(Self { values, buffers_bytes: host.query(BUFFERS_BYTES)?.parse()? })
    }

    /// Gives them to a stock server from its next start on.
    pub(super) fn apply(&self, server: &Stock, programs: &Programs) -> Result {
        let values = self.values.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        server.configure(programs, &values.collect::<Vec<_>>())
    }
}

impl Run<'_> {
    /// Takes the settings of `cluster` for the peers that start next. They depend on the other
    /// clusters of the machine, and so may change within a run.
    pub(super) fn adopt_settings(&self, cluster: &Database) -> Result {
        let settings = MemorySettings::read(&cluster.host)?;
        if settings != self.memory.replace(settings.clone()) {
            self.notice(&format!("Quorate and its peers have {settings}"))?;
        }
        Ok(())
    }
}

impl fmt::Display for MemorySettings {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let values = self.values.iter().map(|(name, value)| format!("{name} = {value}"));
        formatter.write_str(&values.collect::<Vec<_>>().join(", "))
    }
}
