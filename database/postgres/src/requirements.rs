//! What a database needs of the machine that runs it, besides its own files.

use std::collections::BTreeSet;
use std::mem::discriminant;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{fs, io};

use quorate_runtime::clock::{Clock, Timestamp};
use quorate_runtime::state_file;
use serde::{Deserialize, Serialize};

use super::sort_versions::{SortVersions, order_checksum};
use super::text_order::{self, Family, OrderRecord};
use crate::sql::Session;
use crate::{PostgresError, Programs, ServerAddress, ServerView};

/// How long one database may take to respond.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// The least time between two checks of the same primary.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// With many databases, the pause is this multiple of the duration of a check.
const PAUSE_FACTOR: u32 = 100;

/// A check may also have been slow for another reason.
const PAUSE_MAX: Duration = Duration::from_secs(300);

/// The file in a cluster directory that has the last known needs.
const STORED_FILE: &str = "requirements.json";

/// Lists the names as bytes, because each is in the encoding of the database that created it.
const DATABASES: &str = r"
    select coalesce(json_agg(array(
        select get_byte(bytes, place) from generate_series(0, length(bytes) - 1) place)), '[]')
    from pg_database, decode(replace(datname, e'\\', e'\\\\'), 'escape') bytes
    where datallowconn and datconnlimit <> -2";

/// Lists a database's needs as pairs of a kind and a name. The settings are those of the next
/// start. The name for ICU says whether the indexes were built with another version. `pg_depend`
/// omits built-in collations, such as `unicode`. The two dozen libraries of built-in encoding
/// conversions come with the server, and inspecting each would delay every switchover.
const NEEDS: &str = r#"
    with settings as (
        (select distinct on (lower(name)) lower(name) as name, setting from pg_file_settings
            order by lower(name), seqno desc)
        union select lower(split_part(line, '=', 1)), split_part(line, '=', 2)
            from pg_db_role_setting, unnest(setconfig) line),
    collations (provider, locale, version) as (
        select coalesce(to_jsonb(d) ->> 'datlocprovider', 'c'), datcollate::text,
            to_jsonb(d) ->> 'datcollversion'
        from pg_database d where datname = current_database()
        union select collprovider::text, collcollate::text, collversion
        from pg_collation where oid in
            (select refobjid from pg_depend where refclassid = 'pg_collation'::regclass
                union select attcollation from pg_attribute union select rngcollation from pg_range
                union select unnest(indcollation::oid[]) from pg_index
                union select unnest(partcollation::oid[]) from pg_partitioned_table)),
    libraries (file) as (
        select probin from pg_proc where probin is not null
            and oid not in (select conproc from pg_conversion where oid < 16384)
        union select case when name ~ '^local' and file !~ '/' then 'plugins/' else '' end || file
            from settings, unnest(string_to_array(setting, ',')) item, btrim(item, ' "') file
            where name ~ '^((shared|session|local)_preload_libraries|archive_library)$'
                and (name !~ '^local' or file ~ '^([$]libdir/plugins/)?[^/]+$')
        union select plugin::text from pg_replication_slots),
    needs (kind, name) as (
        select 'library', file from libraries
        union select 'library', directory || '/' || file
            from libraries, settings, unnest(string_to_array(setting, ':')) directory
            where name = 'dynamic_library_path' and file !~ '/'
        union select 'extension', extname || '--' || extversion from pg_extension
        union select 'dictionary', file[1] || suffix
            from pg_ts_dict, regexp_matches(dictinitoption, '''([a-z0-9_]+)''', 'g') file,
                unnest(array['.affix', '.dict', '.rules', '.stop', '.syn', '.ths']) suffix
        union select 'setting', name || '=' || setting from settings
            where name in ('timezone', 'log_timezone', 'timezone_abbreviations')
        union select 'locale', setting from settings where starts_with(name, 'lc_')
        union select 'locale', unnest(array[datcollate, datctype])::text from pg_database
        union select 'locale', locale from collations where provider = 'c'
        union select 'order', locale from collations
            where provider = 'c' and locale !~ '^(C|POSIX)([.]|$)'
        union select 'libc', coalesce('glibc ' || version, '') from collations
            where provider = 'c' and locale !~ '^(C|POSIX)([.]|$)'
        union select 'icu', (version not like (select pg_collation_actual_version(oid) || '%'
                from pg_collation where collname = 'und-x-icu' limit 1) is true)::text
            from collations where provider = 'i')
    select coalesce(json_agg(json_build_array(kind, name)), '[]') from needs
    where name is not null"#;

