//! `quorate pg reader`.

use std::error::Error;
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use clap::{Args, Subcommand};
use quorate_mount::files::{Reads, Syncs};
use quorate_mount::fuse::{Keeping, Users};
use quorate_mount::mounting::{MountOptions, Mounting};
use quorate_mount::overlay::Overlay;
use quorate_mount::pinned::Pinned;
use quorate_mount::postgres::endpoint::SOCKETS;
use quorate_mount::postgres::follower::{self, Follower, Lag, Leader, ReplicaOptions};
use quorate_mount::postgres::watchdog::Watchdog;
use quorate_mount::postgres::{Places, PostgresError, Programs, State, explain, explanation};
use quorate_mount::source::Source;
use quorate_node::clock::{Clock, Moment};
use quorate_node::cluster::{self, ClusterFile};
use quorate_node::config::file::CACHE_MIB;
use quorate_node::env::Waker;

use crate::ending::Ending;
use crate::followers::{self, Followers};
use crate::log::Log;
use crate::mount::{self, PASSWORD};
use crate::pg;
use crate::pgstatus::ReplicaList;
use crate::place::{Place, print_json};
use crate::priority;
use crate::{Outcome, ending};

/// How often a process looks at its server.
const LOOK: Duration = Duration::from_millis(20);

/// How long the writer process may take to answer.
const PATIENCE: Duration = Duration::from_secs(5);

/// How long it is waited for a new reader.
const START_MAX: Duration = Duration::from_secs(30);

/// How long a reader waits before it begins anew after it couldn't.
const PAUSE: Duration = Duration::from_millis(500);

/// A reader that gets no log for so long begins anew: what it needs next may be removed.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// How long the clients of a server whose place another one has taken may go on with it.
const RETIRED_MAX: Duration = Duration::from_secs(60);

/// How far the volume may go on before a reader begins anew, in LSNs: half of what its writer
/// keeps for it.
const AGE_MAX: u64 = quorate_node::volume::PINNED_LSNS_MAX / 2;

/// Add, remove and list the servers that only read.
///
/// A reader has no copy of the database: it reads the volume as it was when it began, keeps what
/// has changed since on its own disk, and follows the log of the server that writes.
#[derive(Args, Debug)]
pub(crate) struct PgReader {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Add(Add),
    List(List),
    Remove(Remove),
    Run(Run),
}

/// Add a reader, and wait until it takes connections.
#[derive(Args, Debug)]
#[command(after_help = "Example: quorate pg reader add")]
struct Add {
    #[command(flatten)]
    place: Place,
}

/// Show the readers, and how far each is behind.
#[derive(Args, Debug)]
#[command(after_help = "Example: quorate pg reader list")]
struct List {
    #[command(flatten)]
    place: Place,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Remove a reader. Its clients are cut off, and find another one at the same address.
#[derive(Args, Debug)]
#[command(after_help = "Example: quorate pg reader remove reader1")]
struct Remove {
    /// Its name
    name: String,
    #[command(flatten)]
    place: Place,
}

/// Run a reader: `quorate up` does.
#[derive(Args, Debug)]
#[command(hide = true)]
struct Run {
    /// Its name
    name: String,
    #[command(flatten)]
    place: Place,
    /// End when standard input is closed: whoever starts a reader so takes it along
    #[arg(long)]
    leashed: bool,
    /// How many MiB of its disk a reader may take before it begins anew
    #[arg(long, value_name = "MIB", default_value_t = 8192)]
    overlay: u64,
    #[command(flatten)]
    log: Log,
}

impl PgReader {
    pub(crate) fn execute(self) -> Outcome {
        match self.command {
            Command::Add(add) => add.execute(),
            Command::List(list) => list.execute(),
            Command::Remove(remove) => remove.execute(),
            Command::Run(run) => run.execute(),
        }
    }

