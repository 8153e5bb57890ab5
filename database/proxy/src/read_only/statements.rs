//! Recognizes the statements that leave read-only mode, and the changes that this mode allows.

use super::SESSION_SETTING;
use super::tokens::{Token, Tokens};

const TRANSACTION_SETTING: &str = "transaction_read_only";

/// The first words of the commands that change something in a read-only transaction.
const COMMANDS: &str = "alter_replication_slot analyse analyze cluster create_replication_slot \
    drop_replication_slot notify reindex vacuum";

/// The functions that do. Those for large objects do before version 16.
const FUNCTIONS: &str = "lo_creat lo_create lo_from_bytea lo_import lo_put lo_truncate \
    lo_truncate64 lo_unlink lowrite pg_copy_logical_replication_slot \
    pg_copy_physical_replication_slot pg_create_logical_replication_slot \
    pg_create_physical_replication_slot pg_create_restore_point pg_drop_replication_slot \
    pg_logical_emit_message pg_logical_slot_get_binary_changes pg_logical_slot_get_changes \
    pg_notify pg_replication_origin_advance pg_replication_origin_create \
    pg_replication_origin_drop pg_replication_slot_advance pg_switch_wal";

/// How deeply `DO` and `EXECUTE` may be nested. A deeper statement is refused.
const DEPTH_MAX: usize = 8;

/// Returns whether `sql` could change the database although its session is read-only.
pub(super) fn would_write(sql: &[u8]) -> bool {
    has_write(sql, 0)
}

/// Returns whether `sql` does nothing but set the mode of the session's later transactions.
pub(super) fn sets_default_mode(sql: &[u8]) -> bool {
    let mut tokens = Tokens(sql);
    let words = "set session characteristics as transaction read write to off false no 0";
    let mut is_default = false;
    let is_plain = tokens.by_ref().take_while(|token| *token != Token::Symbol(b';')).all(|token| {
        is_default |= is(Some(token), "characteristics") || is(Some(token), SESSION_SETTING);
        !matches!(token, Token::Word(_))
            || is(Some(token), words)
            || is(Some(token), SESSION_SETTING)
    });
    is_plain && is_default && tokens.next().is_none()
}

/// Above a `depth` of 0, `sql` is the body of a `DO`, or a string that such a body runs.
fn has_write(sql: &[u8], depth: usize) -> bool {
    let is_part = |token: &Token<'_>| {
        *token != Token::Symbol(b';') && !(depth > 0 && is(Some(*token), "begin else loop then"))
    };
    let mut tokens = Tokens(sql);
    while !tokens.0.is_empty() {
        if depth > DEPTH_MAX || is_write(tokens.clone().take_while(is_part), depth) {
            return true;
        }
        let mut previous = None;
        while let Some(token) = tokens.next().filter(is_part) {
            if token == Token::Symbol(b'(') && is_writing_call(previous, tokens.clone()) {
                return true;
            }
            previous = Some(token);
        }
    }
    false
}

fn is_write<'a>(mut statement: impl Iterator<Item = Token<'a>> + Clone, depth: usize) -> bool {
    let first = statement.next();
    let second = statement.clone().next();
    if is(first, "do") || (depth > 0 && is(first, "execute")) {
        return statement
            .any(|token| matches!(token, Token::Text(sql) if has_write(sql, depth + 1)));
    }
    let sets_mode = is(first, "begin start")
        || (is(first, "set") && statement.clone().any(|token| is(Some(token), "transaction")));
    if sets_mode {
        return statement.any(|token| is(Some(token), "write"));
    }
    let has = |words| statement.clone().any(|token| is(Some(token), words));
    if is(first, "explain") {
        return has("analyse analyze") && has("create into");
    }
    if is(first, "lock") {
        // A replica grants only the weakest three modes.
        let mut mode = statement.skip_while(|token| !is(Some(*token), "in")).skip(1);
        let scope = mode.next();
        return !(is(scope, "row") || (is(scope, "access") && is(mode.next(), "share")));
    }
    if is(first, "set") {
        let is_filler = |token| token == Token::Symbol(b'=') || is(Some(token), "local session to");
        let mut operands = statement.filter(|token| !is_filler(*token));
        return is_leaving(operands.next(), operands.next());
    }
    is(first, COMMANDS)
        || (is(first, "alter") && is(second, "system"))
        || (is(first, "commit rollback") && is(second, "prepared"))
        || (is(first, "prepare") && is(second, "transaction"))
        || (is(first, "reset") && is(second, TRANSACTION_SETTING))
}