/// One thing that a machine must have.
#[derive(Clone, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
enum Need {
    Library(String),
    /// `NAME--VERSION`. The package of an older version lacks functions that the catalog names.
    Extension(String),
    /// A file of a text search dictionary.
    Dictionary(String),
    Locale(String),
    /// `NAME=VALUE`, where the value names a file of time zone data.
    Setting(String),
    /// A version of the C library, whose collations order some indexes.
    Libc(String),
    /// The same for ICU.
    Icu(String),
    /// An order of `C.UTF-8` in which some indexes were built.
    CUtf8(String),
    /// The order of a locale, on a machine with this version of the C library.
    Order {
        libc: String,
        locale: String,
        checksum: u32,
    },
    /// A version of ICU that is unknown, and is not that of the primary's machine.
    EarlierIcu,
    /// Whatever this database needs, which has not responded. It sorts last.
    Unknown(String),
}

/// The needs of a database.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct Requirements {
    major: u32,
    /// Where the primary's machine has the programs.
    programs: PathBuf,
    needs: BTreeSet<Need>,
    /// The primary's order of `C.UTF-8`, and its versions of the C library and of ICU if it uses
    /// them. A replica needs these, whatever versions the catalog records.
    #[serde(default)]
    sorting: BTreeSet<Need>,
}

/// What this machine has.
struct Installation {
    programs: Programs,
    libraries: PathBuf,
    dictionaries: PathBuf,
    /// Each `NAME--VERSION` that a script installs, or updates from or to.
    extensions: BTreeSet<String>,
    locales: BTreeSet<String>,
    versions: SortVersions,
}

pub(super) fn read<T: serde::de::DeserializeOwned>(path: &Path) -> Option<T> {
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}

pub(super) fn write(path: &Path, value: &impl Serialize) -> io::Result<()> {
    state_file::store(path, serde_json::to_vec(value)?)
}

/// Returns how long to wait after a check of this `duration`.
#[must_use]
pub fn pause_after(duration: Duration) -> Duration {
    (duration * PAUSE_FACTOR).clamp(CHECK_INTERVAL, PAUSE_MAX)
}

pub(super) fn output(command: &mut Command) -> String {
    let printed = command.stdin(Stdio::null()).output().map(|output| output.stdout);
    String::from_utf8_lossy(&printed.unwrap_or_default()).trim().to_string()
}

/// `locale -a` lists `en_US.UTF-8` as `en_US.utf8`.
fn normalized(locale: &str) -> String {
    locale.replace('-', "").to_lowercase()
}

/// Returns the versions that the scripts in `directory` name, as in `NAME--1.0--1.1.sql`.
fn extension_versions(directory: &Path) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for entry in directory.read_dir().into_iter().flatten().flatten() {
        let file = entry.file_name();
        let script = file.to_str().and_then(|file| file.strip_suffix(".sql")?.split_once("--"));
        if let Some((name, versions)) = script {
            found.extend(versions.split("--").map(|version| format!("{name}--{version}")));
        }
    }
    found
}

impl Installation {
    fn of(programs: &Programs) -> Self {
        let tool = |name: &str| programs.command_at(Path::new(name));
        let directory = |option: &str, usual: &str| {
            let path = PathBuf::from(output(programs.command("pg_config").arg(option)));
            if path.is_dir() { path } else { programs.directory().with_file_name(usual) }
        };
        let shared = directory("--sharedir", "share");
        Self {
            programs: programs.clone(),
            libraries: directory("--pkglibdir", "lib"),
            dictionaries: shared.join("tsearch_data"),
            extensions: extension_versions(&shared.join("extension")),
            locales: output(tool("locale").arg("-a")).lines().map(normalized).collect(),
            versions: SortVersions::installed(programs),
        }
    }

