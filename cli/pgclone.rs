//! `quorate pg clone`.

use std::collections::BTreeSet;
use std::error::Error;
use std::fs;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use clap::Args;
use quorate_core::lsn::Lsn;
use quorate_mount::layout::Origin;
use quorate_mount::mounting::Mounting;
use quorate_mount::pinned::Pinned;
use quorate_mount::postgres::follower;
use quorate_mount::postgres::{Programs, explain};
use quorate_node::clock::{Clock, Moment};
use quorate_node::cluster::ClusterFile;
use serde::Serialize;

use crate::Outcome;
use crate::endpoint::Ports;
use crate::mount::PASSWORD;
use crate::pg;
use crate::pgbacktrack::When;
use crate::place::{Place, print_json};
use crate::up::Up;

/// The file in a new cluster's directory that says what its volume is to be a clone of.
const ORIGIN: &str = "clone.json";

/// The file in a cluster's directory that names those of its clones, one a line.
const CLONES: &str = "clones.txt";

/// The file beside a server's sockets that says how far its volume is copied.
const PROGRESS: &str = "copying";

/// What is said there of one that lacks nothing.
const WHOLE: u64 = 100;

/// How long the other volume's writer may take to answer.
const PATIENCE: Duration = Duration::from_secs(5);

/// How often to look.
const LOOK: Duration = Duration::from_millis(20);

/// How often a writer process says how far it is.
const TELL: Duration = Duration::from_millis(500);

