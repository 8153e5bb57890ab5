//! Carries over the state of logical replication, which `pg_upgrade` keeps only from version 17 on.

use std::collections::BTreeMap;

use crate::side_server::SideServer;
use crate::sql::Session;
use crate::{PostgresError, ServerAddress};

/// The first version from which `pg_upgrade` keeps logical slots and the state of subscriptions.
pub(super) const KEPT_SINCE: u32 = 17;

const DATABASES: &str = "
select to_json(array(select datname from pg_database where datname = 'postgres'
  or oid in (select subdbid from pg_subscription union select datoid from pg_replication_slots)))";

/// The statements that restore the origins of other programs than PostgreSQL's apply workers.
const ORIGINS: &str = "
select to_json(array(
  select format('select pg_replication_origin_create(%1$L) where pg_replication_origin_oid(%1$L) '
      'is null; select pg_replication_origin_advance(%1$L, %2$L)', roname, remote_lsn)
  from pg_replication_origin left join pg_replication_origin_status on local_id = roident
  where roname !~ '^pg_'))";

/// The subscribed tables of a database whose first copy is in progress.
const COPYING: &str = "select string_agg(srrelid::regclass::text, ', ') from pg_subscription_rel \
    where srsubstate not in ('i', 'r')";

/// The statements that restore the subscriptions and slots of a database. Tables keep their OIDs,
/// and subscriptions do not.
const STATE: &str = "
with own as (
  select *, format('subname = %L and subdbid = (select oid from pg_database where datname = %L)',
      subname, current_database()) is_same
  from pg_subscription
  where subdbid = (select oid from pg_database where datname = current_database()))
select to_json(array(
  select format('insert into pg_subscription_rel select oid, %s, %L, %L from pg_subscription '
      'where %s', srrelid, srsubstate, srsublsn, is_same)
    from own join pg_subscription_rel on srsubid = own.oid
  union all select format('select pg_replication_origin_advance(''pg_'' || oid, %L) '
      'from pg_subscription where %s', remote_lsn, is_same)
    from own join pg_replication_origin_status on external_id = 'pg_' || own.oid
  union all select 'update pg_subscription set subenabled = true where ' || is_same
    from own where subenabled
  union all select format('select pg_create_logical_replication_slot(%L, %L, false, %L)',
      slot_name, plugin, two_phase)
    from pg_replication_slots where database = current_database()))";

/// The statements that restore the state, by database.
#[derive(Debug)]
pub(super) struct ReplicationState(BTreeMap<String, Vec<String>>);

impl ReplicationState {
    /// Reads the state of the `old` server. Fails if it cannot be carried over.
    pub(super) fn read(
        old: &ServerAddress,
        major: u32,
        is_over: &dyn Fn() -> bool,
    ) -> Result<Self, PostgresError> {
        let main = Session::connect(old, is_over)?;
        let origins: Vec<String> = main.json(ORIGINS, is_over)?;
        let mut statements = BTreeMap::from([("postgres".to_string(), origins)]);
        let databases: Vec<String> = main.json(DATABASES, is_over)?;
        for name in databases.into_iter().filter(|_| major < KEPT_SINCE) {
            let session = Session::connect_to(old, &name, is_over)?;
            let copying = session.ask(COPYING, is_over)?;
            if !copying.is_empty() {
                return Err(super::refused(format!(
                    "a subscription in database {name:?} is still copying {copying}. Hint: wait \
                     until that has finished"
                )));
            }
            statements.entry(name).or_default().append(&mut session.json(STATE, is_over)?);
        }
        Ok(Self(statements))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.values().all(Vec::is_empty)
    }

    pub(super) fn restore(
        &self,
        new: &SideServer<'_>,
        is_over: &dyn Fn() -> bool,
    ) -> Result<(), PostgresError> {
        self.0.iter().try_for_each(|(database, statements)| {
            let session = new.connect(database)?;
            statements.iter().try_for_each(|statement| session.ask(statement, is_over).map(drop))
        })
    }
}