    fn lack(&self, need: &Need) -> Option<String> {
        let differs = |own: &String, used: &String| {
            (own != used).then(|| format!("it sorts text with {own}, and the database with {used}"))
        };
        match need {
            Need::Library(name) => {
                let path = self.libraries.join(name.trim_start_matches("$libdir/"));
                let files = [path.clone(), path.with_added_extension("so")];
                let Some(file) = files.iter().find(|file| file.is_file()) else {
                    return Some(format!("it lacks the library {name:?}"));
                };
                let linked = self.programs.command_at(Path::new("ldd")).arg(file).output().ok()?;
                let is_whole = linked.status.success()
                    && !String::from_utf8_lossy(&linked.stdout).contains("not found");
                (!is_whole)
                    .then(|| format!("it cannot load the library {name:?}, according to ldd"))
            }
            Need::Extension(name) => (!self.extensions.contains(name))
                .then(|| format!("it lacks the extension {}", name.replace("--", " "))),
            Need::Dictionary(name) => (!self.dictionaries.join(name).is_file())
                .then(|| format!("it lacks the text search file {name:?}")),
            Need::Locale(name) => (!self.locales.contains(&normalized(name)))
                .then(|| format!("it lacks the locale {name:?}")),
            Need::Setting(setting) => {
                let mut server = self.programs.command("postgres");
                server.args([
                    "-D",
                    "/",
                    "-c",
                    "config_file=/dev/null",
                    "-C",
                    "port",
                    "-c",
                    setting,
                ]);
                let is_valid = server.output().ok()?.status.success();
                (!is_valid).then(|| format!("it lacks the time zone data for {setting:?}"))
            }
            Need::Libc(used) => differs(&self.versions.libc, used),
            Need::Icu(used) => differs(&self.versions.icu, used),
            Need::CUtf8(used) => differs(self.versions.c_utf8.as_ref()?, used),
            Need::Order { libc, locale, checksum } => (*libc == self.versions.libc
                && order_checksum(&self.programs, locale)? != *checksum)
                .then(|| format!("its locale {locale:?} sorts text in another order")),
            Need::EarlierIcu | Need::Unknown(_) => None,
        }
    }
}

pub(super) fn query<T: serde::de::DeserializeOwned>(
    server: &ServerAddress,
    database: &str,
    statement: &str,
) -> Result<T, PostgresError> {
    let clock = Clock::start();
    let is_late = &|| clock.now() > Timestamp::new(QUERY_TIMEOUT);
    // A backend that waits for a lock does not notice that its client is gone.
    let timeout = QUERY_TIMEOUT.as_millis();
    let limit = format!("select set_config('statement_timeout', '{timeout}', false)");
    let answer = Session::connect_to(server, database, is_late).and_then(|session| {
        session.ask(&limit, is_late)?;
        session.json(statement, is_late)
    });
    match answer {
        Err(PostgresError::Ended) => Err(PostgresError::Late(QUERY_TIMEOUT)),
        answer => answer,
    }
}

/// Returns the databases that admit connections, with or without the templates.
pub(crate) fn databases(
    server: &ServerAddress,
    has_templates: bool,
) -> Result<Vec<String>, PostgresError> {
    let statement = format!("{DATABASES} and ({has_templates} or not datistemplate)");
    let names: Vec<Vec<u8>> = query(server, "postgres", &statement)?;
    // The client library cannot connect to the others.
    Ok(names.into_iter().flat_map(String::from_utf8).collect())
}

