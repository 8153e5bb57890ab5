//! Backups that several machines must refuse.

use std::path::Path;
use std::process::Command;

use quorate_backup::layer::{Kind, Layer, Point, Timing};
use quorate_backup::repository::Repository;
use quorate_backup::settings::{BackupSettings, Location};
use quorate_backup::upload::Upload;
use quorate_core::lsn::Lsn;

use super::deployment::{Deployment, configure, install};
use crate::support::cluster::Up;
use crate::support::machines::{Family, output_of, start_network};
use crate::support::postgres::query;
use crate::support::{PROGRAM, directory, require, text, wait_long_until};

fn assert_init_is_refused(deployment: &Deployment, cause: &str) {
    deployment.wait_until_founded();
    let refusal = output_of(&mut deployment.shell("! quorate pg init 2>&1"));
    assert!(refusal.contains(cause), "{refusal}");
    wait_long_until("the cluster waits for another `pg init`", || {
        deployment.json("pg status")["is_stopped"] == true
    });
}

#[test]
#[ignore = "system: needs PostgreSQL, FUSE, root and dnsmasq"]
fn a_backtrack_without_the_repository_and_a_start_without_disks_are_refused() {
    // Each machine has a directory of its own there.
    let tables = "\n[backup]\nurl = \"/var/lib/share\"\n";
    let mut deployment = Deployment::start_with("machines-share", Family::V4, tables);
    wait_long_until("the backup has a restore point", || {
        deployment.json("pg status")["archive"]["newest"].is_object()
    });
    deployment.quorate("backup snapshot first");
    let started = || deployment.client().query("select pg_postmaster_start_time()");
    let before = started();
    let refusal = output_of(&mut deployment.shell("! quorate pg backtrack --snapshot first 2>&1"));
    assert!(refusal.contains("cannot open the backup"), "{refusal}");
    assert_eq!(started(), before);

    let owner = deployment.machines[deployment.primary()].clone();
    deployment.services.iter_mut().for_each(|service| service.take().unwrap().stop());
    owner.run("cp -a /var/lib/share share");
    for index in 0..3 {
        let machine = &deployment.machines[index];
        machine.run("rm -rf /var/lib/share; find /var/lib/quorate -mindepth 1 -delete");
        owner.copy("share", machine, "/var/lib/share");
        deployment.restart_service(index);
    }
    assert_init_is_refused(&deployment, "the volume is empty, but");
}

/// Writes a backup with the layers of two copies, and returns an LSN that both have. It lies in an
/// old hour, and the stored catalog has only the first copy.
fn merged_backup(home: &Path, backup: &Path) -> Lsn {
    let open = || Repository::open(&BackupSettings::new(Location::Directory(backup.into())));
    let count = || open().and_then(|it| it.catalog()).map_or(0, |it| it.layers().len());
    for offset in ["-4h", "-2h", "+0"] {
        let mut command = Command::new(require::program("faketime"));
        command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1").args(["-m", "-f", offset, PROGRAM]);
        command.args(["up", "--json", "--postgres=0", "--readers-port=0", "--dir", text(home)]);
        command.args(["--backup", text(backup)]);
        let up = Up::spawn(home, command);
        wait_long_until("the backup has several layers", || {
            query(home, "select txid_current()");
            count() >= 3
        });
        up.down();
    }
    let repository = open().unwrap();
    let catalog = repository.catalog().unwrap();
    let is_old = |layer: &&Layer| layer.timing.last < quorate_backup::now() - 3 * 3_600_000;
    let own = catalog.layers().iter().rfind(is_old).unwrap();
    let (mut from, mut time) = (own.from, own.timing.last);
    for lsn in (own.to.lsn.get() - 2..own.to.lsn.get() + 2).map(Lsn::new) {
        time += 1000;
        let timing = Timing { previous: from.lsn, first: time, last: time };
        let layer = Layer::new(from, Point { lsn, writer: 2 }, timing);
        Upload::new(&repository, layer, &|_| false).unwrap().finish(Kind::Exact).unwrap();
        from = layer.to;
    }
    own.to.lsn
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root, dnsmasq and faketime"]
fn machines_do_not_restore_an_lsn_that_two_merged_copies_have() {
    require::postgres();
    let backup = directory("machines-merged-backup");
    let lsn = merged_backup(&directory("machines-merged-origin"), &backup);
    let mut network = start_network("machines-merged", Family::V4);
    let machines = ["db1", "db2", "db3"].map(|name| network.add(name));
    let operator = network.add("operator");
    for machine in &machines {
        output_of(Command::new("cp").arg("-a").arg(&backup).arg(machine.path("/var/lib/share")));
    }
    let tables = format!("\n[restore]\nto = \"{lsn}\"\nfrom.url = \"/var/lib/share\"\n");
    configure(&operator, "cluster", &machines, &tables);
    let services = install(&operator, "cluster", &machines);
    let deployment = Deployment { network, machines, services, operator };
    assert_init_is_refused(&deployment, "several copies");
}