    /// Returns how a process that serves says what happens.
    pub(crate) const fn log(&self) -> Option<Log> {
        match &self.command {
            Command::Run(run) => Some(run.log),
            Command::Add(_) | Command::List(_) | Command::Remove(_) => None,
        }
    }
}

/// Returns the readers of a running cluster.
fn list(place: &Place) -> Result<(ClusterFile, Followers), Box<dyn Error>> {
    let (file, _) = pg::running(place)?;
    let up = place.command("up");
    let found = Followers::load(&place.directory);
    let found = found.ok_or_else(|| format!("this cluster has no readers yet: `{up}` again"))?;
    Ok((file, found))
}

/// Returns why a reader doesn't start, if something is wrong.
pub(crate) fn problem(file: &ClusterFile, name: &str) -> Option<String> {
    let places = followers::places(&followers::home(file), name);
    places.iter().find_map(|place| explanation(&place.join(SOCKETS)))
}

impl Add {
    fn execute(self) -> Outcome {
        let (file, mut found) = list(&self.place)?;
        // One that is being removed still has its places.
        let home = followers::home(&file);
        let name =
            found.add(|name| followers::places(&home, name).iter().all(|place| !place.exists()));
        found.save(&self.place.directory)?;
        let is_open = || followers::open(&file, &name).is_some();
        let is_ended = || matches!(cluster::running(&self.place.directory), Ok(None));
        pg::look_until(START_MAX, || is_open() || is_ended());
        if is_ended() {
            let up = self.place.command("up");
            return Err(format!("the cluster has ended: `{up}` starts {name} with it").into());
        }
        if !is_open() {
            let why = problem(&file, &name).unwrap_or_else(|| "it has not said why".into());
            return Err(format!(
                "{name} takes no connections yet, and goes on trying: {why}. `{}` says how it is",
                self.place.command("pg status")
            )
            .into());
        }
        writeln!(io::stdout(), "{name} takes connections, at {}", found.address)?;
        Ok(())
    }
}

impl List {
    fn execute(self) -> Outcome {
        let (file, _) = list(&self.place)?;
        let shown = ReplicaList::collect(&file, &self.place.directory)
            .ok_or("the readers have just gone")?;
        if self.json {
            return print_json(&shown);
        }
        Ok(shown.print(&mut io::stdout().lock())?)
    }
}

impl Remove {
    fn execute(self) -> Outcome {
        let (file, mut found) = list(&self.place)?;
        let count = found.names.len();
        found.names.retain(|name| *name != self.name);
        if found.names.len() == count {
            let status = self.place.command("pg status");
            return Err(format!("there is no reader `{}`: `{status}` names them", self.name).into());
        }
        found.save(&self.place.directory)?;
        let places = followers::places(&followers::home(&file), &self.name);
        pg::wait(
            || places.iter().all(|place| !place.exists()),
            "the reader goes on: look at its log",
        )?;
        writeln!(io::stdout(), "{} has ended, and is no reader any more", self.name)?;
        Ok(())
    }
}

/// Nobody has to be woken: this process looks by itself.
#[derive(Clone)]
struct Nobody;

impl Waker for Nobody {
    fn wake(&self) {}
}

/// A server that only reads, and the moment of the volume that it began with.
struct Reading {
    // Before its files.
    follower: Follower,
    _watchdog: Option<Watchdog>,
    mounting: Mounting<Overlay<Source>>,
    /// The directories of the sockets of all servers that may write.
    writing: Vec<PathBuf>,
    clock: Clock,
    /// When it began.
    start: Moment,
    /// When it last got something of the log.
    followed: Moment,
    /// Whether it has the settings of the server that it follows.
    is_alike: bool,
    /// The epoch of the server whose log it got when it was last looked at, if it got any.
    following: Option<u64>,
}

/// Why a reader begins anew.
enum Anew {
    /// What it shows is, or will be, of no use.
    Now(String),
    /// It goes on until another one can take its place.
    Soon(&'static str),
}

impl Run {
    fn execute(self) -> Outcome {
        let ending = ending::watch(self.leashed, Nobody)?;
        if self.leashed {
            priority::stand_apart();
        }
        let programs = Programs::find()?;
        let clock = Clock::start();
        let (mut current, mut retired): (Option<Reading>, Option<(Reading, Moment)>) = (None, None);
        // Which of its places is free.
        let mut free = 0;
        while !ending.is_over() {
            thread::sleep(LOOK);
            if let Some((reading, until)) = &mut retired
                && (clock.now() > *until || reading.follower.failed()?.is_some())
            {
                retired = None;
            }
            let anew = match &mut current {
                Some(reading) => reading.look(&programs, self.overlay.saturating_mul(1 << 20))?,
                None => Some(Anew::Now("it has no server".into())),
            };
            match anew {
                None => continue,
                // Its place is taken.
                Some(Anew::Soon(_)) if retired.is_some() => continue,
                Some(Anew::Soon(why)) => tracing::info!("another server takes its place: {why}"),
                Some(Anew::Now(why)) => {
                    if current.take().is_some() {
                        tracing::info!("the reader begins anew: {why}");
                    }
                    retired = None;
                }
            }
            match self.begin(&programs, &ending, free, clock, current.is_none()) {
                Ok(mut next) => {
                    free = 1 - free;
                    // First: what its clients see from now on the next one would not have.
                    let mut earlier = current.take();
                    if let Some(earlier) = &mut earlier {
                        earlier.follower.close();
                    }
                    match next.open(&ending) {
                        Ok(()) => {
                            current = Some(next);
                            (0..2).for_each(|place| self.explain(place, None));
                        }
                        Err(_) if ending.is_over() => {}
                        Err(error) => {
                            tracing::warn!("the reader does not open: {error}");
                            self.explain(free, Some(&error.to_string()));
                        }
                    }
                    // What was taken back meanwhile is of no use to anybody.
                    let is_lost = |it: &Reading| it.lost().is_some();
                    retired = earlier.filter(|it| !is_lost(it)).map(|mut earlier| {
                        earlier.follower.retire();
                        (earlier, clock.now().after(RETIRED_MAX))
                    });
                }
                Err(_) if ending.is_over() => {}
                Err(error) => {
                    tracing::warn!("the reader does not start: {error}");
                    self.explain(free, Some(&error.to_string()));
                    thread::sleep(PAUSE);
                }
            }
        }
        drop((current, retired));
        if let Some(file) = ClusterFile::load(&self.place.directory)? {
            followers::tidy(&followers::home(&file), &self.name);
        }
        Ok(())
    }

