//! A new replication slot on the source, with the snapshot that belongs to its first position.

use std::time::Duration;

use crate::PostgresError;
use crate::import::session::SourceSession;
use crate::import::source::Source;
use crate::mounted::refusal;
use crate::sql::after;
use crate::wal::Position;

/// How long a new slot may wait for the transactions in progress.
const TIMEOUT: Duration = Duration::from_secs(120);

pub(super) struct NewSlot {
    /// The snapshot can be imported until this session's next command.
    pub(super) holder: SourceSession,
    /// The snapshot sees exactly the commits whose records end at or before this position.
    pub(super) position: Position,
    pub(super) snapshot: String,
}

impl NewSlot {
    /// Creates a slot in `database`. `definition` is its name, which `TEMPORARY` may follow.
    pub(super) fn create(
        source: &Source<'_>,
        database: &str,
        definition: &str,
    ) -> Result<Self, PostgresError> {
        let mut holder =
            SourceSession::open(source, &[("dbname", database), ("replication", "database")])?;
        let create =
            format!("CREATE_REPLICATION_SLOT {definition} LOGICAL pgoutput EXPORT_SNAPSHOT");
        let is_late = after(TIMEOUT);
        let row = holder.ask(&create, &|| is_late() || (source.is_over)()).map_err(|error| {
            let cause = format!(
                "a write transaction on the source has been open for {TIMEOUT:?}. Hint: end it"
            );
            if is_late() { refusal("creating a slot", cause) } else { error }
        })?;
        let mut columns = row.split('|').skip(1);
        let found = columns.next().and_then(Position::parse).zip(columns.next());
        let (position, snapshot) = found.ok_or_else(|| refusal("creating a slot", &row))?;
        Ok(Self { holder, position, snapshot: snapshot.into() })
    }
}
