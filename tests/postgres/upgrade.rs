//! Upgrades from a release: opens what released builds recorded with `tests/golden/record`.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

mod recording;

use std::fs;

use serde_json::Value;

use self::recording::Recording;
use crate::support::machines::Service;
use crate::support::wait_long_until;

const EVENTS: &str = "select count(*) from events";

#[test]
#[ignore = "system: needs root, PostgreSQL and FUSE"]
fn recorded_local_clusters_open_and_backtrack() {
    for mut recording in Recording::all("cluster", "quorate-data") {
        recording.write_password("quorate-data");
        let up = recording.start("up", "quorate up --postgres");
        recording.wait_until_healthy();
        // The first release's recording has an unknown password, and no history.
        recording.run("pg password");
        recording.verify(&recording.file("checksums.txt").unwrap());
        let written = recording.write();
        wait_long_until("the migration is printed", || up.log().contains("pg_hba.conf migrated"));
        up.stop();

        let up = recording.start("up", "quorate up --listen 0.0.0.0");
        recording.wait_until_healthy();
        recording.verify(&written);
        recording.check_remote_clients();
        if let Some(time) = recording.file("history-time") {
            assert!(recording.observe("members").as_array().unwrap().len() > 1);
            recording.run(&format!("pg backtrack --to '{time}'"));
            recording.verify(&recording.file("history-checksums.txt").unwrap());
            recording.check_remote_clients();
        }
        up.stop();
    }
}

#[test]
#[ignore = "system: needs root, PostgreSQL and FUSE"]
fn recorded_machines_open_and_switch_over() {
    const PAGE: &str = "http://127.0.1.1:7400";
    const API: &str = "--cacert cluster/certificates/ca.pem \
                       --cert cluster/operator/certificates/operator.pem https://127.0.1.1:7443";
    for mut recording in Recording::all("machines", ".") {
        recording.write_password("cluster");
        recording.run("configure --into cluster");
        recording.target = "--config cluster/operator/quorate.toml";
        let services = ["machine1", "machine2", "machine3"].map(|name| {
            let command = format!(
                "QUORATE_RUNTIME_DIR=/run/{name} quorate serve --machine {name} --dir {name} \
                 --config cluster/server/quorate.toml"
            );
            recording.start(name, &command)
        });
        wait_long_until("the machines respond", || recording.try_run("pg start").status.success());
        recording.wait_until_healthy();
        recording.verify(&recording.file("machines-checksums.txt").unwrap());
        let written = recording.write();
        recording.run("pg switch --to machine2");
        recording.wait_until_healthy();
        recording.verify(&written);
        recording.wait_for_replica(&recording.query(EVENTS));

        recording.observe_when("pg status", |status| status["oldest"].is_object());
        recording
            .observe_when("status", |status| status["postgres"]["replicas"][0]["lag_ms"].is_u64());
        for route in
            ["import", "members", "missing", "operations", "regions", "replicas", "version"]
        {
            recording.observe_route(API, &format!("/v1/{route}"));
        }
        wait_long_until("the console has a history", || {
            recording.query("insert into events (phase) values ('load')");
            let console: Value = recording.observe_route(PAGE, "/console.json").parse().unwrap();
            let fields =
                ["transactions", "replica_transactions", "replica_lag_ms", "commit_p99_ms"];
            let is_complete = |point: &Value| fields.iter().all(|field| point[field].is_number());
            console["history"].as_array().unwrap().iter().any(is_complete)
        });
        recording.observe_route(PAGE, "/ready");
        recording.observe("pg stop");
        services.into_iter().for_each(Service::stop);
        recording.interface.check("machines.txt");
    }
}

/// The other recordings are so small that all their pages are still in the nodes' logs.
#[test]
#[ignore = "long: needs root and FUSE"]
fn recorded_page_stores_open() {
    for recording in Recording::all("store", "quorate-data") {
        let machine = &recording.machine;
        let count = |command: &str| machine.run(command).lines().count();
        let old_stores = count("find quorate-data -name pages.redb");
        assert!(old_stores == 6 || count("find quorate-data -name 'store.*.pages'") >= 6);
        let up = recording.start("up", "quorate up");
        wait_long_until("it runs", || recording.try_run("read 0").status.success());
        recording.run("scrub");
        let converted = "sed -n '/converting the page store/p' quorate-data/*/messages.txt";
        assert_eq!(count(converted), old_stores);
        let mount = recording.start("mount", "quorate mount files");
        let is_mounted = || machine.shell("mountpoint -q files").status().unwrap().success();
        wait_long_until("it is mounted", is_mounted);
        let checksum = machine.run("sha256sum files/large");
        assert_eq!(Some(checksum), recording.file("store-checksums.txt"));
        mount.stop();
        up.stop();
    }
}