    /// Says why the server in one of its places doesn't run, or that nothing is wrong with it.
    fn explain(&self, place: usize, problem: Option<&str>) {
        let file = ClusterFile::load(&self.place.directory).ok().flatten();
        let places = file.map(|file| followers::places(&followers::home(&file), &self.name));
        if let Some(place) = places.iter().flatten().nth(place) {
            if problem.is_some() {
                // It may not have come so far that there is one.
                let _ = std::fs::create_dir_all(place);
            }
            explain(&place.join(SOCKETS), problem);
        }
    }

    /// Starts a server on the volume as it is now. `waits` for one that writes, if there is none.
    fn begin(
        &self,
        programs: &Programs,
        ending: &Ending<Nobody>,
        free: usize,
        clock: Clock,
        waits: bool,
    ) -> Result<Reading, Box<dyn Error>> {
        let (file, _) = pg::running(&self.place)?;
        let writing: Vec<PathBuf> =
            file.writers().map(|writer| pg::sockets(&file, &writer.name)).collect();
        let leader = loop {
            match State::last(&writing) {
                Some((State { epoch, is_open: true }, sockets)) => {
                    break Leader { sockets: sockets.clone(), epoch };
                }
                _ if ending.is_over() || !waits => return Err(PostgresError::Ended.into()),
                _ => thread::sleep(LOOK),
            }
        };
        let start = clock.now();
        let directory = self.place.directory.canonicalize()?;
        let has_another =
            || State::last(&writing).is_some_and(|(state, _)| state.epoch != leader.epoch);
        let is_over = || ending.is_over() || has_another();
        follower::prepare(programs, &leader.sockets, &is_over)?;
        let pinned = Pinned::new(file.connect(PATIENCE)?, &file.access(), PATIENCE)?;
        let (epoch, home) = (pinned.epoch(), directory.join(&self.name));
        if epoch.counter() != leader.epoch {
            return Err("another server is about to write".into());
        }
        std::fs::create_dir_all(&home)?;
        let place = followers::places(&followers::home(&file), &self.name)
            .into_iter()
            .nth(free)
            .unwrap_or_default();
        let options = MountOptions {
            volume: file.volume(),
            at: place.join(followers::FILES),
            cache_bytes: CACHE_MIB.saturating_mul(1 << 20),
            syncs: Syncs::All,
            reads: Reads::Snapshot,
            keeping: Keeping::All,
            owner: programs.owner(),
            users: Users::Server,
        };
        let source = Source::follow(pinned, file.volume(), directory.clone());
        let overlay = Overlay::new(source, &home)?;
        let mounting = priority::early(|| Mounting::over(overlay, epoch, &options))?;
        let places = Places {
            files: mounting.at().to_path_buf(),
            sockets: place.join(SOCKETS),
            log: home.join("postgres.log"),
            password: directory.join(PASSWORD),
        };
        let files = mounting.files();
        let (kept, latest) = (Arc::downgrade(files), writing.clone());
        thread::Builder::new().name("keep".into()).spawn(move || {
            while let Some(files) = kept.upgrade() {
                let latest = State::last(&latest).map_or(0, |(state, _)| state.epoch);
                files.pages().snapshot().keep(latest);
                drop(files);
                thread::sleep(LOOK);
            }
        })?;
        let is_over = || ending.is_over() || has_moved(files.pages().snapshot(), &leader);
        let _watchdog = mount::start_watchdog(&mounting, &places.sockets);
        let endpoint = Followers::load(&directory).ok_or("the cluster has no reader endpoint")?;
        let replica = ReplicaOptions::new(&self.name, endpoint.address.port());
        let follower =
            Follower::launch(programs, &places, files, leader.clone(), &replica, &is_over)?;
        Ok(Reading {
            follower,
            _watchdog,
            mounting,
            writing,
            clock,
            start,
            followed: clock.now(),
            is_alike: true,
            following: None,
        })
    }
}

/// Returns whether the volume has another writer than `leader`, or the moment is gone.
fn has_moved(source: &Source, leader: &Leader) -> bool {
    source.problem().is_some() || source.epoch().counter() > leader.epoch
}

impl Reading {
    /// Lets clients in.
    fn open(&mut self, ending: &Ending<Nobody>) -> Result<(), PostgresError> {
        let (files, leader) = (self.mounting.files(), self.follower.leader().clone());
        let is_over = || ending.is_over() || has_moved(files.pages().snapshot(), &leader);
        self.follower.open(files, &is_over)?;
        let took = self.clock.now().since(self.start).as_secs_f64();
        tracing::info!("the reader takes connections, after {took:.2} s");
        Ok(())
    }

