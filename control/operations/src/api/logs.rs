//! Reads the logs of one machine.

use std::collections::VecDeque;
use std::path::Path;

use quorate_api::logs::{LOG_LINES_MAX, LogQuery, LogTail};
use quorate_api::{ApiError, ErrorCode};
use quorate_spec::logs;

/// Returns the logs in the cluster `directory` that `query` selects.
pub fn read_logs(directory: &Path, query: &LogQuery) -> Result<Vec<LogTail>, ApiError> {
    if query.lines > LOG_LINES_MAX {
        return Err(ErrorCode::Invalid.error(format!("`lines` must be at most {LOG_LINES_MAX}")));
    }
    let mut found =
        logs::list(directory, if query.postgres { logs::POSTGRES_FILE } else { logs::FILE });
    found.retain(|(process, _)| query.process.as_ref().is_none_or(|wanted| wanted == process));
    let tails = found.into_iter().map(|(process, path)| {
        // One bad disk must not hide the other logs.
        let unreadable =
            |error| VecDeque::from([format!("cannot read {}: {error}", path.display())]);
        let lines = logs::tail(&path, query.lines.into()).unwrap_or_else(unreadable);
        LogTail { process, lines: lines.into() }
    });
    Ok(tails.collect())
}
