//! A repository with a week of restore points. The proxy lists their names, and no test reads them.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use std::{fs, thread};

use quorate_backup::layer::{Layer, Point, Timing};
use quorate_core::lsn::Lsn;
use quorate_spec::restore::WallTime;

use super::{Database, URL};
use crate::support::s3::S3;
use crate::support::s3_proxy::{Request, Response};
use crate::support::{fail, require, succeed, wait_for_copy};

const POINTS: u64 = 604_800;

/// A time in 2020, in Unix milliseconds.
const START: i64 = 1_600_000_000_000;

const OLD_LAYERS: &str = "shop/layers/2020-";

/// Returns the names that `writer` would have written, sorted.
fn names(writer: u64) -> Vec<String> {
    let point = |lsn| if lsn == 0 { Point::EMPTY } else { Point { lsn: Lsn::new(lsn), writer } };
    let mut names = Vec::new();
    for lsn in 1..=POINTS {
        let last = START + lsn.cast_signed() * 1000;
        let timing = Timing { previous: Lsn::new(lsn - 1), first: last - 800, last };
        for (level, length) in [(0, 1), (1, 256), (2, 256 * 256)] {
            if level == 0 || (lsn > 1 && lsn % length == 1) {
                let layer = Layer::new(point(lsn - length), point(lsn), timing);
                let id = lsn * 4 + u64::from(level);
                names.push(format!("shop/{}", Layer { level, id, ..layer }.name()));
            }
        }
    }
    names.sort();
    names
}

fn respond(names: &[String], request: &Request) -> Response {
    let prefix = request.parameter("prefix").unwrap_or_default();
    if prefix.starts_with(OLD_LAYERS) {
        let after = request.parameter("continuation-token").or(request.parameter("start-after"));
        let after = after.unwrap_or_else(|| prefix.clone());
        let later = &names[names.partition_point(|name| *name <= after)..];
        let page =
            Vec::from_iter(later.iter().take_while(|name| name.starts_with(&prefix)).take(1001));
        let next = page
            .get(1000)
            .map(|_| format!("<NextContinuationToken>{}</NextContinuationToken>", page[999]));
        let object = "<Size>900</Size><LastModified>2020-09-13T12:00:00Z</LastModified>";
        let objects = page
            .iter()
            .take(1000)
            .map(|name| format!("<Contents><Key>{name}</Key>{object}</Contents>"));
        let body = String::from_iter(objects.chain(next));
        return Response::new(200, format!("<ListBucketResult>{body}</ListBucketResult>"));
    }
    let mut response = request.forward();
    if prefix == "shop/layers/" {
        let mut hours = Vec::from_iter(
            names.iter().step_by(100).map(|name| &name[..=name.rfind('/').unwrap()]),
        );
        hours.dedup();
        let hours = hours
            .iter()
            .map(|hour| format!("<CommonPrefixes><Prefix>{hour}</Prefix></CommonPrefixes>"));
        let hours = String::from_iter(hours) + "<CommonPrefixes>";
        response.body =
            String::from_utf8_lossy(&response.body).replacen("<CommonPrefixes>", &hours, 1).into();
    }
    response
}

/// Returns the peak memory of the active writer, in MB.
fn peak_memory(database: &Database) -> u64 {
    let active = database.up.status()["writer"]["name"].clone();
    let pid =
        database.up.file().writers().find(|writer| active == writer.name).unwrap().pid.unwrap();
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() * 1024 / 1_000_000
}

#[test]
#[ignore = "long: is slow, and needs PostgreSQL, FUSE and SeaweedFS"]
fn a_week_of_restore_points_costs_few_requests_and_little_memory() {
    require::postgres();
    let mut s3 = S3::start("backup-week-s3");
    let proxy = s3.add_proxy();
    let database = Database::start("week", &["--backtrack-window=0s"]);
    while database.up.status()["writer"]["vdl"].as_u64() < Some(POINTS + 1000) {
        database.prepare_takeover();
        database.succeed(&["pg", "switch"]);
    }
    let flags = s3.flags("backup-");
    let flags: Vec<&str> = flags.iter().map(String::as_str).chain(["--backup", URL]).collect();
    let database = database.restart(&flags);
    database.wait_until_archived();
    // No other writer's layers may lie between those of this one.
    let writer = database.up.writer()["epoch"]["instance"].as_str().unwrap().parse().unwrap();
    let database = database.restart(&[]);
    database.wait_until_archived();
    let baseline = peak_memory(&database);
    let home = database.home.clone();
    database.up.down();

    let requests = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&requests);
    let names = names(writer);
    proxy.handle(move |request| {
        counted.fetch_add((!request.has_pages()).into(), Ordering::SeqCst);
        thread::sleep(Duration::from_millis(100));
        respond(&names, request)
    });
    let count = |what: &str, act: &mut dyn FnMut()| {
        requests.store(0, Ordering::SeqCst);
        act();
        println!("{what}: {} catalog requests", requests.load(Ordering::SeqCst));
        assert!(requests.load(Ordering::SeqCst) < 50);
    };
    // The first writer lists everything, as after an upgrade.
    let mut database = Database::start_in(&home, &[]);
    for writer in ["first", "next"] {
        wait_for_copy("it has attached", || {
            database.archive()["bytes"].as_u64() > Some(POINTS * 900)
        });
        database.wait_until_archived();
        let grown = peak_memory(&database).saturating_sub(baseline);
        println!("the {writer} writer takes {grown} MB more than {baseline} MB");
        assert!(grown < 50);
        database = database.restart(&[]);
    }
    database.wait_until_archived();
    count("snapshot", &mut || drop(database.succeed(&["backup", "snapshot", "late"])));
    database.up.down();

    let flags = s3.flags("");
    let flags: Vec<&str> = flags.iter().map(String::as_str).chain(["--from", URL]).collect();
    count("list", &mut || {
        let printed = succeed(&[&["backup", "list"], &flags[..]].concat()).stdout;
        let end = WallTime(START + POINTS.cast_signed() * 1000).to_string();
        let printed = String::from_utf8_lossy(&printed);
        assert!(printed.contains(&end), "{end}: {printed}");
    });
    let mut restored = None;
    count("restore", &mut || restored = Some(Database::restore("week-restored", &s3, URL, &[])));
    restored.unwrap().up.down();
    let middle = WallTime(START + 300_000_000).to_string();
    let printed = fail(&[&["backup", "verify", "--to", &middle], &flags[..]].concat());
    assert!(printed.contains("(LSN 300000)"), "{printed}");
}
