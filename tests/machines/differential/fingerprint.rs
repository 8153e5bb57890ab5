//! What a server's clients can observe, as lines that are compared with stock PostgreSQL's.

use std::collections::BTreeSet;

use super::site::{STOCK, Site};
use crate::support::machines::output_of;
use crate::support::read_file;

const DATABASES: [&str; 2] = ["postgres", "it's $odd"];

const ROLES: [&str; 8] =
    ["app", "clerk", "banned", "certified", "expired", "master", "legacy", "retired"];

/// The rows of these tables are compared with the peer's instead.
const DUMP: &str = "pg_dump --create --no-subscriptions --exclude-table-data='app.*bound*'";

/// Returns the settings that the manual lists as different.
fn intended() -> Vec<String> {
    let manual = read_file("docs/postgres/differences.md");
    let section = manual.split("\n## ").find(|section| section.starts_with("Settings")).unwrap();
    let table: String = section.lines().filter(|line| line.starts_with('|')).collect();
    table.split('`').skip(1).step_by(2).map(String::from).collect()
}

/// Returns the pairs of a role and a database that the server admits.
pub(super) fn logins(site: &Site, port: u16) -> Vec<String> {
    let pairs = ROLES.into_iter().flat_map(|role| DATABASES.map(|database| (role, database)));
    let admitted = pairs.filter(|(role, database)| {
        let mut psql = site.psql(port, "select");
        psql.envs([("PGUSER", role), ("PGPASSWORD", role), ("PGDATABASE", database)]);
        psql.output().unwrap().status.success()
    });
    admitted.map(|(role, database)| format!("{role} logs in to {database}")).collect()
}

/// Returns the dumps and the settings. Fails if `pg_amcheck` does.
pub(super) fn contents(site: &Site, port: u16) -> Vec<String> {
    let address = site.address(port);
    let roles = format!("pg_dumpall --roles-only --no-role-passwords -d '{address}'");
    let mut text = output_of(&mut site.shell(&format!("{roles} | grep -v 'ROLE quorate'")));
    for database in DATABASES {
        let script = format!(
            "pg_amcheck --heapallindexed -s app -s public --no-strict-names \
            '{address}'; {DUMP} '{address}'"
        );
        text += &output_of(site.shell(&script).env("PGDATABASE", database));
    }
    // The WAL records a sequence up to 32 values ahead.
    let varying = ["\\restrict", "\\unrestrict", "--", "SELECT pg_catalog.setval('app.orders"];
    let dump = text.lines().filter(|line| !varying.iter().any(|start| line.starts_with(start)));
    let settings = site.query(
        port,
        "select name, setting from pg_settings;
         select 'the sequence is ahead', last_value >= (select max(id) from app.orders), \
           (select count(*) from app.audit) from app.orders_id_seq",
    );
    let intended = intended();
    let is_compared =
        |line: &&str| !intended.iter().any(|name| line.split('|').next() == Some(name));
    dump.chain(settings.lines().filter(is_compared)).map(String::from).collect()
}

pub(super) fn everything(site: &Site, port: u16) -> Vec<String> {
    let custom = site.query(port, "select 'app.tenant', current_setting('app.tenant', true)");
    [contents(site, port), logins(site, port), vec![custom]].concat()
}

/// Checks that the server at `port` has the same `fingerprint` as the stock server.
pub(super) fn compare(
    site: &Site,
    port: u16,
    after: &str,
    fingerprint: fn(&Site, u16) -> Vec<String>,
) {
    let [own, stock] = [port, STOCK].map(|port| BTreeSet::from_iter(fingerprint(site, port)));
    assert!(stock.len() > 500, "{stock:?}");
    let extra = Vec::from_iter(own.difference(&stock));
    let missing = Vec::from_iter(stock.difference(&own));
    assert!(own == stock, "after {after}:\nonly here: {extra:?}\nonly in stock: {missing:?}");
}
