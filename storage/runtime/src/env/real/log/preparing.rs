//! The thread that prepares a log's next file.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use super::Reports;
use super::creation::{Blank, FilePool, Ready};
use super::directory::Directory;
use super::files::{Supply, name};
use super::layout::Layout;
use crate::env::{Event, is_full};

/// The retry delay when there is no space for a file. Writes may be waiting for it.
const RETRY_AFTER: Duration = Duration::from_millis(250);

/// How often a thread that waits for space checks whether the log is closing.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// After this long without a request, the log is idle and keeps no files for recycling.
const IDLE_AFTER: Duration = Duration::from_secs(90);

/// The result of a request.
#[derive(Debug)]
enum Answer<F> {
    /// The disk is full. The thread keeps retrying.
    Full(io::Error),
    /// No file will come any more.
    Failed(io::Error),
    /// The file with this number is there.
    Ready(u32, Ready<F>),
}

/// A request to the thread.
#[derive(Clone, Copy, Debug)]
pub(super) enum Job {
    /// Stop. Closing the channel is not enough: the thread that joins this one may hold another
    /// sender.
    End,
    /// Prepare the file with this number.
    Prepare(u32),
    /// The files before this number are obsolete, except file 0.
    Trim(u32),
}

/// The files of a log, with the next one in preparation.
#[derive(Debug)]
pub(super) struct Preparing<D: Directory> {
    directory: D,
    requests: Option<mpsc::Sender<Job>>,
    answers: mpsc::Receiver<Answer<D::File>>,
    /// The highest number requested and not taken.
    requested: Option<u32>,
    /// The last answer that was received and not yet consumed.
    answer: Option<Answer<D::File>>,
    reports: Reports,
    /// Whether the log is closing, which ends any wait for space.
    is_closing: Arc<AtomicBool>,
    is_over: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl<D: Directory> Preparing<D> {
    /// Starts the thread. Setting `is_closing` ends any wait for space.
    pub(super) fn start(
        directory: D,
        layout: Layout,
        blank: Blank<'static>,
        reports: Reports,
        is_closing: Arc<AtomicBool>,
    ) -> io::Result<Self> {
        let (requests, incoming) = mpsc::channel();
        let (outgoing, answers) = mpsc::channel();
        let is_over = Arc::new(AtomicBool::new(false));
        let preparer = Preparer {
            stock: FilePool::new(directory.clone(), layout, blank),
            requests: incoming,
            answers: outgoing,
            is_over: Arc::clone(&is_over),
            reports: reports.clone(),
        };
        let thread = thread::Builder::new().name("log-next".into()).spawn(|| preparer.run())?;
        let requests = Some(requests);
        Ok(Self {
            directory,
            requests,
            answers,
            requested: None,
            answer: None,
            reports,
            is_closing,
            is_over,
            thread: Some(thread),
        })
    }

    fn ask(&self, index: u32) {
        if let Some(requests) = &self.requests {
            // If the thread has exited, it has reported why.
            let _ = requests.send(Job::Prepare(index));
        }
    }

    /// Waits for an answer about a file for which there is no space.
    fn wait_space(&self, error: io::Error) -> io::Result<Answer<D::File>> {
        self.reports.send(Event::LogFull { error: error.kind() });
        loop {
            match self.answers.recv_timeout(POLL_INTERVAL) {
                Ok(answer) => return Ok(answer),
                Err(RecvTimeoutError::Timeout) if self.is_closing.load(Ordering::Relaxed) => {
                    return Err(error);
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return Err(io::ErrorKind::BrokenPipe.into()),
            }
        }
    }

    /// Returns a sender for notifying the thread of obsolete files.
    pub(super) fn trims(&self) -> Option<mpsc::Sender<Job>> {
        self.requests.clone()
    }
}

impl<D: Directory> Supply<D::File> for Preparing<D> {
    fn request(&mut self, index: u32) {
        // A file with its final name is complete: it was created in an earlier run. A file that
        // cannot be opened now may still exist.
        let is_absent = matches!(self.directory.open(&name(index)), Ok(None));
        if self.requested.is_none() && is_absent {
            self.requested = Some(index);
            self.ask(index);
        }
    }

    fn open(&mut self, index: u32) -> io::Result<D::File> {
        self.directory.open(&name(index))?.ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn is_ready(&mut self, index: u32) -> bool {
        if self.requested != Some(index) {
            return self.directory.open(&name(index)).is_ok_and(|file| file.is_some());
        }
        while let Ok(answer) = self.answers.try_recv() {
            self.answer = Some(answer);
        }
        matches!(&self.answer, Some(Answer::Ready(ready, _)) if *ready == index)
    }

    fn take(&mut self, index: u32) -> io::Result<Ready<D::File>> {
        if self.requested != Some(index) {
            if let Some(file) = self.directory.open(&name(index))? {
                return Ok(Ready { file, is_recycled: false });
            }
            self.requested = Some(index);
            self.ask(index);
        }
        // The file may have its name before the rename is durable, so only the thread's answer
        // counts.
        let mut has_asked_again = false;
        loop {
            match self.answer.take().map_or_else(|| self.answers.recv(), Ok) {
                Ok(Answer::Ready(ready, file)) if ready == index => {
                    self.requested = None;
                    return Ok(file);
                }
                Ok(Answer::Ready(..)) => {}
                // That answer may be stale: space may be free by now.
                Ok(Answer::Full(_)) if !has_asked_again => {
                    has_asked_again = true;
                    self.ask(index);
                }
                Ok(Answer::Full(error)) => self.answer = Some(self.wait_space(error)?),
                Ok(Answer::Failed(error)) => return Err(error),
                Err(mpsc::RecvError) => return Err(io::ErrorKind::BrokenPipe.into()),
            }
        }
    }
}

impl<D: Directory> Drop for Preparing<D> {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        if let Some(requests) = self.requests.take() {
            let _ = requests.send(Job::End);
        }
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// The state of the thread.
struct Preparer<D: Directory> {
    stock: FilePool<D>,
    requests: mpsc::Receiver<Job>,
    answers: mpsc::Sender<Answer<D::File>>,
    is_over: Arc<AtomicBool>,
    reports: Reports,
}

impl<D: Directory> Preparer<D> {
    /// Prepares the requested files. Each request gets one answer. After a full disk, a second
    /// answer follows when the file can be created.
    fn run(mut self) {
        let mut request = self.next_after(None);
        while let Some(index) = request {
            request = match self.prepare(index) {
                Ok(file) => {
                    let _ = self.answers.send(Answer::Ready(index, file));
                    self.next_after(Some(index))
                }
                Err(error) if is_full(error.kind()) => {
                    self.reports.send(Event::LogCramped { error: error.kind() });
                    let _ = self.answers.send(Answer::Full(error));
                    self.retry(index)
                }
                Err(error) => {
                    self.fail(error);
                    return;
                }
            };
        }
    }

    /// Retries until it succeeds or another request arrives.
    fn retry(&mut self, index: u32) -> Option<u32> {
        loop {
            match self.requests.recv_timeout(RETRY_AFTER) {
                Ok(Job::Prepare(asked)) => return Some(asked),
                Ok(Job::Trim(first)) => self.trim(first)?,
                Ok(Job::End) | Err(RecvTimeoutError::Disconnected) => return None,
                Err(RecvTimeoutError::Timeout) => {}
            }
            match self.prepare(index) {
                Ok(file) => {
                    let _ = self.answers.send(Answer::Ready(index, file));
                    return self.next_after(Some(index));
                }
                Err(error) if is_full(error.kind()) => {}
                Err(error) => {
                    self.fail(error);
                    return None;
                }
            }
        }
    }

    /// Waits for a request for another file. The file just created may be requested again by a
    /// writer that had only seen the full disk.
    fn next_after(&mut self, done: Option<u32>) -> Option<u32> {
        loop {
            match self.requests.recv_timeout(IDLE_AFTER) {
                Ok(Job::End) | Err(RecvTimeoutError::Disconnected) => return None,
                Ok(Job::Prepare(asked)) if Some(asked) != done => return Some(asked),
                Ok(Job::Prepare(_)) => {}
                Ok(Job::Trim(first)) => self.trim(first)?,
                Err(RecvTimeoutError::Timeout) => self.stock.clear(),
            }
        }
    }

    fn prepare(&mut self, index: u32) -> io::Result<Ready<D::File>> {
        let is_over = || self.is_over.load(Ordering::Relaxed);
        self.stock.prepare(index, &is_over)
    }

    /// Returns `None` when nothing can be done any more.
    fn trim(&mut self, first: u32) -> Option<()> {
        match self.stock.trim(first) {
            // Removing a file needs space on a copy-on-write file system. The next trim retries.
            Err(error) if is_full(error.kind()) => Some(()),
            trimmed => trimmed.map_err(|error| self.fail(error)).ok(),
        }
    }

    /// Reports a failure. Any failed sync means that the disk is faulty, whichever file it
    /// concerned.
    fn fail(&self, error: io::Error) {
        if !self.is_over.load(Ordering::Relaxed) {
            self.reports.fail(&error);
        }
        let _ = self.answers.send(Answer::Failed(error));
    }
}