impl Requirements {
    /// Asks each database of the `primary`, which must run on this machine.
    pub fn gather(primary: &ServerView) -> Result<Self, PostgresError> {
        let server = &primary.address();
        let programs = Programs::of_server(&primary.report)?;
        let own = SortVersions::installed(&programs);
        let mut needs = BTreeSet::new();
        let loaded = primary.report.versions.clone().unwrap_or_else(|| own.clone());
        let order = loaded.c_utf8.map_or_else(|| text_order::installed(&programs), Ok)?;
        // The first index with the default locale may be created at any time.
        let mut sorting = BTreeSet::from([Need::CUtf8(order.clone())]);
        let orders = OrderRecord::of_server(server, &order)?;
        let mut ordered = BTreeSet::new();
        for database in databases(server, false)? {
            let listed =
                query::<Vec<(String, String)>>(server, &database, NEEDS).and_then(|rows| {
                    Ok((rows, text_order::indexes(Family::CUtf8, server, &database)?))
                });
            let (rows, indexes) = listed.unwrap_or_else(|error| {
                tracing::warn!(database, %error, "cannot list what a database needs");
                needs.insert(Need::Unknown(database));
                Default::default()
            });
            let (locales, rows): (Vec<_>, Vec<_>) =
                rows.into_iter().partition(|(kind, _)| kind == "order");
            ordered.extend(locales.into_iter().map(|(_, locale)| locale));
            sorting.extend(rows.iter().filter_map(|(kind, _)| match &**kind {
                "libc" => Some(Need::Libc(loaded.libc.clone())),
                "icu" => Some(Need::Icu(loaded.icu.clone())),
                _ => None,
            }));
            needs.extend(
                indexes.iter().map(|index| Need::CUtf8(orders.order_of(index.file).into())),
            );
            needs.extend(rows.into_iter().map(|(kind, name)| match &*kind {
                "libc" if name.is_empty() => Need::Libc(own.libc.clone()),
                "libc" => Need::Libc(name),
                "icu" if name == "true" => Need::EarlierIcu,
                "icu" => Need::Icu(own.icu.clone()),
                "extension" => Need::Extension(name),
                "dictionary" => Need::Dictionary(name),
                "setting" => Need::Setting(name),
                "locale" => Need::Locale(name),
                _ => Need::Library(name),
            }));
        }
        // After an upgrade of the C library, the server sorts with what it has loaded.
        for locale in ordered.into_iter().filter(|_| own.libc == loaded.libc) {
            let Some(checksum) = order_checksum(&programs, &locale) else { continue };
            let need = Need::Order { libc: own.libc.clone(), locale, checksum };
            sorting.insert(need.clone());
            needs.insert(need);
        }
        Ok(Self { major: programs.major(), programs: programs.directory().into(), needs, sorting })
    }

    /// Keeps the needs in a cluster's `directory`, for a start without the primary region.
    pub fn store(&self, directory: &Path) -> io::Result<()> {
        if Self::stored(directory).as_ref() == Some(self) {
            return Ok(());
        }
        write(&directory.join(STORED_FILE), self)
    }

    /// Returns what [`Self::store`] has written.
    #[must_use]
    pub fn stored(directory: &Path) -> Option<Self> {
        read(&directory.join(STORED_FILE))
    }

    /// Fails if a database has not responded.
    pub fn require_complete(&self) -> Result<(), String> {
        let Some(Need::Unknown(database)) = self.needs.last() else { return Ok(()) };
        Err(format!(
            "cannot check what database {database:?} needs of a machine, so the primary is \
             unchanged. Hint: retry when its catalog can be read"
        ))
    }

    /// Returns the needs that some machine has `met`, now or `earlier`. The others are guesses, or
    /// are found in a way that the check does not know.
    #[must_use]
    pub fn confirmed(mut self, met: &[Self], earlier: Option<&Self>) -> Self {
        let is_partial = self.require_complete().is_err();
        self.needs.retain(|need| !matches!(need, Need::Unknown(_)));
        let keeps_icu = self.needs.remove(&Need::EarlierIcu);
        self.needs.retain(|need| {
            // The database records these, and all machines of another region may lack them.
            matches!(need, Need::Libc(_) | Need::CUtf8(_))
                || met.iter().chain(earlier).any(|other| other.needs.contains(need))
        });
        if let Some(earlier) = earlier.filter(|_| is_partial) {
            // The database that has not responded may be the only user of a library.
            let own = self.sorting.clone();
            let is_unused =
                |old: &&Need| own.iter().all(|new| discriminant(new) != discriminant(old));
            self.sorting.extend(earlier.sorting.iter().filter(is_unused).cloned());
        }
        let earlier = earlier.into_iter().flat_map(|earlier| &earlier.needs);
        let kept = earlier.filter(|need| is_partial || (keeps_icu && matches!(need, Need::Icu(_))));
        self.needs.extend(kept.cloned());
        self
    }

