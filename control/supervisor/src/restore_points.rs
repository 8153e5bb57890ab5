//! Copies restore points between machines. Only the primary's machine records them, but a backtrack
//! needs those of earlier primaries too.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use quorate_api::route::{Call, Route};
use quorate_postgres::restore_points::RestorePoints;
use quorate_postgres::{load_last_seen, store_last_seen};
use quorate_spec::Result;
use quorate_spec::restore::RESTORE_POINTS_FILE;
use serde::{Deserialize, Serialize};

use crate::context::Context;
use crate::peers::Peer;

/// How long a machine may take to send its file.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The last line that was read from a machine's file, and its offset. If the line is no longer
/// there, the file has been rewritten.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub(crate) struct Cursor {
    offset: u64,
    line: String,
}

/// The lines after a cursor, or all of them.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Lines {
    text: String,
    is_continued: bool,
    cursor: Cursor,
    /// How far the primary's clock has come.
    #[serde(default)]
    last_seen: Option<i64>,
}

pub(crate) fn path(context: &Context) -> PathBuf {
    context.dir.directory.join(RESTORE_POINTS_FILE)
}

pub(crate) fn read(path: &Path, after: &Cursor) -> io::Result<Lines> {
    let mut bytes = Vec::new();
    if path.exists() {
        let mut file = File::open(path)?;
        file.seek(SeekFrom::Start(after.offset))?;
        file.read_to_end(&mut bytes)?;
    }
    // The offsets must stay those of the file, even if it is damaged.
    let mut text: String = bytes.iter().map(|byte| char::from(*byte.min(&0x7f))).collect();
    // The last line may be incomplete.
    text.truncate(text.rfind('\n').map_or(0, |end| end + 1));
    let Some(new) = text.strip_prefix(&after.line) else { return read(path, &Cursor::default()) };
    let line = text.split_inclusive('\n').next_back().unwrap_or_default();
    let cursor =
        Cursor { offset: after.offset + (text.len() - line.len()) as u64, line: line.into() };
    Ok(Lines {
        text: new.into(),
        is_continued: !after.line.is_empty(),
        cursor,
        last_seen: load_last_seen(path),
    })
}

/// Adds the restore points of `peer` after `cursor` to this machine's. Returns the next cursor.
pub(crate) fn pull(context: &Context, peer: &Peer, cursor: &Cursor) -> Result<Cursor> {
    let lines: Lines = peer.client.call(Route::PeerRestorePoints, &Call::with(cursor), TIMEOUT)?;
    context.disks.root()?;
    if !lines.text.is_empty() {
        let add = if lines.is_continued { RestorePoints::append } else { RestorePoints::merge };
        add(&path(context), &lines.text)?;
    }
    if context.last_writer().is_some_and(|(_, primary)| primary == peer.name) {
        lines.last_seen.map_or(Ok(()), |time| store_last_seen(&path(context), time))?;
    }
    Ok(lines.cursor)
}

/// Adds the restore points of all reachable machines: this one may have been down for a while.
pub(crate) fn pull_all(context: &Context) {
    thread::scope(|scope| {
        for peer in context.peers.iter().filter(|peer| peer.state().is_some()) {
            scope.spawn(move || {
                if let Err(error) = pull(context, peer, &Cursor::default()) {
                    tracing::warn!(machine = peer.name, %error, "cannot read restore points");
                }
            });
        }
    });
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::fs;

    use super::*;

    #[test]
    fn a_copy_follows_appends_and_rewrites() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = temporary.path();
        let (source, copy) = (directory.join("source"), directory.join("copy"));
        let line = |lsn: u64| format!("{} {lsn}\n", 1_700_000_000_000 + lsn);
        let mut cursor = read(&source, &Cursor::default()).unwrap().cursor;
        let mut next = |text: String| {
            fs::write(&source, text).unwrap();
            let lines = read(&source, &cursor).unwrap();
            cursor = lines.cursor;
            (lines.text, lines.is_continued)
        };
        assert_eq!(next(line(1) + "17"), (line(1), false));
        assert_eq!(next(line(1) + &line(5)), (line(5), true));
        assert_eq!(next(line(1) + &line(5)), (String::new(), true));
        let rewritten = format!("left 1700000000004 1700000000006 3 6\n{}{}", line(1), line(7));
        assert_eq!(next(rewritten.clone()), (rewritten.clone(), false));
        // The copy has a point that the source lacks, and one that a backtrack has discarded.
        fs::write(&copy, line(2) + &line(5)).unwrap();
        RestorePoints::merge(&copy, &rewritten).unwrap();
        let expected = rewritten.replace(&line(1), &(line(1) + &line(2)));
        assert_eq!(fs::read_to_string(&copy).unwrap(), expected);
    }
}
