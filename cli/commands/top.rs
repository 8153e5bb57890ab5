//! `quorate top`.

use std::io::{self, IsTerminal};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, Sender, TryRecvError};
use std::thread;
use std::time::Duration;

use clap::Args;
use quorate_api::route::Route;
use quorate_runtime::clock::Clock;
use quorate_spec::Result;
use ratatui::DefaultTerminal;
use ratatui::crossterm::cursor::Show;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyModifiers};
use ratatui::crossterm::execute;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGTSTP};
use signal_hook::iterator::Signals;
use signal_hook::low_level::emulate_default_handler;

use super::args::Cluster;
use super::pg::queries;
use super::status::{MonitorArgs, Poll};
use crate::Outcome;

mod view;

use view::{Sample, View};

/// How often the cluster is polled.
const INTERVAL: Duration = Duration::from_secs(1);

/// The longest delay before a signal or a new sample is handled.
const TICK: Duration = Duration::from_millis(100);

/// Show a live dashboard of PostgreSQL, statements, commits, nodes and repairs.
#[derive(Args, Debug)]
#[command(after_help = "\
Example: quorate top

Tab switches between the storage and the statements of `quorate pg queries`. The up and down keys
select a node, whose details appear below the table. q quits.
`quorate status --help` explains the terms.")]
pub(crate) struct Top {
    #[command(flatten)]
    options: MonitorArgs,
}

/// What a key or a signal asks for.
#[derive(Debug, Eq, PartialEq)]
enum Action {
    Quit,
    Select(isize),
    /// Show the statements in place of the storage, or the reverse.
    Toggle,
    Redraw,
    /// Restore the terminal until the shell resumes this process.
    Suspend,
}

impl Top {
    pub(crate) fn execute(self) -> Outcome {
        if !io::stdout().is_terminal() || !io::stdin().is_terminal() {
            return Err("top needs a terminal: use `quorate status --watch` for plain text".into());
        }
        let poll = self.options.poll(true)?;
        let cluster = Cluster::of_target(&self.options.target.target())?;
        restore_on_signals()?;
        let suspends = Signals::new([SIGTSTP])?;
        let mut terminal = ratatui::try_init()?;
        let outcome = Self::watch(poll, cluster, &mut terminal, suspends);
        let restored = restore_terminal();
        outcome?;
        Ok(restored?)
    }

    fn watch(
        poll: Poll,
        cluster: Option<Cluster>,
        terminal: &mut DefaultTerminal,
        mut suspends: Signals,
    ) -> Outcome {
        let (sender, samples) = mpsc::channel();
        let mut view = View::default();
        let is_wanted = Arc::clone(&view.shows_statements);
        let statements = move || {
            let queries = || -> Result<String> {
                let cluster = cluster.as_ref().ok_or("separate processes list no statements")?;
                Ok(queries::render(&cluster.session()?.query(Route::Queries)?))
            };
            let text = || queries().unwrap_or_else(|error| error.to_string());
            is_wanted.load(Ordering::Relaxed).then(text)
        };
        thread::spawn(move || Self::sample(poll, statements, &sender));
        let mut is_drawn = false;
        loop {
            if !is_drawn {
                terminal.draw(|frame| view.draw(frame))?;
                is_drawn = true;
            }
            let mut actions = Vec::new();
            // Only this thread reads input: drawing may query the terminal and read its reply.
            if event::poll(TICK)? {
                actions.push(action(&event::read()?));
            }
            actions.extend(suspends.pending().map(|_| Action::Suspend));
            match samples.try_recv() {
                Ok(sample) => {
                    view.update(sample);
                    is_drawn = false;
                }
                Err(TryRecvError::Empty) => {}
                Err(TryRecvError::Disconnected) => {
                    return Err("the polling thread has stopped".into());
                }
            }
            for action in actions {
                is_drawn = false;
                match action {
                    Action::Quit => return Ok(()),
                    Action::Select(by) => view.select(by),
                    Action::Toggle => _ = view.shows_statements.fetch_not(Ordering::Relaxed),
                    Action::Redraw => {}
                    Action::Suspend => {
                        restore_terminal()?;
                        emulate_default_handler(SIGTSTP)?;
                        *terminal = ratatui::try_init()?;
                    }
                }
            }
        }
    }

    /// Polls the cluster until the receiver is dropped.
    fn sample(mut poll: Poll, statements: impl Fn() -> Option<String>, sender: &Sender<Sample>) {
        let clock = Clock::start();
        loop {
            let status = poll().map_err(|error| error.to_string());
            if sender.send(Sample { at: clock.now(), status, statements: statements() }).is_err() {
                return;
            }
            if !io::stdin().is_terminal() {
                // The terminal is gone. Under `nohup` no SIGHUP arrives, and the drawing thread
                // would block forever.
                let _ = emulate_default_handler(SIGHUP);
            }
            thread::sleep(INTERVAL);
        }
    }
}

/// Restores the terminal. ratatui shows the cursor again only when its terminal is dropped.
fn restore_terminal() -> io::Result<()> {
    let shown = execute!(io::stdout(), Show);
    ratatui::try_restore()?;
    shown
}

/// Restores the terminal and exits at a fatal signal. This needs its own thread, because the others
/// may be blocked on a terminal that is gone.
fn restore_on_signals() -> io::Result<()> {
    let mut signals = Signals::new([SIGHUP, SIGINT, SIGTERM])?;
    thread::spawn(move || {
        for signal in signals.forever() {
            let _ = restore_terminal();
            let _ = emulate_default_handler(signal);
        }
    });
    Ok(())
}

#[expect(clippy::wildcard_enum_match_arm, reason = "other keys have no action")]
fn action(event: &Event) -> Action {
    let Some(key) = event.as_key_press_event() else { return Action::Redraw };
    // In raw mode, keys generate no signals.
    let is_control = key.modifiers.contains(KeyModifiers::CONTROL);
    match key.code {
        KeyCode::Char('c') if is_control => Action::Quit,
        KeyCode::Char('z') if is_control => Action::Suspend,
        KeyCode::Char('q') | KeyCode::Esc => Action::Quit,
        KeyCode::Tab => Action::Toggle,
        KeyCode::Down | KeyCode::Char('j') => Action::Select(1),
        KeyCode::Up | KeyCode::Char('k') => Action::Select(-1),
        _ => Action::Redraw,
    }
}