    /// Adds the `earlier` needs, if a database has not responded.
    #[must_use]
    pub fn completed_by(self, earlier: Option<&Self>) -> Self {
        let own = [self.clone()];
        let earlier = earlier.filter(|_| self.require_complete().is_err());
        self.confirmed(&own, earlier)
    }

    /// Returns whether a machine that has `met` only those would misread the primary's indexes.
    #[must_use]
    pub fn sorts_differently(&self, met: &Self) -> bool {
        !self.sorting.is_subset(&met.sorting)
    }

    pub(super) fn uses_libc(&self) -> bool {
        self.sorting.iter().any(|need| matches!(need, Need::Libc(_)))
    }

    pub(super) fn uses_icu(&self) -> bool {
        self.sorting.iter().any(|need| matches!(need, Need::Icu(_)))
    }

    /// Returns the needs that this machine meets, and the first thing that it lacks.
    #[must_use]
    pub fn check(&self) -> (Self, Option<String>) {
        let mut met = Self { needs: BTreeSet::new(), sorting: BTreeSet::new(), ..self.clone() };
        let major = self.major.to_string();
        let Ok(programs) = Programs::find().and_then(|any| any.of_version(&major, &self.programs))
        else {
            return (met, Some(format!("it lacks PostgreSQL {major}")));
        };
        let own = Installation::of(&programs);
        met.sorting.extend(self.sorting.iter().filter(|need| own.lack(need).is_none()).cloned());
        let mut first = None;
        for need in &self.needs {
            let lack = own.lack(need);
            met.needs.extend(lack.is_none().then(|| need.clone()));
            first = first.or(lack);
        }
        (met, first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_need_lasts_while_the_catalog_has_it_or_cannot_be_read() {
        let library = Need::Library("hstore".into());
        let icu = Need::Icu("72".into());
        let of = |needs: &[&Need]| Requirements {
            major: 15,
            programs: PathBuf::new(),
            needs: needs.iter().copied().cloned().collect(),
            sorting: BTreeSet::new(),
        };
        let earlier = of(&[&library, &icu]);
        assert_eq!(of(&[&library]).confirmed(&[of(&[])], None), of(&[]));
        assert_eq!(of(&[&library]).confirmed(&[of(&[&library])], None), of(&[&library]));
        assert_eq!(of(&[&library]).confirmed(&[], Some(&earlier)), of(&[&library]));
        let libc = of(&[&Need::Libc("glibc 2.28".into())]);
        assert_eq!(libc.clone().confirmed(&[of(&[])], None), libc);
        assert_eq!(of(&[&Need::EarlierIcu]).confirmed(&[], Some(&earlier)), of(&[&icu]));
        assert_eq!(of(&[&Need::Unknown("app".into())]).confirmed(&[], Some(&earlier)), earlier);
    }

    #[test]
    fn a_region_is_compared_with_the_primary_and_not_with_the_catalog() {
        let of = |needs: &[Need], version: &str| Requirements {
            major: 15,
            programs: PathBuf::new(),
            needs: needs.iter().cloned().collect(),
            sorting: [Need::Icu(version.into())].into(),
        };
        let before = of(&[Need::Icu("72".into())], "72");
        let upgraded = of(&[Need::EarlierIcu], "76").completed_by(Some(&before));
        assert_eq!(upgraded, of(&[], "76"));
        assert!(upgraded.sorts_differently(&before) && !upgraded.sorts_differently(&upgraded));

        let unknown = [Need::Unknown("app".into())];
        let silent = Requirements { sorting: BTreeSet::new(), ..of(&unknown, "") };
        assert_eq!(silent.completed_by(Some(&before)), before);
        assert_eq!(of(&unknown, "76").completed_by(Some(&before)).sorting, upgraded.sorting);
    }
}
