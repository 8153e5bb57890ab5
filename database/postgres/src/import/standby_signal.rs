//! Fences the source of a physical import. With the file `standby.signal` in its data directory, it
//! starts as a standby, on which no role and no setting can write.

use postgres_protocol::escape::escape_literal;

use super::configuration::Setting;
use super::findings::Findings;

/// Returns whether the next start is as a standby.
pub(super) const IS_PRESENT: &str = "(pg_stat_file('standby.signal', true)).size is not null";

/// How the user undoes the fence.
pub(super) const REOPENING: &str = "remove standby.signal from its data directory, or run SELECT \
    pg_promote() if it has started as a standby";

/// With one of these, a standby may end its recovery by itself.
const TARGETS: [&str; 5] = [
    "recovery_target",
    "recovery_target_lsn",
    "recovery_target_name",
    "recovery_target_time",
    "recovery_target_xid",
];

/// Returns the statement that runs a shell `command` in the data directory.
pub(super) fn shell(command: &str) -> String {
    format!("copy (select where false) to program {}", escape_literal(command))
}

/// Returns the statement that sets the fence. The file names its `owner`, which PostgreSQL ignores.
pub(super) fn create(owner: &str) -> String {
    shell(&format!("echo {owner} >standby.signal && sync standby.signal ."))
}

/// Returns the statements that remove the fence of this `owner`. A source that something else has
/// made a standby stays one.
pub(super) fn remove(owner: &str) -> [String; 2] {
    let promote = format!(
        "do $$ begin
          if pg_is_in_recovery() and pg_read_file('standby.signal', 0, 100, true) = e'{owner}\\n'
            and not exists(select from pg_stat_wal_receiver where status = 'streaming')
          then
            while pg_is_in_recovery() loop perform pg_promote(); end loop;
          end if;
        end $$"
    );
    let unlink =
        format!("if grep -sqx {owner} standby.signal; then rm standby.signal && sync .; fi");
    [promote, shell(&unlink)]
}

/// Adds an obstacle if the source's `settings` would defeat the fence.
pub(super) fn check(settings: &[Setting], findings: &mut Findings) {
    let is_target = |own: &&Setting| TARGETS.contains(&own.name.as_str()) && !own.value.is_empty();
    findings.refuse(
        "the source has a recovery target, and could accept writes again after the cut-over",
        &Vec::from_iter(settings.iter().filter(is_target).map(|own| own.name.clone())),
        "remove that setting",
    );
}
