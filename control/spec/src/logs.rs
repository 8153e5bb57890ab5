//! The log files in a cluster directory. A log moves to `NAME.1` when it is large or its process
//! restarts. That file collects many runs, so a crash loop does not push out its own cause, and it
//! becomes `NAME.2` when it is large too.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::mpsc::{self, SyncSender};
use std::thread;
use std::time::Duration;

/// Quorate's log in the directory of a process.
pub const FILE: &str = "messages.txt";

/// PostgreSQL's log in the directory of a writer or a replica.
pub const POSTGRES_FILE: &str = "postgres.log";

/// The name of the log in the cluster directory itself.
const SUPERVISOR: &str = "supervisor";

/// The size at which a file is rotated.
const BYTES_MAX: u64 = 16 << 20;

/// How much of the end of each file is read.
const TAIL_BYTES_MAX: u64 = 1 << 20;

const ROTATE_INTERVAL: Duration = Duration::from_secs(10);

/// How many lines may wait for the disk. Further ones reach only standard error.
const QUEUED_MAX: usize = 4096;

/// How long an exiting process waits for them.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

type Job = Box<dyn FnOnce() + Send>;

/// This process's own log, and the queue of the thread that writes logs.
static QUEUE: OnceLock<(PathBuf, SyncSender<Job>)> = OnceLock::new();

/// Returns the empty log of a process that is about to start.
pub fn reopen(path: &Path) -> io::Result<File> {
    // A predecessor that is still running keeps its own file. On a full disk the log continues.
    let _ = archive(path).and_then(|()| fs::remove_file(path));
    File::options().append(true).create(true).open(path)
}

/// Copies the log at `path` to the end of its earlier lines.
fn archive(path: &Path) -> io::Result<()> {
    let mut log = File::open(path)?;
    let earlier = path.with_added_extension("1");
    if is_large(&earlier) {
        fs::rename(&earlier, path.with_added_extension("2"))?;
    }
    let mut earlier = File::options().append(true).create(true).mode(0o600).open(earlier)?;
    let length = earlier.metadata()?.len();
    io::copy(&mut log, &mut earlier).map(drop).inspect_err(|_| drop(earlier.set_len(length)))
}

fn is_large(path: &Path) -> bool {
    path.symlink_metadata().is_ok_and(|file| file.len() >= BYTES_MAX)
}

/// Returns the logs called `file`, each with the name of its process.
#[must_use]
pub fn list(directory: &Path, file: &str) -> Vec<(String, PathBuf)> {
    let homes = fs::read_dir(directory).into_iter().flatten().flatten();
    let mut logs: Vec<_> = homes
        .map(|home| (home.file_name().display().to_string(), home.path().join(file)))
        .collect();
    logs.sort();
    logs.push((SUPERVISOR.into(), directory.join(file)));
    logs.retain(|(_, path)| path.symlink_metadata().is_ok_and(|file| file.is_file()));
    logs
}

/// Rotates the large logs. Their processes append to them, and so continue at the start.
fn rotate(directory: &Path) {
    let logs = [FILE, POSTGRES_FILE].into_iter().flat_map(|file| list(directory, file));
    for (_, path) in logs.filter(|(_, path)| is_large(path)) {
        let log = File::options().write(true).open(&path);
        // The next round tries again.
        let _ = log.and_then(|log| archive(&path).and_then(|()| log.set_len(0)));
    }
}

/// Keeps this process's own log in the cluster `directory`, and rotates all logs there.
pub fn keep_in(directory: &Path) -> io::Result<()> {
    let (queue, jobs) = mpsc::sync_channel::<Job>(QUEUED_MAX);
    thread::Builder::new().name("log".into()).spawn(|| jobs.into_iter().for_each(|job| job()))?;
    Tee::start(QUEUE.get_or_init(|| (directory.join(FILE), queue)).0.clone());
    let directory = directory.to_path_buf();
    let rotation = move || {
        loop {
            thread::sleep(ROTATE_INTERVAL);
            rotate(&directory);
        }
    };
    thread::Builder::new().name("rotation".into()).spawn(rotation).map(drop)
}

/// Runs `job` on the thread that writes logs, so that a hung disk blocks no other.
fn submit(job: impl FnOnce() + Send + 'static) {
    let _ = QUEUE.get().map(|(_, queue)| queue.try_send(Box::new(job)));
}

fn append(path: PathBuf, bytes: Vec<u8>) {
    // It is not created, because its directory may have been emptied or unmounted.
    submit(move || drop(File::options().append(true).open(path).map(|mut log| log.write(&bytes))));
}

/// Adds a line to this process's own log alone.
pub fn record(message: &str) {
    let line = format!("{:.6}  INFO {message}\n", jiff::Timestamp::now());
    QUEUE.get().inspect(|(own, _)| append(own.clone(), line.into()));
}

/// Briefly waits until all lines are in their files.
pub fn flush() {
    let (done, is_done) = mpsc::channel::<()>();
    submit(|| drop(done));
    let _ = is_done.recv_timeout(FLUSH_TIMEOUT);
}

/// Writes to standard error and to a log file. The default is this process's own, if it has one.
#[derive(Debug, Default)]
pub struct Tee(Option<PathBuf>);

impl Tee {
    /// Starts the log of a new process.
    pub fn start(path: PathBuf) -> Self {
        let tee = Self(Some(path.clone()));
        submit(move || drop(reopen(&path)));
        tee
    }
}

impl Write for Tee {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if let Some(path) = self.0.as_ref().or(QUEUE.get().map(|(own, _)| own)) {
            append(path.clone(), anstream::adapter::strip_bytes(line).into_vec());
        }
        io::stderr().write_all(line).map(|()| line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns the last lines of the log at `path`, including those of earlier runs: `count` of them,
/// or as many as fit in a mebibyte.
pub fn tail(path: &Path, count: usize) -> io::Result<VecDeque<String>> {
    let mut lines = VecDeque::new();
    let mut room = TAIL_BYTES_MAX;
    for generation in ["", "1", "2"] {
        let mut file = match File::open(path.with_added_extension(generation)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            file => file?,
        };
        let start = file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(room)))?;
        let mut bytes = Vec::new();
        room -= file.take(room).read_to_end(&mut bytes)? as u64;
        let text = String::from_utf8_lossy(&bytes);
        let whole = Vec::from_iter(text.lines().skip((start > 0).into()));
        for line in whole.into_iter().rev().take(count - lines.len()) {
            lines.push_front(line.into());
        }
    }
    Ok(lines)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn a_crash_loop_keeps_its_first_cause() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(FILE);
        let runs = Vec::from_iter((0..100).map(|run| run.to_string()));
        runs.iter().for_each(|run| writeln!(reopen(&path).unwrap(), "{run}").unwrap());
        assert_eq!(tail(&path, 1000).unwrap(), runs);
        assert_eq!(tail(&path, 2).unwrap(), ["98", "99"]);
    }

    #[test]
    fn an_open_log_is_rotated_within_three_files() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(POSTGRES_FILE);
        let mut log = reopen(&path).unwrap();
        for round in 0..4 {
            log.set_len(BYTES_MAX).unwrap();
            writeln!(log, "\n{round}").unwrap();
            rotate(directory.path());
        }
        writeln!(log, "last").unwrap();
        assert_eq!(tail(&path, 10).unwrap(), ["3", "last"]);
        let files = fs::read_dir(&directory).unwrap();
        let bytes: u64 = files.map(|file| file.unwrap().metadata().unwrap().len()).sum();
        assert_eq!(bytes, 2 * (BYTES_MAX + 3) + 5);
    }
}
