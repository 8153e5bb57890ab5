//! A volume that a crash loop has brought close to the limit of its history.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use quorate_cluster::cluster::Cluster;
use quorate_core::epoch::VolumeEpoch;
use quorate_core::geometry::Limits;
use quorate_core::id::{InstanceId, PageId, PgId};
use quorate_core::lsn::Lsn;
use quorate_core::message::{Install, ToSegment};
use quorate_core::truncation::{History, TruncationRange};
use quorate_volume::client::Client;
use quorate_wire::consistency::Consistency;
use quorate_wire::identity::CertifiedRole;
use quorate_wire::wire::{self, Envelope, Hello};

use super::backoff::Writer;
use super::permissions::{ask, credentials, writer};
use crate::support::{PROGRAM, TIMEOUT, directory, image, position, require, text, wait_until};

/// Where the writers of `075f0a9c` give up.
const RANGES: u64 = 65_536 - 1024;

/// Returns the history after openings that wrote nothing beyond `end`, which the `first` one wrote.
fn crash_loop(first: VolumeEpoch, end: Lsn) -> History {
    let limit = Limits::DEFAULT.allocation_max;
    let mut ranges = vec![TruncationRange::new(first, Lsn::ZERO, Lsn::new(limit)).unwrap()];
    ranges.extend((2..=RANGES).map(|counter| {
        let epoch = VolumeEpoch::new(counter, InstanceId::new(7));
        TruncationRange::new(epoch, end, end.plus((counter - 1) * limit).unwrap()).unwrap()
    }));
    wire::decode_value(&wire::encode_value(&ranges).unwrap()).unwrap()
}

#[test]
#[ignore = "long: needs QUORATE_TEST_RELEASED"]
fn an_upgrade_of_all_nodes_cures_a_nearly_full_history() {
    let released = require::variable("QUORATE_TEST_RELEASED");
    let root = directory("long-history");
    let program = directory("long-history-program").join("quorate");
    symlink(&released, &program).unwrap();
    let mut cluster = Cluster::start(&program, &root).unwrap();
    let own = Writer::configure(&cluster, &root.join("own"), false);
    let open = |cluster: &Cluster| {
        let process = own.start();
        own.wait_open(cluster, 0);
        (Client::connect(own.listen, &cluster.access(), TIMEOUT).unwrap(), process)
    };
    let all_have = |cluster: &Cluster, epoch| {
        let has_it = |node| cluster.status(node).is_ok_and(|status| status.history == epoch);
        wait_until("all nodes have the history", || cluster.positions().all(has_it));
    };
    let reopen = |cluster: &Cluster| {
        let (mut client, _process) = open(cluster);
        assert_eq!(client.read_now(PageId::new(1), Consistency::Strict).unwrap().bytes, b"data");
        all_have(cluster, client.welcome().epoch);
        cluster.status(position(0)).unwrap().history_ranges
    };
    let run_old_writer = || {
        let mut old = Command::new("timeout");
        old.arg("10").arg(&released).args(["writer", "--config", text(&own.config)]);
        String::from_utf8(old.output().unwrap().stderr).unwrap()
    };

    let (mut client, process) = open(&cluster);
    let end = client.write_now(&[image(1, b"data")]).unwrap().cpl;
    let history = crash_loop(client.welcome().epoch, end);
    drop(process);
    let (volume, group, epoch) = (cluster.volume(), PgId::new(0), history.epoch());
    let membership = cluster.status(position(0)).unwrap().membership.adopted_by(epoch);
    let install = Install { group, history, end, tip: None, membership };
    let install = Envelope::ToSegment(ToSegment::Install(install));
    let transport = credentials(&root.join("certificates"), volume, CertifiedRole::Writer);
    for (position, address) in cluster.positions().zip(cluster.addresses()) {
        ask(
            *address,
            &transport,
            Hello { volume, group, position, role: writer() },
            Some(&install),
        );
    }
    all_have(&cluster, epoch);
    let refusal = run_old_writer();
    assert!(refusal.contains("history of openings is full"), "{refusal}");

    fs::remove_file(&program).unwrap();
    symlink(PROGRAM, &program).unwrap();
    for node in cluster.positions() {
        assert!(reopen(&cluster) > RANGES, "it was cut before {node} was upgraded");
        cluster.kill(node).unwrap();
        cluster.restart(node).unwrap();
    }
    assert!(reopen(&cluster) < 128);

    let before = cluster.status(position(0)).unwrap();
    run_old_writer();
    let after = cluster.status(position(0)).unwrap();
    assert!(after.promised > before.promised && after.history == before.history);
    assert!(reopen(&cluster) < 128);
}