#[test]
#[ignore = "system: needs root, PostgreSQL and FUSE"]
fn recorded_clones_finish_their_copy() {
    for mut recording in Recording::all("clone", ".") {
        let is_incomplete = recording.machine.path("clone/clone.json");
        assert!(is_incomplete.exists());
        recording.write_password("quorate-data");
        recording.write_password("clone");
        let origin = recording.start("origin", "quorate up");
        recording.wait_until_healthy();
        let clone = recording.start("clone", "quorate up --dir clone");
        wait_long_until("the clone is fully copied", || !is_incomplete.exists());
        recording.verify(&recording.file("origin-checksums.txt").unwrap());
        origin.stop();
        recording.target = "--dir clone";
        recording.wait_until_healthy();
        recording.verify(&recording.file("clone-checksums.txt").unwrap());
        clone.stop();
    }
}

/// The recording has no private keys. This gives each region a new certificate authority, and
/// changes nothing else in what the regions know of each other.
fn replace_authorities(recording: &Recording, regions: [&str; 2]) {
    let read = |path: &str| fs::read_to_string(recording.machine.path(path)).unwrap();
    for region in regions {
        recording.run(&format!("certify --dir {region}"));
    }
    for region in regions {
        let path = format!("{region}/regions.toml");
        let mut text = read(&path);
        let recorded: toml::Table = text.parse().unwrap();
        for member in recorded["regions"].as_array().unwrap() {
            let new = read(&format!("{}/certificates/ca.pem", member["name"].as_str().unwrap()));
            text = text.replace(member["authority"].as_str().unwrap(), &new);
        }
        recording.machine.write(&path, &text);
    }
}

#[test]
#[ignore = "system: needs root, PostgreSQL and FUSE"]
fn recorded_regions_resume_their_replication() {
    for mut recording in Recording::all("regions", ".") {
        replace_authorities(&recording, ["east", "west"]);
        let [east, west] = [("east", 7400), ("west", 7401)].map(|(name, port)| {
            recording.write_password(name);
            recording.start(name, &format!("quorate up --dir {name} --page 127.0.0.1:{port}"))
        });
        recording.target = "--dir east";
        recording.wait_until_healthy();
        recording.verify(&recording.file("regions-checksums.txt").unwrap());
        let written = recording.write();
        let events = recording.query(EVENTS);
        recording.run("region set west --max-loss 1m");
        recording.observe_when("region status", |status| {
            let peer = &status["regions"][0];
            peer["state"] == "streaming" && peer["is_bounded"] == true && peer["lag_ms"].is_u64()
        });
        recording.observe("status");
        wait_long_until("the metrics have the bound", || {
            let metrics = recording.observe_route("http://127.0.0.1:7400", "/metrics");
            metrics.contains("quorate_region_max_loss_seconds{")
        });

        recording.target = "--dir west";
        recording.wait_for_replica(&events);
        recording.observe_when("region status", |status| {
            status["last_commit"].is_string() && status["max_loss_seconds"].is_u64()
        });
        recording.target = "--dir east";
        recording.observe("region switchover west");
        east.stop();
        recording.target = "--dir west";
        recording.verify(&written);
        west.stop();
        recording.interface.check("regions.txt");
    }
}

/// Restores the recorded repository into the default cluster directory, and waits for all pages.
fn restore(recording: &mut Recording, name: &str, point: &str) -> Service {
    recording.machine.run("rm -rf quorate-data");
    let command = format!("quorate backup restore quorate-data --from repository --json {point}");
    let mut service = recording.start(name, command.trim_end());
    wait_long_until("the restore is complete", || {
        assert!(service.exit_status().is_none(), "{}", service.log());
        let log = service.log();
        log.contains(r#""whole""#) && log.contains(r#""open""#) && log.ends_with('\n')
    });
    for event in service.log().lines().filter(|line| line.starts_with('{')) {
        recording.interface.json("backup restore", "$", &event.parse().unwrap());
    }
    recording.write_password("quorate-data");
    recording.run("pg password");
    service
}

#[test]
#[ignore = "system: needs root, PostgreSQL and FUSE"]
fn recorded_backups_restore() {
    for mut recording in Recording::all("backup", "repository") {
        recording.observe("backup list --from repository");
        recording.observe("backup verify --from repository");
        for (name, point) in [("snapshot", "--snapshot earlier"), ("backup", "")] {
            let service = restore(&mut recording, name, point);
            recording.verify(&recording.file(&format!("{name}-checksums.txt")).unwrap());
            service.stop();
        }

        // These settings add fields and metrics that no other recording has.
        let options = "--backup ./next --size 1cpu,1GB --pause-after 1h --page 127.0.0.1:7400";
        let up = recording.start("up", &format!("quorate up {options}"));
        recording.wait_until_healthy();
        recording.write();
        recording.observe_when("pg status", |status| {
            [&status["archive"]["newest"], &status["instance"], &status["usage"]]
                .into_iter()
                .all(Value::is_object)
        });
        for command in
            ["backup snapshot new", "backup delete-snapshot new", "pg resize 2cpu,1GB", "status"]
        {
            recording.observe(command);
        }
        wait_long_until("the metrics have the backup", || {
            let metrics = recording.observe_route("http://127.0.0.1:7400", "/metrics");
            metrics.contains("\nquorate_backup_available_seconds ")
        });
        up.stop();
        recording.interface.check("backup.txt");
    }
}
