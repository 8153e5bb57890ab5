//! Database clones, with both primaries killed while pages are copied.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use std::io::{BufRead, BufReader};
use std::path::Path;

use quorate_spec::clones;
use quorate_spec::reports::Reports;

use crate::support::cluster::Up;
use crate::support::postgres::{kill_primary, query, reserved_ports, status};
use crate::support::{Process, directory, fail, require, signal, succeed, text, wait_for_copy};

/// Long incompressible rows, so that copying takes a while.
const MANY_ROWS: &str = "create table rows as select n, \
    (select string_agg(md5(random()::text), '') \
    from generate_series(1, 60) where n > 0) from generate_series(1, 40000) n";

fn sum(home: &Path) -> String {
    query(home, "select count(*), sum(hashtext(rows::text)::bigint) from rows")
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_clone_is_an_independent_snapshot() {
    require::postgres();
    let first = Up::start_as(&directory("cloned"), &["--postgres"]);
    let (home, into) = (first.directory.clone(), directory("clone"));
    query(&home, MANY_ROWS);
    let expected = sum(&home);
    let arguments = ["pg", "clone", text(&into), "--json", "--dir", text(&home)];
    let clone = Up::run(&into, &arguments);
    assert_eq!(clone.next_event()["event"], "open");
    assert!(status(&into)["copied"].is_number(), "the copy finished too early");
    // A backtrack of the source would keep the clone from completing.
    let oldest = status(&home)["oldest"]["lsn"].to_string();
    let printed = fail(&["pg", "backtrack", "--to", &oldest, "--dir", text(&home)]);
    assert!(printed.contains(text(&into)), "{printed}");
    query(&home, "delete from rows where n > 100");
    kill_primary(&first);
    kill_primary(&clone);
    query(&into, "insert into rows values(0, 'of the clone')");
    // After this event the source may be stopped. Other events concern the killed process.
    clone.wait_until_copied();
    assert!(status(&into)["copied"].is_null());
    assert_eq!(query(&home, "select count(*) from rows"), "100");
    // A clone finishes copying before it stops, because the source may later discard its pages.
    let ended = directory("clone-ended");
    let second = Up::run(&ended, &["pg", "clone", text(&ended), "--json", "--dir", text(&home)]);
    assert_eq!(second.next_event()["event"], "open");
    let mut down = Process::start(&["down", "--dir", text(&ended)]);
    let mut printed = BufReader::new(down.0.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(printed.any(|line| line.contains("waiting for the clone to finish copying")));
    // A failover does not end the wait.
    let file = second.file();
    let primary = Reports::ask(&file).primary().map(|primary| primary.writer);
    let writer = file.writers().find(|writer| Some(&writer.name) == primary.as_ref());
    writer.iter().for_each(|writer| signal("-KILL", writer.pid));
    let printed = Vec::from_iter(printed);
    assert!(down.0.wait().unwrap().success(), "{printed:?}");
    assert!(clones::origin(&ended).unwrap().is_none(), "stopped before it was copied");
    drop(second);
    first.down();
    let second = Up::start_as(&ended, &reserved_ports().each_ref().map(String::as_str));
    assert_eq!(query(&ended, "select count(*) from rows"), "100");
    second.down();
    query(&into, "delete from rows where n = 0");
    assert_eq!(sum(&into), expected);
    succeed(&["down", "--dir", text(&into)]);
    drop(clone);
    let again = Up::start_as(&into, &reserved_ports().each_ref().map(String::as_str));
    assert_eq!(sum(&into), expected);
    let printed = fail(&["pg", "clone", text(&into), "--dir", text(&home)]);
    assert!(printed.contains("is not running"), "{printed}");
    again.down();
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_stopped_clone_starts_again_with_its_commits() {
    require::postgres();
    let origin = Up::start_as(&directory("cloned-stopped"), &["--postgres"]);
    let (home, into) = (origin.directory.clone(), directory("clone-stopped"));
    query(&home, MANY_ROWS);
    let expected = sum(&home);
    let clone = Up::run(&into, &["pg", "clone", text(&into), "--json", "--dir", text(&home)]);
    assert_eq!(clone.next_event()["event"], "open");
    query(&into, "create table own as select 42");
    succeed(&["down", "--now", "--dir", text(&into)]);
    drop(clone);
    assert!(clones::origin(&into).unwrap().is_some(), "the copy finished too early");
    query(&home, "truncate rows");
    // No node has the clone's pages any more.
    origin.down();
    let clone = Up::start_as(&into, &reserved_ports().each_ref().map(String::as_str));
    assert_eq!((query(&into, "table own").as_str(), sum(&into)), ("42", expected));
    wait_for_copy("the clone is complete", || clones::origin(&into).unwrap().is_none());
    clone.down();
    let history = home.join("history");
    let listed = succeed(&["backup", "list", "--json", "--from", text(&history)]).stdout;
    assert!(!String::from_utf8(listed).unwrap().contains("copy-"), "its snapshot is left");
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn a_clone_without_a_snapshot_is_copied_before_it_commits() {
    require::postgres();
    let flags = ["--postgres", "--backtrack-window", "off"];
    let origin = Up::start_as(&directory("cloned-unarchived"), &flags);
    let (home, into) = (origin.directory.clone(), directory("clone-unarchived"));
    query(&home, MANY_ROWS);
    let clone = Up::run(&into, &["pg", "clone", text(&into), "--json", "--dir", text(&home)]);
    assert_eq!(clone.next_event()["event"], "open");
    assert!(clones::origin(&into).unwrap().is_none(), "it opened before it was copied");
    assert_eq!(sum(&into), sum(&home));
    clone.down();
    origin.down();
}
