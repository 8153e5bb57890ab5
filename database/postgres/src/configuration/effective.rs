//! The settings that a running server has in effect, as files.
//!
//! A reload applies what it can. It skips an invalid value, and one that needs a restart.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Deserialize;

use super::files::{ALTERED, FileSet};
use super::references::resolve;
use crate::sql::{Session, after};
use crate::{DATA, PostgresError, ServerAddress, settings};

const TIMEOUT: Duration = Duration::from_secs(10);

/// Reading `pg_file_settings` sets `pending_restart`, so that has a statement of its own.
const SKIPPED_LINES: &str = "with lines as (select * from pg_file_settings)
    select case when exists(select from lines where applied) then to_json(array(
        select json_build_array(lower(name),
            replace(sourcefile, current_setting('data_directory') || '/', ''), sourceline)
        from lines where error is not null)) else 'null' end";

/// A value needs no line of its own if it is Quorate's, or if the preceding line has it.
const RUNNING_VALUES: &str = "with lines as (select * from pg_file_settings)
    select json_object_agg(lower(name), json_build_object('is_removed', pending_restart
        and not exists(select from lines where lower(name) = lower(s.name)),
      'value', case when source = 'configuration file' and sourcefile !~ '/quorate-[^/]*$'
        and current_setting(name) is distinct from (select setting from lines
            where lower(name) = lower(s.name) and error is null order by seqno desc limit 1)
        then current_setting(name) end))
    from pg_settings s where source not in ('command line', 'override')";

#[derive(Deserialize)]
struct Running {
    /// Whether the next start would reset it.
    is_removed: bool,
    value: Option<String>,
}

/// Returns the settings `files` of `server`, with each change undone that a reload skips. Returns
/// `None` if a reload would apply nothing, as after a syntax error.
pub(super) fn of(
    server: &ServerAddress,
    files: &FileSet,
    is_stopped: &dyn Fn() -> bool,
) -> Result<Option<FileSet>, PostgresError> {
    let is_late = after(TIMEOUT);
    let is_over = &|| is_late() || is_stopped();
    let session = Session::connect(server, is_over)?;
    let skipped: Option<Vec<(Option<String>, Option<String>, Option<usize>)>> =
        session.json(SKIPPED_LINES, is_over)?;
    let Some(skipped) = skipped else { return Ok(None) };
    let running: BTreeMap<String, Running> = session.json(RUNNING_VALUES, is_over)?;
    let mut files = files.clone();
    for (name, file, number) in skipped {
        let Some((name, own)) = name.and_then(|name| running.get_key_value(&name)) else {
            continue;
        };
        let path = file.and_then(|file| resolve(DATA, &file));
        let Some(path) = path.filter(|path| files.files.contains_key(path)) else {
            return Ok(None);
        };
        let contents = files.contents_mut(&path);
        let lines = contents.split_inclusive(|byte| *byte == b'\n').zip(1..);
        let lines = lines.flat_map(|(line, position)| match &own.value {
            _ if Some(position) != number => line.to_vec(),
            Some(value) => settings::line(name, value).into(),
            None => [b"# ", line].concat(),
        });
        *contents = lines.collect();
    }
    for (name, own) in running.iter().filter(|(_, own)| own.is_removed) {
        let line = own.value.iter().map(|value| format!("\n{}", settings::line(name, value)));
        files.contents_mut(ALTERED).extend(line.flat_map(String::into_bytes));
    }
    Ok(Some(files))
}
