//! Compares the source with this cluster: before an import, and again until its cut-over.

use quorate_decisions::cutover::Fence;
use quorate_wire::config::VolumeId;

use super::configuration::{self, ClusterSettings};
use super::findings::{Findings, list};
use super::source::Source;
use super::{
    CONTROL_DATABASE, ConnectionString, ImportRecord, Omissions, RECORD, REFUSED, VERSION, logical,
    physical, target,
};
use crate::mounted::refusal;
use crate::sql::Session;
use crate::{MountedDatabase, PostgresError};

/// The oldest version of a logical import's source.
const VERSION_MIN: u32 = 14;

const LOGIN: &str = "
select json_build_array(current_setting('server_version_num')::int / 10000, rolname, rolsuper,
  pg_is_in_recovery()) from pg_roles where rolname = session_user";

const SYSTEM: &str = "select system_identifier from pg_control_system()";

/// Checks what the other queries rely on. Returns the role, and whether it is a superuser.
fn check_login(source: &Source<'_>) -> Result<(String, bool), PostgresError> {
    let (major, role, is_superuser, is_standby): (u32, _, _, _) = source.query(None, &[LOGIN])?;
    let own = source.programs.major();
    let cause = if major < VERSION_MIN {
        format!(
            "the source runs PostgreSQL {major}. Hint: upgrade it to {VERSION_MIN}, or use pg_dump"
        )
    } else if major > own || (major < own && is_superuser) {
        format!(
            "the source runs PostgreSQL {major}, and this cluster {own}. Hint: create the cluster \
             with QUORATE_POSTGRES_BIN set to the programs of version {major}, and upgrade it \
             after the import"
        )
    } else if is_standby {
        format!("{} is a standby. Hint: import from its primary", source.connection)
    } else {
        return Ok((role, is_superuser));
    };
    Err(refusal(REFUSED, cause))
}

impl ImportRecord {
    /// Checks that `source` can be imported into the running `database` on `volume`, and returns
    /// the record to [begin](Self::begin) with. Neither server is changed.
    ///
    /// # Errors
    /// Lists every obstacle.
    pub fn plan(
        database: &MountedDatabase,
        volume: VolumeId,
        source: ConnectionString,
        omissions: &Omissions,
        is_over: &dyn Fn() -> bool,
    ) -> Result<Self, PostgresError> {
        target::require_empty(database, is_over)?;
        let server = Source { programs: &database.programs()?, connection: &source, is_over };
        let (role, is_superuser) = check_login(&server)?;
        if is_superuser && !omissions.databases.is_empty() {
            let cause = "a physical import cannot skip databases. Hint: drop them afterwards";
            return Err(refusal(REFUSED, cause));
        }
        let plan = || logical::checks::plan(&server, &omissions.databases);
        let system: i64 = if is_superuser { server.query(None, &[SYSTEM])? } else { 0 };
        let session = Session::connect(&database.places.address(), is_over)?;
        let mut record = Self {
            version: VERSION,
            logical: (!is_superuser).then(plan).transpose()?,
            password: None,
            fence: Fence::Open,
            source,
            slot: format!("quorate_import_{volume}"),
            notes: Vec::new(),
            decision: None,
            system: system.cast_unsigned(),
            role,
            settings: Vec::new(),
            cluster_settings: session.json(ClusterSettings::QUERY, is_over)?,
            access: Vec::new(),
            user_maps: Vec::new(),
            obstacles: Vec::new(),
            unlogged: Vec::new(),
            skips_unlogged: omissions.unlogged,
            refreshes_views: omissions.view_rows,
        };
        record.accept(record.examine(database, false, is_over)?);
        match record.obstacles() {
            None => Ok(record),
            Some(obstacles) if is_superuser => Err(refusal(REFUSED, obstacles)),
            Some(obstacles) => {
                let cause = "is not a superuser, so the import needs logical replication";
                Err(refusal(REFUSED, format!("{} {cause}:\n  {obstacles}", record.source)))
            }
        }
    }

