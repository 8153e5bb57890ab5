//! What a comparison of the source with this cluster has found. The source keeps changing, so an
//! import repeats it until the cut-over.

use std::collections::BTreeSet;

use serde::Deserialize;

use super::configuration::Setting;

/// The most names in one message.
const NAMES_MAX: usize = 20;

/// The result of one comparison.
#[derive(Debug, Default)]
pub(super) struct Findings {
    /// The settings that the copy gets.
    pub(super) settings: Vec<Setting>,
    /// The lines that its `pg_hba.conf` gets.
    pub(super) access: Vec<String>,
    /// Those of its `pg_ident.conf`.
    pub(super) user_maps: Vec<String>,
    pub(super) unlogged: Vec<String>,
    /// The differences that remain, each with its remedy.
    pub(super) notes: Vec<String>,
    pub(super) obstacles: BTreeSet<String>,
    /// Whether the source of a physical import is a primary whose next start is as a standby.
    pub(super) is_fenced: bool,
}

/// What a database has that neither kind of import carries over as it is.
#[derive(Debug, Deserialize)]
pub(super) struct Attachments {
    unlogged: Vec<String>,
    servers: Vec<String>,
    has_cron: bool,
}

impl Attachments {
    pub(super) const QUERY: &str = "
select json_build_object(
  'unlogged', array(select current_database() || '.' || oid::regclass from pg_class
    where relpersistence = 'u' and relkind in ('r', 'S') order by 1),
  'servers', array(select srvname from pg_foreign_server order by 1),
  'has_cron', exists(select from pg_extension where extname = 'pg_cron'))";
}

pub(super) fn list(names: &[impl AsRef<str>]) -> String {
    let shown: Vec<&str> = names.iter().take(NAMES_MAX).map(AsRef::as_ref).collect();
    let more = names.len() - shown.len();
    shown.join(", ") + &if more > 0 { format!(" and {more} more") } else { String::new() }
}

impl Findings {
    pub(super) fn refuse_if(&mut self, applies: bool, obstacle: impl Into<String>) {
        self.obstacles.extend(applies.then(|| obstacle.into()));
    }

    /// Adds an obstacle, unless there are no `names`.
    pub(super) fn refuse(&mut self, subject: &str, names: &[String], hint: &str) {
        self.refuse_if(!names.is_empty(), format!("{subject}: {}. Hint: {hint}", list(names)));
    }

    /// Adds a note, unless there are no `names`.
    pub(super) fn note(&mut self, subject: &str, names: &[String], remedy: &str) {
        if !names.is_empty() {
            self.notes.push(format!("{subject}: {}. {remedy}", names.join(", ")));
        }
    }

    pub(super) fn note_slots(&mut self, slots: &[String]) {
        self.note(
            "replication slots are not copied",
            slots,
            "Let their consumers read to the end, and create them here before clients write",
        );
    }

    pub(super) fn add(&mut self, database: &str, attachments: Attachments) {
        self.unlogged.extend(attachments.unlogged);
        self.note(
            &format!("foreign servers in {database} keep their hosts and ports"),
            &attachments.servers,
            "Use ALTER SERVER for those that mean the source or its machine",
        );
        self.notes.extend(attachments.has_cron.then(|| {
            format!(
                "pg_cron jobs in {database} keep the source's host and port. Update cron.job, or \
                 set cron.use_background_workers"
            )
        }));
    }
}