    /// Returns why what it shows is of no use, if so.
    fn lost(&self) -> Option<String> {
        if let Some(error) = self.mounting.files().failed() {
            return Some(format!("its files failed: {error}"));
        }
        let problem = self.mounting.files().pages().snapshot().problem();
        problem.filter(|problem| problem.is_final()).map(|problem| problem.to_string())
    }

    /// Returns why another server is needed, if so.
    fn look(
        &mut self,
        programs: &Programs,
        overlay_max: u64,
    ) -> Result<Option<Anew>, PostgresError> {
        let clock = self.clock;
        if let Some(why) = self.follower.failed()? {
            return Ok(Some(Anew::Now(why)));
        }
        if let Some(why) = self.lost() {
            return Ok(Some(Anew::Now(why)));
        }
        let overlay = self.mounting.files().pages();
        let source = overlay.snapshot();
        let (bytes, age, epoch) = (overlay.bytes(), source.age(), source.epoch().counter());
        self.follower.join(epoch)?;
        let now = clock.now();
        let Lag { is_following, .. } = self.follower.lag();
        let writing = State::last(&self.writing).filter(|(state, _)| state.is_open);
        let followed = self.follower.leader().epoch;
        let following = is_following.then_some(followed);
        if std::mem::replace(&mut self.following, following) != following && is_following {
            let own = self.mounting.at().with_file_name(SOCKETS);
            priority::hasten_log(programs, [own, self.follower.leader().sockets.clone()]);
        }
        // While nobody writes there is nothing to get.
        if writing.is_none_or(|(state, _)| is_following && state.epoch == followed) {
            self.followed = now;
        }
        if now.since(self.followed) > SILENCE_MAX {
            // One of its clients may hold it up, by what that reads.
            return Ok(Some(Anew::Soon("it gets no log from the server that writes")));
        }
        let Some((_, sockets)) = writing.filter(|(state, _)| state.epoch == epoch) else {
            // Nobody could take its place now.
            return Ok(None);
        };
        if followed != epoch {
            tracing::info!("the reader goes on with the server of epoch {epoch}");
            self.follower.follow(Leader { sockets: sockets.clone(), epoch })?;
            let until = clock.now().after(PATIENCE);
            self.is_alike = self.follower.is_configured_alike(&|| clock.now() > until);
        }
        if !self.is_alike {
            return Ok(Some(Anew::Soon("the server that writes has other settings")));
        }
        if bytes > overlay_max {
            return Ok(Some(Anew::Soon("what has changed since takes too much of the disk")));
        }
        Ok((age > AGE_MAX).then_some(Anew::Soon("the volume keeps its moment no longer")))
    }
}
