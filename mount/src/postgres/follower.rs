//! A server that only reads, on files of the volume as they were at one moment, and follows the log
//! of the server that writes.
//!
//! PostgreSQL recovers from what is there as after a crash, and then goes on with what the other
//! server sends. Nothing is copied before somebody reads it.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use quorate_node::clock::{Clock, Moment};

use super::{
    DATA, LOOK, PROCESS, Places, PostgresError, Programs, READY, STANDBY, Server, State, chown,
    doing, end_earlier, orphans, own, prefetch, progress, put, ties,
};
use crate::files::Files;
use crate::pages::Pages;

/// How long it may take until it can be read from.
const START_MAX: Duration = Duration::from_secs(60);

/// What it is told beside what every server is. What it writes is of no use to anybody after it, so
/// nothing has to be durable.
const SETTINGS: [&str; 6] = [
    "archive_mode=off",
    "fsync=off",
    "hot_standby=on",
    "primary_slot_name=",
    "recovery_target_timeline=latest",
    // As soon as there is a server that writes again.
    "wal_retrieve_retry_interval=100ms",
];

/// More of the log than this is not worth recovering: a checkpoint of the other server takes less.
const RECOVERY_BYTES_MAX: u64 = 8 << 20;

/// The link to where the server is that writes.
const LEADER: &str = "leader";

/// How often it is asked how far it is.
const ASK: Duration = Duration::from_millis(100);

/// How long its answer is believed.
const SAID_MAX: Duration = Duration::from_secs(5);

/// How far it is: whether it gets the log, and doesn't wait for a new start with other settings;
/// how many bytes of that it has yet to apply, for how many milliseconds there has been something
/// that it hadn't, and up to which LSN it has all.
const QUESTION: &str = "select \
    (select count(*) from pg_stat_wal_receiver \
    where status = 'streaming' and not pg_is_wal_replay_paused()), \
    coalesce(pg_wal_lsn_diff((select latest_end_lsn from pg_stat_wal_receiver), \
    pg_last_wal_replay_lsn()), 0), \
    case when pg_last_wal_receive_lsn() = pg_last_wal_replay_lsn() then 0 else \
    coalesce((1000 * extract(epoch from now() - pg_last_xact_replay_timestamp()))::bigint, 0) end, \
    pg_wal_lsn_diff(pg_last_wal_replay_lsn(), '0/0')";

/// What a server has from its configuration, of which a follower has a copy, but for what only one
/// of the two is told.
fn configured() -> String {
    let told = SETTINGS.iter().chain(&super::SETTINGS).filter_map(|it| it.split_once('='));
    let told: Vec<&str> = told.map(|(name, _)| name).collect();
    format!(
        "select md5(string_agg(name || '=' || setting, ' ' order by name)), \
         md5(pg_read_binary_file(current_setting('hba_file'))) from pg_settings where \
         source = 'configuration file' and name <> all('{{{}}}')",
        told.join(",")
    )
}

/// How far a follower is behind the server that it follows.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Lag {
    /// Whether it gets the log.
    pub is_following: bool,
    /// How much of the log it has yet to apply.
    pub bytes: u64,
    /// For how long there has been something that it hadn't applied, in milliseconds.
    pub milliseconds: u64,
    /// The LSN up to which it had applied everything.
    pub applied: u64,
}

impl Lag {
    /// Reads how far the follower is whose sockets are in `directory`, `None` if nobody says.
    #[must_use]
    pub fn load(directory: &Path) -> Option<Self> {
        Self::parse(&fs::read_to_string(directory.with_file_name("lag")).ok()?)
    }

    pub(super) fn save(self, directory: &Path) -> std::io::Result<()> {
        let new = directory.with_file_name("lag.new");
        let Self { is_following, bytes, milliseconds, applied } = self;
        let is_following = u8::from(is_following);
        fs::write(&new, format!("{is_following}|{bytes}|{milliseconds}|{applied}"))?;
        fs::rename(new, directory.with_file_name("lag"))
    }

    /// Reads a row of `psql`.
    fn parse(row: &str) -> Option<Self> {
        let mut columns = row.trim().split('|');
        let is_following = columns.next()? == "1";
        // Between a message and the next one it may have applied more than it was told of.
        let mut number = || Some(columns.next()?.parse::<i64>().ok()?.max(0).unsigned_abs());
        let (bytes, milliseconds, applied) = (number()?, number()?, number()?);
        Some(Self { is_following, bytes, milliseconds, applied })
    }

