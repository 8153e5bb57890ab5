//! A volume that is close to the limit of its history.
#![allow(clippy::indexing_slicing, clippy::unwrap_used)]

use std::path::Path;

use quorate_core::epoch::VolumeEpoch;
use quorate_core::geometry::Limits;
use quorate_core::id::{InstanceId, PageId, PgId};
use quorate_core::lsn::Lsn;
use quorate_core::message::{Install, ToSegment};
use quorate_core::truncation::{History, TruncationRange};
use quorate_status::cluster_status::examine;
use quorate_trials::launcher::Cluster;
use quorate_volume::client::Client;
use quorate_volume::cluster_file::ClusterFile;
use quorate_wire::consistency::Consistency;
use quorate_wire::identity::CertifiedRole;
use quorate_wire::wire::{self, Envelope, Hello};

use super::backoff::Writer;
use super::permissions::{ask, credentials, writer};
use crate::support::cluster::Up;
use crate::support::postgres::{Psql, query, restore_point};
use crate::support::{
    PROGRAM, TIMEOUT, directory, fail, free_port, image, position, require, run, text, wait_until,
};

/// Where the writers of `075f0a9c` give up.
const RANGES: u64 = 65_536 - 1024;

/// Gives the nodes a history of `count` openings, of which only the `first` has left records, up to
/// `end`. `range` returns each later one from its epoch and its last LSN.
fn install_history(
    (cluster, root): (&Cluster, &Path),
    (first, end): (VolumeEpoch, Lsn),
    count: u64,
    range: impl Fn(VolumeEpoch, Lsn) -> Option<TruncationRange>,
) {
    let limit = Limits::DEFAULT.allocation_max;
    let mut ranges = vec![TruncationRange::new(first, Lsn::ZERO, Lsn::new(limit)).unwrap()];
    ranges.extend((2..=count).map(|counter| {
        let epoch = VolumeEpoch::new(counter, InstanceId::new(7));
        range(epoch, end.plus((counter - 1) * limit).unwrap()).unwrap()
    }));
    let history: History = wire::decode_value(&wire::encode_value(&ranges).unwrap()).unwrap();
    let (volume, group, epoch) = (cluster.volume(), PgId::new(0), history.epoch());
    let membership = cluster.status(position(0)).unwrap().membership.adopted_by(epoch);
    let install = Install { group, history, end, tip: None, membership };
    let install = Envelope::ToSegment(ToSegment::Install(install));
    let transport = credentials(&root.join("certificates"), volume, CertifiedRole::Writer);
    for (position, address) in cluster.positions().zip(cluster.addresses()) {
        let hello = Hello { volume, group, position, role: writer() };
        ask(*address, &transport, hello, Some(&install));
    }
    wait_for_history(cluster, epoch);
}

fn wait_for_history(cluster: &Cluster, epoch: VolumeEpoch) {
    let has_it = |node| cluster.status(node).is_ok_and(|status| status.history == epoch);
    wait_until("all nodes have the history", || cluster.positions().all(has_it));
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn no_operation_stops_a_primary_that_no_writer_could_replace() {
    require::postgres();
    let home = directory("full-history");
    let up = Up::start_as(&home, &["--postgres"]);
    query(&home, "create table kept as select 1 id");
    let first = up.client().welcome().epoch;
    up.down();

    // No cut drops a backtrack.
    let file = ClusterFile::load(&home).unwrap().unwrap();
    let cluster = Cluster::start(PROGRAM.as_ref(), &home).unwrap();
    let scls = cluster.positions().map(|node| cluster.status(node).unwrap().scl.lsn());
    let end = scls.max().unwrap();
    let backtrack = |epoch, through| TruncationRange::backtrack(epoch, end, through, through);
    install_history((&cluster, &home), (first, end), 65_536 - 512, backtrack);
    cluster.end(TIMEOUT).unwrap();
    file.save(&home).unwrap();

    let up = Up::start_as(&home, &["--postgres"]);
    let mut session = Psql::connect(&home);
    let point = restore_point(&home, "insert into kept values (2)");
    wait_until("the standby writer is reported as unable to take over", || {
        let standby = &up.status()["others"][0];
        standby["stands_by"] == false && standby["problem"].to_string().contains("too full")
    });
    for operation in [&["pg", "switch"][..], &["pg", "backtrack", "--to", &point]] {
        let printed = fail(&[operation, &["--dir", text(&home)]].concat());
        assert_eq!(session.query("select max(id) from kept").as_deref(), Some("2"), "{printed}");
        assert!(printed.contains("history is too full"), "{printed}");
    }
    let verdict = &up.status()["verdict"];
    assert_eq!(verdict["mood"], "warn", "{verdict}");
    assert!(verdict["words"].to_string().contains("history is too full"), "{verdict}");
    drop(session);

    // A node that is down lets the history fill, so it must not hide the warning.
    let mut file = up.file();
    file.nodes[0].address = free_port();
    let verdict = examine(&file).verdict;
    assert!(verdict.message.contains("history is too full"), "{verdict:?}");
    up.down();

    let cluster = Cluster::start(PROGRAM.as_ref(), &home).unwrap();
    let printed = run(&["status", "--dir", text(&home)]).stdout;
    let printed = String::from_utf8(printed).unwrap();
    assert!(printed.contains("No active writer: 6 of 6 nodes up, the truncation"), "{printed}");
    assert!(printed.contains("See QuorateHistoryFillsUp"), "{printed}");
    cluster.end(TIMEOUT).unwrap();
}

/// The first releases never shortened a history.
#[test]
#[ignore = "long: is slow"]
fn a_writer_cures_a_nearly_full_history() {
    let root = directory("long-history");
    let cluster = Cluster::start(PROGRAM.as_ref(), &root).unwrap();
    let own = Writer::configure(&cluster, &root.join("own"), false);
    let open = || {
        let process = own.start();
        own.wait_open(&cluster, 0);
        (Client::connect(own.listen, &cluster.access(), TIMEOUT).unwrap(), process)
    };

    let (mut client, process) = open();
    let end = client.write_now(&[image(1, b"data")]).unwrap().cpl;
    let first = client.welcome().epoch;
    drop(process);
    let crash = |epoch, through| TruncationRange::new(epoch, end, through);
    install_history((&cluster, &root), (first, end), RANGES, crash);

    let (mut client, _process) = open();
    assert_eq!(client.read_now(PageId::new(1), Consistency::Strict).unwrap().bytes, b"data");
    wait_for_history(&cluster, client.welcome().epoch);
    assert!(cluster.status(position(0)).unwrap().history_ranges < 128);
}