    fn examine(
        &self,
        database: &MountedDatabase,
        is_copied: bool,
        is_over: &dyn Fn() -> bool,
    ) -> Result<Findings, PostgresError> {
        let connection = &self.connection(database)?;
        let source = Source { programs: &database.programs()?, connection, is_over };
        let examine = if self.is_logical() { logical::checks::examine } else { physical::examine };
        let mut findings = examine(self, database, &source, is_copied)?;
        let unlogged = findings.unlogged.clone();
        findings.note("unlogged relations are empty", &unlogged, "Fill them again");
        Ok(findings)
    }

    fn accept(&mut self, findings: Findings) {
        if matches!(self.fence, Fence::Set(_)) && !findings.is_fenced {
            self.fence = Fence::Unknown;
        }
        self.obstacles = Vec::from_iter(findings.obstacles);
        self.settings = findings.settings;
        self.access = findings.access;
        self.user_maps = findings.user_maps;
        self.unlogged = findings.unlogged;
        self.notes = findings.notes;
    }

    /// Compares the source with its running copy, and passes on its changed settings and rules.
    /// Nothing else may change the record meanwhile.
    pub fn compare_again(
        &mut self,
        database: &MountedDatabase,
        is_over: &dyn Fn() -> bool,
    ) -> Result<(), PostgresError> {
        let findings = self.examine(database, true, is_over)?;
        configuration::update(database, self, &findings)?;
        let before = serde_json::to_string(self).ok();
        self.accept(findings);
        if serde_json::to_string(self).ok() != before {
            self.save(database, RECORD)?;
            let session = Session::connect(&database.places.address(), is_over)?;
            session.ask("select pg_reload_conf()", is_over)?;
        }
        Ok(())
    }

    /// Applies a repeated start, which may bring a new password, or further `omissions`.
    pub fn amend(
        &mut self,
        database: &MountedDatabase,
        source: ConnectionString,
        omissions: &Omissions,
        is_over: &dyn Fn() -> bool,
    ) -> Result<(), PostgresError> {
        let is_known =
            self.connection(database).is_ok_and(|own| own.password() == source.password());
        if source.password().is_some() && !is_known {
            // The source may be closed, or have started as a standby.
            Source { programs: &database.programs()?, connection: &source, is_over }
                .run(Some(CONTROL_DATABASE), &["select"])?;
            self.source = source;
        }
        self.skips_unlogged |= omissions.unlogged;
        self.refreshes_views |= omissions.view_rows;
        self.logical.iter_mut().for_each(|logical| logical.skip(&omissions.databases));
        self.begin(database)
    }

    /// Returns what prevents the cut-over, as of the last comparison.
    #[must_use]
    pub fn obstacles(&self) -> Option<String> {
        self.obstacles_with(&self.unlogged)
    }

    /// The same once a physical copy is complete. That shows the source's last moments too.
    #[must_use]
    pub fn final_obstacles(&self, database: &MountedDatabase) -> Option<String> {
        let files = physical::unlogged_files(database);
        let has_names = !files.is_empty() && !self.unlogged.is_empty();
        self.obstacles_with(if has_names { &self.unlogged } else { &files })
    }

    fn obstacles_with(&self, unlogged: &[String]) -> Option<String> {
        // An empty one may be filled just before the source stops.
        let unlogged = (!unlogged.is_empty() && !self.skips_unlogged).then(|| {
            format!(
                "the source has unlogged tables or sequences, whose contents cannot be copied: {}. \
                 Hint: run `ALTER TABLE ... SET LOGGED`, or start with the option skip-unlogged",
                list(unlogged)
            )
        });
        let all = Vec::from_iter(self.obstacles.iter().cloned().chain(unlogged));
        (!all.is_empty()).then(|| all.join("\n  "))
    }
}