    /// Returns this with no more time than has passed since the follower had applied everything:
    /// the server counts from its last transaction, which may be hours ago. Keeps in `level` when
    /// it last had.
    fn since_level(self, level: &mut Option<Moment>, now: Moment) -> Self {
        if self.milliseconds == 0 {
            *level = Some(now);
        }
        let most = level.map_or(Duration::MAX, |level| now.since(level)).as_millis();
        let most = u64::try_from(most).unwrap_or(u64::MAX);
        Self { milliseconds: self.milliseconds.min(most), ..self }
    }
}

/// A server that only reads. It ends with this value.
#[derive(Debug)]
pub struct Follower {
    /// `None` while it takes no connections.
    watch: Option<Watch>,
    server: Server,
    programs: Programs,
    leader: Leader,
    /// What was last said of how far it is.
    told: Option<Lag>,
}

/// `psql`, which asks the server how far it is.
#[derive(Debug)]
struct Watch {
    psql: Child,
    input: ChildStdin,
    asked: Moment,
    clock: Clock,
    /// What it said last, and when.
    said: Arc<Mutex<Option<(Lag, Moment)>>>,
}

/// The server that a follower follows.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Leader {
    /// The directory of its socket.
    pub sockets: PathBuf,
    /// The epoch in which it has the volume.
    pub epoch: u64,
}

impl Leader {
    /// Sees to it that a follower whose sockets are in `sockets` finds this one from now on.
    ///
    /// It goes by a link, which can change while it runs, to an address that no server of another
    /// epoch ever has: that one's log may be another one.
    fn point(&self, sockets: &Path) -> Result<PathBuf, PostgresError> {
        let (link, new) = (sockets.with_file_name(LEADER), sockets.with_file_name("leader.new"));
        let _ = fs::remove_file(&new);
        std::os::unix::fs::symlink(own::address(&self.sockets, self.epoch), &new)
            .and_then(|()| fs::rename(new, &link))
            .map_err(doing("saying where the server is that writes"))?;
        Ok(link)
    }
}

/// Sees to it that files of the volume as it is now are enough for a follower, and that there is
/// little to recover. `sockets` is the directory of the socket of the server that writes, for which
/// nobody waits once `is_over`.
///
/// # Errors
/// [`PostgresError`] when the server can't be asked.
pub fn prepare(
    programs: &Programs,
    sockets: &Path,
    is_over: &dyn Fn() -> bool,
) -> Result<(), PostgresError> {
    // After a recovery there has to be a checkpoint before it is known how far a follower has to
    // come until it can be read from.
    let is_ready = format!(
        "select min_recovery_end_lsn = '0/0' and pg_wal_lsn_diff(pg_current_wal_lsn(), redo_lsn) \
         < {RECOVERY_BYTES_MAX} from pg_control_checkpoint(), pg_control_recovery()"
    );
    if own::ask_while(programs, sockets, &is_ready, Some(is_over))? != "t" {
        own::ask_while(programs, sockets, "checkpoint", Some(is_over))?;
    }
    Ok(())
}

impl Follower {
    /// Starts a server on `files`, which are mounted at `places`, as they were after [`prepare`],
    /// and returns once it can be read from, or `is_over`. It has the name `name` with the
    /// `leader`, and takes connections from [`Follower::open`] on.
    ///
    /// # Errors
    /// [`PostgresError`] says why there is none. [`PostgresError::Early`] asks for later files.
    pub fn start<P: Pages>(
        programs: &Programs,
        places: &Places,
        files: &Arc<Files<P>>,
        leader: Leader,
        name: &str,
        is_over: &dyn Fn() -> bool,
    ) -> Result<Self, PostgresError> {
        fs::create_dir_all(&places.sockets).map_err(doing("making the socket's directory"))?;
        chown(&places.sockets, programs.owner())?;
        end_earlier(&places.sockets);
        let epoch = leader.epoch;
        State { epoch, is_open: false }.save(&places.sockets)?;
        // What an earlier one had may have been of another history.
        let _ = fs::remove_file(places.sockets.with_file_name("lag"));
        let data = places.files.join(DATA);
        if !is_whole(programs, &data)? {
            return Err(PostgresError::Early);
        }
        let _ = fs::remove_file(data.join(PROCESS));
        ties::remove_slots(programs, &data)?;
        prefetch::start(programs, &data, Arc::downgrade(files));
        put(programs, &data.join(STANDBY), "")?;
        let mut settings = SETTINGS.map(str::to_string).to_vec();
        settings.push(format!(
            "primary_conninfo=host='{}' port={} user={} application_name={name}",
            leader.point(&places.sockets)?.display(),
            super::PORT,
            own::ROLE,
        ));
        let mut server = Server::spawn(programs, places.clone(), &data, epoch, &settings)?;
        wait(&mut server, is_over, &|server| Ok(progress(&data, server.child.id()) == READY))?;
        let programs = programs.clone();
        let mut follower = Self { watch: None, server, programs, leader, told: None };
        // Most of it before anybody waits.
        follower.catch_up(is_over)?;
        Ok(follower)
    }