/// Make a clone of the whole database, in a cluster of its own, and run that until Ctrl-C.
///
/// It is there at once, however large the database is: what it hasn't copied yet, it reads from the
/// cluster that it was made of, which has to run until then. Neither sees what the other writes.
/// Later, `quorate up` runs the new cluster like any other.
///
/// A clone archives no log, follows no subscription, waits for no standby and has no replication
/// slots, until you set that up for it. Its unlogged tables are empty, as after a crash.
#[derive(Args, Debug)]
#[command(after_help = "\
Example: quorate pg clone ./clone-data
As it was a minute ago: quorate pg clone ./clone-data --ago 60
Then, in another terminal: quorate pg psql --dir ./clone-data")]
pub(crate) struct PgClone {
    /// The directory of the new cluster
    #[arg(value_name = "NEW")]
    into: PathBuf,
    #[command(flatten)]
    place: Place,
    #[command(flatten)]
    when: When,
    /// Where its clients connect [default: 5432, or another one if that is taken]
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,
    /// Where those do that only read [default: 5433, or another one if that is taken]
    #[arg(long, value_name = "PORT")]
    readers_port: Option<u16>,
    /// End when standard input is closed: whoever starts it so takes it along
    #[arg(long)]
    leashed: bool,
    /// Print JSON: a line for each event
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
struct Told {
    event: &'static str,
    /// Since the command was given.
    seconds: f64,
    address: Option<SocketAddr>,
}

impl PgClone {
    pub(crate) fn execute(self) -> Outcome {
        let clock = Clock::start();
        let (file, _) = pg::running(&self.place)?;
        let into = &self.into;
        if ClusterFile::load(into).is_ok_and(|found| found.is_some()) {
            let up = Place { directory: into.clone() }.command("up");
            return Err(format!(
                "{} is not empty: `{up}` goes on with the cluster there. For a new clone give \
                 another directory",
                into.display()
            )
            .into());
        }
        if into.read_dir().is_ok_and(|mut entries| entries.next().is_some()) {
            return Err(format!("{} is not empty: give another directory", into.display()).into());
        }
        let (directory, access) = (&self.place.directory, file.access());
        let pinned = if self.when.is_now() {
            let server = pg::server(&file).ok_or("its server takes no connections now")?;
            let sockets = pg::sockets(&file, &server);
            if let Some(copied) = progress(&sockets) {
                return Err(format!(
                    "this database is a clone itself, and has {copied} % of its pages: wait until \
                     it has all"
                )
                .into());
            }
            // The clone's server begins as after a crash at this moment: with little to recover.
            follower::prepare(&Programs::find()?, &sockets, &|| false)?;
            Pinned::new(file.connect(PATIENCE)?, &access, PATIENCE)?
        } else {
            let target = self.when.find(&file, directory)?;
            Pinned::near(file.connect(PATIENCE)?, target, &access, PATIENCE)?
        };
        let directory = self.place.directory.canonicalize()?;
        let origin = Origin { directory, volume: file.volume(), at: pinned.point() };
        fs::create_dir_all(into)?;
        // The users are the same, so their passwords are.
        fs::copy(self.place.directory.join(PASSWORD), into.join(PASSWORD))?;
        fs::write(into.join(ORIGIN), serde_json::to_vec_pretty(&origin)?)?;
        let mut clones = fs::OpenOptions::new();
        let mut clones = clones.create(true).append(true).open(origin.directory.join(CLONES))?;
        clones.write_all(format!("{}\n", into.canonicalize()?.display()).as_bytes())?;
        let place = Place { directory: into.clone() };
        let (of_clone, is_json) = (place.clone(), self.json);
        thread::spawn(move || tell(&of_clone, pinned, clock, is_json));
        let ports = Ports { writes: self.port, reads: self.readers_port, remote: None };
        Up::of_clone(place, file.group_pages, ports, self.leashed, self.json).execute()
    }
}

/// Says when the clone takes connections, and when it needs the other volume no more. That one
/// keeps its moment until the clone's writer process has pinned it, too.
fn tell(place: &Place, pinned: Pinned, clock: Clock, is_json: bool) {
    let file = loop {
        thread::sleep(LOOK);
        let file = ClusterFile::load(&place.directory).ok().flatten();
        if let Some(file) = file.filter(|file| pg::server(file).is_some()) {
            break file;
        }
    };
    drop(pinned);
    let say = |event, words: &str| {
        let seconds = clock.now().since(Moment::default()).as_secs_f64();
        // Whoever started this may not listen any more.
        let _ = if is_json {
            print_json(&Told { event, seconds, address: file.postgres })
        } else {
            writeln!(io::stdout().lock(), "\n{words}, {seconds:.1} s after it was asked for")
                .map_err(Into::into)
        };
    };
    say("open", "the clone takes connections");
    // Another writer process may have gone on with it; one that ended says nothing.
    while !file.writers().any(|writer| copied(&pg::sockets(&file, &writer.name)) == Some(WHOLE)) {
        thread::sleep(LOOK);
    }
    say("whole", "the clone is whole: it needs the other cluster no more");
}

/// A clone that reads what it lacks from the volume that it was made of.
#[derive(Debug, Serialize)]
pub(crate) struct Lacking {
    pub(crate) directory: PathBuf,
    /// What it is a clone of.
    pub(crate) at: Lsn,
}

/// Returns the clones of the cluster in `directory` that lack something.
pub(crate) fn lacking(file: &ClusterFile, directory: &Path) -> Vec<Lacking> {
    let clones = fs::read_to_string(directory.join(CLONES)).unwrap_or_default();
    // One that was made anew in the same place is listed again.
    let clones: BTreeSet<&str> = clones.lines().collect();
    let lacking = clones.into_iter().filter_map(|clone| {
        let origin = origin(Path::new(clone)).ok()??;
        (origin.volume == file.volume()).then(|| Lacking { directory: clone.into(), at: origin.at })
    });
    lacking.collect()
}

/// Returns what the volume of the cluster in `directory` is a clone of, as long as it lacks
/// something.
pub(crate) fn origin(directory: &Path) -> Result<Option<Origin>, Box<dyn Error>> {
    match fs::read(directory.join(ORIGIN)) {
        Ok(bytes) => Ok(Some(serde_json::from_slice(&bytes)?)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Returns how much of a clone is copied, in hundredths, as its writer process says.
fn copied(sockets: &Path) -> Option<u64> {
    fs::read_to_string(sockets.with_file_name(PROGRESS)).ok()?.trim().parse().ok()
}

/// Returns how much of a clone is copied, in hundredths, as long as something is lacking.
pub(crate) fn progress(sockets: &Path) -> Option<u64> {
    copied(sockets).filter(|copied| *copied < WHOLE)
}

/// How a writer process looks after its volume while that is a clone that lacks pages.
#[derive(Debug)]
pub(crate) struct Watch {
    /// The cluster's directory.
    home: PathBuf,
    /// Whether there is, or may be, something to say of it.
    is_clone: bool,
    told: Option<Moment>,
    problem: Option<String>,
}

impl Watch {
    pub(crate) const fn new(home: PathBuf, is_clone: bool) -> Self {
        Self { home, is_clone, told: None, problem: None }
    }

    /// Says how far the clone is, beside `sockets`. Returns whether it is whole.
    ///
    /// # Errors
    /// When it can never be whole.
    pub(crate) fn look(
        &mut self,
        mounting: &Mounting,
        sockets: &Path,
        now: Moment,
    ) -> Result<bool, Box<dyn Error>> {
        let pages = mounting.files().pages();
        let path = sockets.with_file_name(PROGRESS);
        // Whoever reads it finds the whole or nothing.
        let say = |copied: u64| {
            let new = path.with_extension("new");
            fs::write(&new, copied.to_string()).and_then(|()| fs::rename(new, &path))
        };
        let (Some(source), Some((copied, all))) = (pages.source(), pages.progress()) else {
            if std::mem::take(&mut self.is_clone) {
                tracing::info!("the clone is whole");
                say(WHOLE)?;
                // Nobody has to think of it any more.
                let _ = fs::remove_file(self.home.join(ORIGIN));
            }
            return Ok(true);
        };
        self.is_clone = true;
        if self.told.is_some_and(|told| now.since(told) < TELL) {
            return Ok(false);
        }
        self.told = Some(now);
        say((copied.saturating_mul(WHOLE) / all.max(1)).min(WHOLE - 1))?;
        let problem = source.problem();
        if let Some(problem) = problem.as_ref().filter(|problem| problem.is_final()) {
            explain(sockets, Some(&problem.to_string()));
            return Err(problem.to_string().into());
        }
        let words = problem.map(|problem| problem.to_string());
        if words != self.problem {
            explain(sockets, words.as_deref());
            words.iter().for_each(|words| tracing::warn!("{words}"));
            self.problem = words;
        }
        Ok(false)
    }
}
