//! `quorate top`, in a pseudo-terminal.
#![allow(clippy::unwrap_used)]

use std::fs::{self, File};
use std::io::Write;
use std::process::{Child, Command, Stdio};

use crate::support::cluster::Up;
use crate::support::{PROGRAM, directory, fail, require, signal, text, wait_until};

/// A pseudo-terminal that is closed on drop.
struct Terminal(Child);

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns the pid of `quorate top`.
fn running() -> Option<u32> {
    let found = Command::new("pgrep").args(["--full", &format!("^{PROGRAM} top")]).output();
    String::from_utf8(found.unwrap().stdout).unwrap().trim().parse().ok()
}

/// A terminal that is left in raw mode does not echo input.
#[test]
#[ignore = "system: needs script and pgrep"]
fn top_shows_the_cluster_and_restores_the_terminal() {
    let printed = fail(&["top", "--dir", "nowhere"]);
    assert!(printed.contains("quorate status --watch"), "no terminal: {printed}");
    require::program("script");
    require::program("pgrep");
    let up = Up::start(&directory("top"));
    let dir = text(&up.directory);
    for end in ["q", "\u{3}", "TERM", "closed", "closed, ignoring SIGHUP"] {
        let shown = up.directory.join("shown");
        let modes = "stty rows 24 columns 80; stty --save";
        let trap = if end == "closed, ignoring SIGHUP" { "trap '' HUP; " } else { "" };
        let command = format!("{trap}{modes}; {PROGRAM} top --dir {dir}; {modes}; echo $?");
        let terminal = Command::new("script")
            .args(["--quiet", "--command", &command, "/dev/null"])
            .stdin(Stdio::piped())
            .stdout(File::create(&shown).unwrap())
            .spawn();
        let mut terminal = Terminal(terminal.unwrap());
        let seen = || String::from_utf8_lossy(&fs::read(&shown).unwrap()).into_owned();
        for words in ["Accepting writes, all nodes are up", "a1", "c2", "caught up", "commits/s"] {
            wait_until(&format!("it shows {words}"), || seen().contains(words));
        }
        match end {
            "TERM" => signal("-TERM", running()),
            "closed" | "closed, ignoring SIGHUP" => {
                drop(terminal);
                wait_until("it ends with its terminal", || running().is_none());
                continue;
            }
            key => terminal.0.stdin.as_mut().unwrap().write_all(key.as_bytes()).unwrap(),
        }
        wait_until("it has ended", || terminal.0.try_wait().unwrap().is_some());
        let seen = seen();
        let (before, after) = seen.split_once("\u{1b}[?1049h").unwrap();
        let last = |hidden: &str, shown: &str| after.rfind(shown) > after.rfind(hidden);
        assert!(after.contains("\u{1b}[?1049l"), "the other screen is left: {after:?}");
        assert!(last("\u{1b}[?25l", "\u{1b}[?25h"), "the cursor is back: {after:?}");
        let modes = before.lines().next().unwrap();
        assert!(modes.contains(':') && after.contains(modes), "{modes}: {after:?}");
    }
    up.down();
}