    /// Lets it take connections, once it has all that was committed until now. Clients may have
    /// seen that on the one whose place it takes, which is to take none any more.
    ///
    /// # Errors
    /// [`PostgresError`] says why it can't.
    pub fn open<P: Pages>(
        &mut self,
        files: &Arc<Files<P>>,
        is_over: &dyn Fn() -> bool,
    ) -> Result<(), PostgresError> {
        self.catch_up(is_over)?;
        self.watch = Some(Watch::start(&self.programs, &self.server.places.sockets)?);
        self.server.open()?;
        // Only now: it has others wait.
        prefetch::warm(&self.server.places.files.join(DATA), Arc::downgrade(files));
        Ok(())
    }

    fn catch_up(&mut self, is_over: &dyn Fn() -> bool) -> Result<(), PostgresError> {
        let Self { server, programs, leader, .. } = self;
        // A message in the log comes after all that was committed, and is sent at once.
        let end = "select pg_logical_emit_message(true, 'quorate', '')";
        let end = own::ask_while(programs, &leader.sockets, end, Some(is_over))?;
        let has_all = format!("select pg_last_wal_replay_lsn() >= '{end}'");
        let sockets = server.places.sockets.clone();
        wait(server, is_over, &|_| Ok(own::ask(programs, &sockets, &has_all)? == "t"))
    }

    /// Returns the server that it follows.
    #[must_use]
    pub const fn leader(&self) -> &Leader {
        &self.leader
    }

    /// Says that it shows what belongs to `epoch`, too, which has everything that was there before.
    ///
    /// # Errors
    /// [`PostgresError::Io`] when the system doesn't let it.
    pub fn join(&mut self, epoch: u64) -> Result<(), PostgresError> {
        if self.server.epoch == epoch || self.watch.is_none() {
            return Ok(());
        }
        self.server.epoch = epoch;
        self.server.open()
    }

    /// Lets it follow another server, which has everything that the one before has sent.
    ///
    /// # Errors
    /// [`PostgresError::Io`] when it can't be told.
    pub fn follow(&mut self, leader: Leader) -> Result<(), PostgresError> {
        leader.point(&self.server.places.sockets)?;
        self.leader = leader;
        // One that is stopped, or cut off, would keep it for a minute.
        orphans::end_receiver(self.server.child.id());
        Ok(())
    }

    /// Returns whether it has the settings of the server that it follows, which that may have got
    /// with its start. Waits for neither once `is_over`.
    pub fn is_configured_alike(&self, is_over: &dyn Fn() -> bool) -> bool {
        let question = configured();
        let ask = |sockets| own::ask_while(&self.programs, sockets, &question, Some(is_over)).ok();
        let (own, other) = (ask(&self.server.places.sockets), ask(&self.leader.sockets));
        // Who doesn't answer is noticed elsewhere.
        own.is_none() || other.is_none() || own == other
    }

    /// Returns why it isn't of use any more, if so.
    ///
    /// # Errors
    /// [`PostgresError::Io`] when the system doesn't tell.
    pub fn failed(&mut self) -> Result<Option<String>, PostgresError> {
        let ended = self.server.ended()?;
        Ok(ended.map(|status| format!("PostgreSQL has ended ({status}): {}", self.server.words())))
    }

    /// Returns how far it is behind; one that hasn't said so lately doesn't follow.
    pub fn lag(&mut self) -> Lag {
        let said = self.watch.as_mut().map(Watch::look);
        let (mut lag, since) = said.unwrap_or((Lag::default(), Duration::MAX));
        lag.is_following &= since < SAID_MAX;
        if self.told != Some(lag) {
            // For people: a full disk here is no reason to end a server.
            let _ = lag.save(&self.server.places.sockets);
            self.told = Some(lag);
        }
        lag
    }

    /// Lets it take no more connections.
    pub fn close(&mut self) {
        self.watch = None;
        self.server.close();
    }