fn is_writing_call(function: Option<Token<'_>>, mut arguments: Tokens<'_>) -> bool {
    is(function, FUNCTIONS)
        || (is(function, "set_config") && is_leaving(arguments.next(), arguments.nth(1)))
}

/// Returns whether a session leaves read-only mode if it gives the setting `name` this `value`.
fn is_leaving(name: Option<Token<'_>>, value: Option<Token<'_>>) -> bool {
    let [name, value] = [name, value].map(|token| match token? {
        Token::Word(text) | Token::Text(text) => Some(Token::Word(text)),
        Token::Symbol(_) => None,
    });
    let is_on = is(value, "1 on t true y yes");
    (is(name, TRANSACTION_SETTING) || (is(name, SESSION_SETTING) && !is(value, "default")))
        && !is_on
}

/// Returns whether `token` is one of the `words`, which spaces separate.
fn is(token: Option<Token<'_>>, words: &str) -> bool {
    let Some(Token::Word(word)) = token else { return false };
    words.split(' ').any(|known| word.eq_ignore_ascii_case(known.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statements_that_could_write_are_recognized() {
        for sql in [
            "BEGIN READ WRITE",
            "/* a /* b */ */ begin /* app:42 */ isolation level repeatable read,\n read write",
            "select 'it''s', E'\\'', $a$ $$ $a$, $1; -- a\nstart transaction read write",
            "begin; set transaction read write",
            "SET SESSION CHARACTERISTICS AS TRANSACTION READ WRITE",
            "set default_transaction_read_only = off",
            "set local \"transaction_read_only\" to 'false'",
            "set transaction_read_only to default",
            "reset transaction_read_only",
            "select pg_catalog.set_config('default_transaction_read_only', $1, false)",
            "do $$begin commit; set transaction read write; delete from t; end$$",
            "do language plpgsql $$begin if true then execute 'analyze t'; end if; end$$",
            "select lo_unlink (oid) from pg_largeobject_metadata",
            "select pg_drop_replication_slot('standby')",
            "alter system set work_mem = '9MB'",
            "select 1; VACUUM t",
            "commit prepared 'a'",
            "explain (analyze) select 1 into t",
            "begin; lock table t",
            "DROP_REPLICATION_SLOT standby",
        ] {
            assert!(would_write(sql.as_bytes()), "{sql}");
        }
        let nested =
            (0..20).fold("null".into(), |sql, depth| format!("do $a{depth}$ {sql} $a{depth}$"));
        assert!(would_write(nested.as_bytes()));
    }

    #[test]
    fn reads_pass_whatever_their_strings_comments_and_names_say() {
        for sql in [
            "begin read only",
            "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ, READ ONLY",
            "show transaction_read_only",
            "select current_setting('transaction_read_only')",
            "set default_transaction_read_only = 1",
            "set default_transaction_read_only = default",
            "select set_config('transaction_read_only', 'on', true), set_config($1, $2, true)",
            "reset default_transaction_read_only; discard all",
            "begin; select write, cluster, notify, lo_put from grants",
            "select 1 where v = 'Begin read write; vacuum' or v = E'\\'; vacuum' -- ; vacuum",
            "select $q$; lo_unlink(1) $q$ /* ; begin read write */, \"a;\" notify",
            "explain analyze select case when a then cluster end from t",
            "execute search('vacuum')",
            "lock table t in access share mode",
            "do $$begin raise notice 'vacuum'; end$$",
            "select '; vacuum",
            "/* ; vacuum",
        ] {
            assert!(!would_write(sql.as_bytes()), "{sql}");
        }
    }
}
