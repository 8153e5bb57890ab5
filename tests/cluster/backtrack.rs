//! Backtracking a volume to an earlier commit, and undoing it.
#![allow(clippy::unwrap_used, clippy::panic, missing_docs)]

use std::time::Duration;

use quorate_core::id::{PageId, Position};
use quorate_core::lsn::Lsn;
use quorate_trials::launcher::Cluster;
use quorate_volume::client::{Client, ClientError};
use quorate_volume::cluster_file::ClusterFile;
use quorate_volume::volume::PageImage;
use quorate_wire::consistency::Consistency;
use quorate_wire::wire::client::ClientRefusal;

use crate::support::cluster::Up;
use crate::support::{PROGRAM, TIMEOUT, signal, unused_path};

fn write(client: &mut Client, page: u64, text: &str) -> Lsn {
    let image = PageImage { page: PageId::new(page), bytes: text.into() };
    client.write_now(&[image]).unwrap().cpl
}

fn read(client: &mut Client, page: u64) -> String {
    let version = client.read_now(PageId::new(page), Consistency::Strict).unwrap();
    String::from_utf8(version.bytes).unwrap()
}

fn refusal(error: ClientError) -> ClientRefusal {
    if let ClientError::Refused(refusal) = error {
        return refusal;
    }
    panic!("{error}")
}

#[test]
fn a_backtrack_can_be_undone_until_the_next_write() {
    let directory = unused_path("backtrack");
    let mut cluster = Cluster::start_with_writer(PROGRAM.as_ref(), &directory).unwrap();
    let file = ClusterFile::load(&directory).unwrap().unwrap();
    let connect = || Client::connect(file.writer.address, &cluster.access(), TIMEOUT).unwrap();
    let mut client = connect();
    let first = write(&mut client, 1, "one");
    let second = write(&mut client, 1, "two");
    let third = write(&mut client, 2, "three");

    let (epoch, point) = client.backtrack_now(first).unwrap();
    assert_eq!((epoch.counter(), point.lsn()), (2, first));
    assert_eq!((read(&mut client, 1).as_str(), read(&mut client, 2).as_str()), ("one", ""));
    // Forward, to any abandoned commit.
    assert_eq!(client.backtrack_now(second).unwrap().1.lsn(), second);
    assert_eq!((read(&mut client, 1).as_str(), read(&mut client, 2).as_str()), ("two", ""));
    assert_eq!(client.backtrack_now(third).unwrap().1.lsn(), third);
    assert_eq!((read(&mut client, 1).as_str(), read(&mut client, 2).as_str()), ("two", "three"));
    let beyond = Lsn::new(third.get() + 1);
    assert_eq!(refusal(client.backtrack_now(beyond).unwrap_err()), ClientRefusal::PointAhead);

    // A backtrack works with two nodes down, and they catch up later.
    let dead: Vec<Position> = cluster.positions().take(2).collect();
    dead.iter().for_each(|position| cluster.kill(*position).unwrap());
    assert_eq!(client.backtrack_now(first).unwrap().1.lsn(), first);
    let other = write(&mut client, 2, "other");
    assert_eq!(refusal(client.backtrack_now(third).unwrap_err()), ClientRefusal::PointAhead);
    for position in dead {
        cluster.restart(position).unwrap();
    }
    cluster.wait_level(other, TIMEOUT).unwrap();
    assert_eq!((read(&mut client, 1).as_str(), read(&mut client, 2).as_str()), ("one", "other"));
}

#[test]
#[ignore = "system: waits for a timeout"]
fn a_stalled_writer_drops_the_backtrack_of_a_client_that_has_left() {
    let up = Up::start(&unused_path("backtrack-abandoned"));
    let file = up.file();
    let mut client = up.client();
    let first = write(&mut client, 1, "one");
    write(&mut client, 1, "two");
    let mut impatient = file.connect(Duration::from_secs(2)).unwrap();
    signal("-STOP", file.writer.pid);
    impatient.backtrack_now(first).unwrap_err();
    drop(impatient);
    signal("-CONT", file.writer.pid);

    // The point is located within the round trips of these writes.
    write(&mut client, 2, "later");
    write(&mut client, 3, "last");
    assert_eq!(read(&mut client, 1), "two");
    assert_eq!(client.backtrack_now(first).unwrap().1.lsn(), first);
    up.down();
}