    /// Lets it end once the connections are over that it has. It then writes all that it has
    /// changed, as if that were of use: others should not wait for anything meanwhile.
    pub fn retire(&mut self) {
        self.close();
        super::signal(&self.server.child, rustix::process::Signal::TERM);
    }
}

/// Returns whether the log in `data` says by itself how far a recovery has to go: that of a server
/// which is still recovering, or has made no checkpoint since, doesn't, and a follower would be
/// read from too early.
fn is_whole(programs: &Programs, data: &Path) -> Result<bool, PostgresError> {
    let output = programs.client("pg_controldata").arg(data).output();
    let output = output.map_err(doing("reading the database's state"))?;
    let words = String::from_utf8_lossy(&output.stdout);
    let value = |name| words.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
    Ok(value("Minimum recovery ending location:") == Some("0/0"))
}

/// Waits until it `is_so` of a server that starts.
fn wait(
    server: &mut Server,
    is_over: &dyn Fn() -> bool,
    is_so: &dyn Fn(&Server) -> Result<bool, PostgresError>,
) -> Result<(), PostgresError> {
    let clock = Clock::start();
    loop {
        if let Some(status) = server.ended()? {
            let words = server.words();
            return Err(PostgresError::Failed { program: "postgres", status, words });
        }
        if is_over() {
            return Err(PostgresError::Ended);
        }
        if is_so(server)? {
            return Ok(());
        }
        if clock.now() > Moment::new(START_MAX) {
            return Err(PostgresError::Late(START_MAX));
        }
        thread::sleep(LOOK);
    }
}

impl Watch {
    fn start(programs: &Programs, sockets: &Path) -> Result<Self, PostgresError> {
        let mut command = programs.client("psql");
        own::connect(&mut command, sockets);
        command.arg("-qAtX");
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut psql = command.spawn().map_err(doing("starting psql"))?;
        let pipes = psql.stdin.take().zip(psql.stdout.take());
        let (input, output) = pipes.ok_or(PostgresError::Ended)?;
        // Questions to a server that hangs would fill the pipe, and hold up this process.
        rustix::io::ioctl_fionbio(&input, true).map_err(|it| doing("starting psql")(it.into()))?;
        let (clock, said) = (Clock::start(), Arc::new(Mutex::new(None)));
        let heard = Arc::clone(&said);
        thread::spawn(move || {
            let mut level = None;
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                if let Some(lag) = Lag::parse(&line) {
                    let now = clock.now();
                    let said = Some((lag.since_level(&mut level, now), now));
                    *heard.lock().unwrap_or_else(PoisonError::into_inner) = said;
                }
            }
        });
        Ok(Self { psql, input, asked: Moment::default(), clock, said })
    }

    /// Returns what the server said last, and how long ago, and asks it again now and then.
    fn look(&mut self) -> (Lag, Duration) {
        let now = self.clock.now();
        if now.since(self.asked) >= ASK {
            self.asked = now;
            // A server that has ended is noticed elsewhere.
            let _ = self.input.write_all(format!("{QUESTION};\n").as_bytes());
        }
        let said = *self.said.lock().unwrap_or_else(PoisonError::into_inner);
        said.map_or((Lag::default(), now.since(Moment::default())), |(lag, at)| {
            (lag, now.since(at))
        })
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        let _ = self.psql.kill();
        let _ = self.psql.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A follower that is taken for one that follows, and doesn't, shows old rows for ever.
    #[test]
    fn how_far_a_follower_is_is_read_from_its_answer() {
        let lag = Lag { is_following: true, bytes: 96, milliseconds: 12, applied: 5 };
        assert_eq!(Lag::parse("1|96|12|5\n"), Some(lag));
        let lag = Lag { is_following: false, ..Lag::default() };
        assert_eq!(Lag::parse("0|-8|0|0"), Some(lag));
        assert_eq!(Lag::parse(""), None);
        assert_eq!(Lag::parse("ERROR"), None);
    }

    /// The first commit after a quiet night made a follower look hours behind.
    #[test]
    fn a_quiet_time_is_no_lag() {
        let at = |ms| Moment::new(Duration::from_millis(ms));
        let lag = |milliseconds| Lag { milliseconds, ..Lag::default() };
        let mut level = None;
        assert_eq!(lag(9000).since_level(&mut level, at(100)), lag(9000), "nothing is known yet");
        assert_eq!(lag(0).since_level(&mut level, at(200)), lag(0));
        assert_eq!(lag(9_000_000).since_level(&mut level, at(290)), lag(90));
        assert_eq!(lag(40).since_level(&mut level, at(390)), lag(40));
    }
}
