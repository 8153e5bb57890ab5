//! Changes that an operator makes to a running machine.

use super::deployment::{BUNDLE, Deployment};
use crate::support::machines::{Family, output_of};
use crate::support::{wait_long_until, wait_until};

#[test]
#[ignore = "system: needs PostgreSQL, FUSE, root and dnsmasq"]
fn the_primary_avoids_a_missing_time_zone_and_leaves_an_emptied_directory() {
    let mut deployment = Deployment::start("machines-mistakes", Family::V4);
    let primary = deployment.primary();
    let other = &deployment.machines[(primary + 1) % 3];
    deployment.client().query("alter database postgres set timezone = 'Europe/Berlin'");
    let third = &deployment.machines[(primary + 2) % 3].name;
    let refusal = other.run(&format!(
        "! quorate serve --config /etc/quorate/quorate.toml --machine {third} \
         --dir /var/lib/second 2>&1"
    ));
    assert!(refusal.contains("its own QUORATE_RUNTIME_DIR"), "{refusal}");
    other.run("mount -t tmpfs tmpfs /usr/share/zoneinfo/Europe");
    let switch = format!("! quorate pg switch --to {} 2>&1", other.name);
    let refusal = output_of(&mut deployment.shell(&switch));
    assert!(refusal.contains("Europe/Berlin"), "{refusal}");
    other.run("umount /usr/share/zoneinfo/Europe");

    // The running processes may create files meanwhile, such as `cluster.toml`.
    deployment.machines[primary]
        .run("cp /var/lib/quorate/cluster.toml /var/lib; rm -rf /var/lib/quorate/* || true");
    let mut service = deployment.services[primary].take().unwrap();
    wait_long_until("the service has exited", || service.exit_status().is_some());
    assert!(!service.exit_status().unwrap().success());
    assert_ne!(deployment.primary(), primary);
    deployment.machines[primary].run("mv /var/lib/cluster.toml /var/lib/quorate");
    deployment.restart_service(primary);
    deployment.wait_until_healthy();
    assert_eq!(deployment.client().query("show timezone"), "Europe/Berlin");
}

#[test]
#[ignore = "system: needs PostgreSQL, FUSE, root and dnsmasq"]
fn disks_that_are_mounted_under_running_services_keep_their_database() {
    let mut deployment = Deployment::start("machines-late-mount", Family::V4);
    deployment.client().query("create table kept as select 7");
    for machine in &deployment.machines {
        let has_history = || machine.shell("ls /var/lib/quorate/*/runs.json").output().unwrap();
        wait_long_until("the disks have a history", || has_history().status.success());
    }
    deployment.machines.iter_mut().for_each(|machine| machine.power_off());
    for index in 0..3 {
        deployment.machines[index].power_on();
        deployment.machines[index].run("mkdir /var/lib/real; mv /var/lib/quorate/* /var/lib/real");
        deployment.restart_service(index);
    }
    deployment.wait_until_founded();
    let status = deployment.json("status");
    assert!(status["overview"]["advice"].as_str().unwrap().contains("pg init"), "{status}");
    let client = format!("psql 'host={} user=postgres' -c ''", deployment.machines[0].host());
    for command in [&client, "quorate pg psql -c ''", "quorate pg start"] {
        let refusal = output_of(&mut deployment.shell(&format!("! {command} 2>&1")));
        assert!(refusal.contains("has no database"), "{command}: {refusal}");
    }
    assert_eq!(deployment.json("status")["writer"]["up"], false);

    // A machine may have lost power before it received its first restore point.
    let sums = "cd /var/lib/real; md5sum metadata.json */vote.json */runs.json $(ls moments.txt)";
    let before = deployment.machines.each_ref().map(|machine| machine.run(sums));
    for machine in &deployment.machines {
        machine.run("mount --bind /var/lib/real /var/lib/quorate");
    }
    for service in deployment.services.iter_mut().flatten() {
        wait_long_until("the service has exited", || service.exit_status().is_some());
    }
    assert_eq!(deployment.machines.each_ref().map(|machine| machine.run(sums)), before);
    (0..3).for_each(|index| deployment.restart_service(index));
    deployment.wait_until_healthy();
    assert_eq!(deployment.client().query("table kept"), "7");
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root and dnsmasq"]
fn old_node_files_under_a_running_service_are_never_used_again() {
    let deployment = Deployment::start("machines-live-revert", Family::V4);
    deployment.quorate("repair --pause");
    let machine = &deployment.machines[(deployment.primary() + 1) % 3];
    let run = |script: &str| {
        machine.run(&format!("cd /var/lib/quorate; node={}; {script}", machine.name))
    };
    let holds =
        |condition: &str| run(&format!("if {condition}; then echo yes; fi")).contains("yes");
    wait_long_until("there is a history", || holds("test -e $node.2/runs.json"));
    // The nodes delete files meanwhile.
    run("mkdir ../old; cp -a --sparse=always $node.? ../old || true");
    deployment.client().query("create table kept as select 7");
    wait_long_until("the histories have advanced", || {
        holds("! cmp -s $node.1/runs.json ../old/$node.1/runs.json")
            && holds("! cmp -s $node.2/runs.json ../old/$node.2/runs.json")
    });

    // The files of one node are replaced, and the whole directory of the other.
    run("cp -a --sparse=always --remove-destination ../old/$node.1 . || true");
    run("mv $node.2 ../new; cp -a --sparse=always ../old/$node.2 .");
    let are_marked = || holds("test -e $node.1/reverted -a -e $node.2/reverted");
    wait_long_until("both are given up", are_marked);
    run("rm $node.1/reverted");
    wait_long_until("the mark is written again", are_marked);
    wait_long_until("the status warns", || {
        deployment.json("status").to_string().contains("went back in time")
    });
    assert_eq!(deployment.client().query("table kept"), "7");
}

#[test]
#[ignore = "system: needs PostgreSQL, FUSE, root and dnsmasq"]
fn a_backtrack_is_refused_until_a_clone_on_another_machine_is_complete() {
    let deployment = Deployment::start("machines-clone-lease", Family::V4);
    let (client, operator) = (deployment.client(), &deployment.operator);
    client.query("create table t(i int, filler char(500)) with (fillfactor = 10)");
    let mut target = None;
    wait_long_until("there is a restore point", || {
        target = deployment.json("pg status")["oldest"]["lsn"].as_u64();
        target.is_some()
    });
    let backtrack = format!("quorate pg backtrack --no-undo --to {}", target.unwrap());
    client.query("insert into t select generate_series(1, 5000), ''");

    let config = format!("--config={BUNDLE}/quorate.toml");
    let clone = operator.start("clone", &["quorate", "pg", "clone", "copy", "--json", &config]);
    wait_until("the clone is starting", || operator.path("copy/a1").exists());
    // It cannot end its lease now.
    clone.signal("STOP");
    let refusal = output_of(&mut deployment.shell(&format!("! {backtrack} 2>&1")));
    clone.signal("CONT");
    assert!(refusal.contains("operator:/") && refusal.contains("still copying"), "{refusal}");

    wait_long_until("the clone is fully copied", || clone.log().contains(r#""event":"whole""#));
    wait_long_until("the backtrack succeeds", || {
        deployment.shell(&backtrack).output().unwrap().status.success()
    });
    assert_eq!(operator.run("quorate pg psql --dir copy -qAtXc 'select count(*) from t'"), "5000");
    clone.stop();
}
