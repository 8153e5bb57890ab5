//! Machines that are lost, lose their disk, freeze or restart.

use super::deployment::{Deployment, HOST_NAME, start_service};
use crate::support::machines::{Family, Machine, Network};
use crate::support::{PROGRAM, directory, require, wait_long_until};

#[test]
#[ignore = "system: needs PostgreSQL, FUSE, root and dnsmasq"]
fn losing_the_machine_of_the_primary_loses_nothing() {
    let mut deployment = Deployment::start("machines-loss", Family::V4);
    let workload = deployment.start_workload();
    for _ in 0..2 {
        let lost = deployment.primary();
        deployment.machines[lost].power_off();
        workload.end_phase(&format!("loss of {}", deployment.machines[lost].name));
        assert_ne!(deployment.primary(), lost);
        deployment.boot(lost);
        deployment.wait_until_healthy();
        workload.end_phase("its return");
    }
    workload.verify();
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root and dnsmasq"]
fn a_standby_that_was_fenced_is_not_taken_for_the_active_writer() {
    let deployment = Deployment::start("machines-fenced", Family::V4);
    let signal = |index: usize, name: &str| {
        deployment.machines[index].run(&format!("pkill -{name} -f '[ ]writer --leashed'"));
    };
    deployment.quorate("pg switch --to db1");
    deployment.wait_until_healthy();
    signal(0, "STOP");
    wait_long_until("the primary has moved", || deployment.primary() != 0);
    let second = deployment.primary();
    signal(0, "CONT");
    wait_long_until("db1 is the only standby", || {
        deployment.service(0).log().contains("continuing as the standby")
            && deployment.machines[3 - second].run("pgrep -cf '[ ]writer --leashed' || true") == "0"
    });
    // The standby is slow, but not overdue.
    signal(0, "STOP");
    signal(second, "KILL");
    deployment.operator.run("sleep 3");
    signal(0, "CONT");
    assert_eq!(deployment.primary(), 0);
}

/// The procedure of `docs/operating/upgrading.md`, after one machine was upgraded too early.
#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root, dnsmasq and the binary of the last release"]
fn machines_of_the_release_are_refused_until_all_are_upgraded() {
    require::root();
    require::postgres();
    let released = require::variable("QUORATE_TEST_RELEASED");
    let network = Network::start(directory("machines-restart"), released.as_ref(), Family::V4);
    let mut deployment = Deployment::start_on(network, "");
    let workload = deployment.start_workload();
    let early = (deployment.primary() + 1) % 3;
    deployment.services[early].take().unwrap().stop();
    deployment.machines[early].install(PROGRAM.as_ref());
    deployment.services[early] = Some(start_service(&deployment.machines[early]));
    wait_long_until("it names the cause", || {
        deployment.service(early).log().contains("incompatible versions of Quorate")
    });
    workload.end_phase("one upgraded machine");

    deployment.quorate("pg stop");
    for (service, machine) in deployment.services.iter_mut().zip(&deployment.machines) {
        service.take().unwrap().stop();
        machine.install(PROGRAM.as_ref());
    }
    deployment.operator.install(PROGRAM.as_ref());
    for (service, machine) in deployment.services.iter_mut().zip(&deployment.machines) {
        *service = Some(start_service(machine));
    }
    let start = || deployment.shell("quorate pg start").status().unwrap().success();
    wait_long_until("it starts", start);
    deployment.wait_until_healthy();
    workload.end_phase("the upgrade");
    workload.verify();
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root and dnsmasq"]
fn a_machine_can_be_started_to_take_over() {
    let mut deployment = Deployment::start("machines-take", Family::V4);
    let other = (deployment.primary() + 2) % 3;
    deployment.services[other].take().unwrap().stop();
    let command = ["quorate", "serve", "--take-over"];
    deployment.services[other] = Some(deployment.machines[other].start("serve", &command));
    wait_long_until("it runs the primary", || deployment.primary() == other);
    deployment.wait_until_healthy();
}

#[test]
#[ignore = "system: needs PostgreSQL, FUSE, root and dnsmasq"]
fn a_machine_with_an_empty_disk_votes_only_after_a_repair() {
    let mut deployment = Deployment::start("machines-disk", Family::V4);
    let workload = deployment.start_workload();
    let members = |deployment: &Deployment| -> Vec<(String, bool)> {
        let groups = deployment.json("members");
        let members = groups[0]["members"].as_array().into_iter().flatten();
        let identity = |it: &serde_json::Value| format!("{}#{}", it["position"], it["incarnation"]);
        members.map(|it| (identity(it), it["state"] == "up" && it["role"] == "member")).collect()
    };
    deployment.quorate("repair --pause");
    let lost = deployment.primary();
    deployment.machines[lost].power_off();
    workload.end_phase("loss of the machine");
    let mut erased = members(&deployment);
    erased.retain(|(_, is_up)| !is_up);
    assert_eq!(erased.len(), 2, "{erased:?}");

    deployment.machines[lost].power_on();
    deployment.machines[lost].run("rm -r /var/lib/quorate; mkdir /var/lib/quorate");
    deployment.services[lost] = Some(start_service(&deployment.machines[lost]));
    // Its endpoint leads to the primary, so it has joined the cluster.
    deployment.client_of(&[lost], 5432).wait_for_primary();
    for _ in 0..10 {
        workload.wait_for_commits();
        let members = members(&deployment);
        assert!(erased.iter().all(|it| members.contains(it)), "{members:?}");
    }

    for number in [1, 2] {
        deployment.quorate(&format!("repair {}.{number}", deployment.machines[lost].name));
    }
    deployment.wait_until_healthy();
    let repaired = members(&deployment);
    let is_new = |identity: &String| erased.iter().all(|(old, _)| old != identity);
    assert_eq!(repaired.len(), 6, "{repaired:?}");
    assert!(repaired.iter().all(|(identity, is_up)| *is_up && is_new(identity)), "{repaired:?}");
    workload.end_phase("repair");

    // Every write quorum now includes both new nodes.
    deployment.machines[(lost + 1) % 3].power_off();
    workload.end_phase("loss of another machine");
    workload.verify();
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root and dnsmasq"]
fn metadata_survives_a_backtrack_and_the_loss_of_a_machine() {
    let mut deployment = Deployment::start("machines-metadata", Family::V4);
    let (client, lost) = (deployment.client(), deployment.primary());
    let survivor = (lost + 2) % 3;
    let host = deployment.machines[survivor].name.clone();
    client.query("create table kept as select 1 id");
    let before = client.query("select clock_timestamp() from pg_sleep(1)");
    client.query("create table discarded ()");
    deployment.quorate(&format!("pg reader add --machine {host}"));
    let replicas = deployment.replicas().unwrap();
    assert_eq!(replicas.len(), 1);
    let check = |deployment: &Deployment| {
        wait_long_until("the replica is listed", || {
            deployment.replicas().as_ref() == Some(&replicas)
        });
        let sql = format!(
            "select pg_is_in_recovery(), ({HOST_NAME}), to_regclass('discarded'), id from kept"
        );
        let (reader, expected) = (deployment.client_of(&[survivor], 5433), format!("t|{host}||1"));
        wait_long_until("the replica answers", || {
            reader.try_query(&sql).as_ref() == Some(&expected)
        });
    };

    deployment.quorate(&format!("pg backtrack --to '{before}'"));
    check(&deployment);
    deployment.machines[lost].power_off();
    client.wait_for_primary();
    check(&deployment);

    // A change that the lost machine has missed outlasts a loss of power everywhere.
    deployment.quorate(&format!("pg reader remove {}", replicas[0]));
    deployment.machines[(lost + 1) % 3].power_off();
    deployment.machines[survivor].power_off();
    deployment.boot(lost);
    deployment.boot(survivor);
    client.wait_for_primary();
    wait_long_until("the removal is known", || deployment.replicas() == Some(Vec::new()));
    assert_eq!(client.query("select id from kept"), "1");
}

/// Its writer, nodes and PostgreSQL keep running, but its endpoints and its admin API hang.
#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root and dnsmasq"]
fn a_frozen_supervisor_beside_the_primary_does_not_block_the_cluster() {
    let deployment = Deployment::start("machines-frozen", Family::V4);
    let workload = deployment.start_workload();
    let frozen = deployment.primary();
    deployment.service(frozen).signal("STOP");
    deployment.client_of(&[(frozen + 1) % 3], 5432).wait_for_primary();
    wait_long_until("commands respond", || deployment.json("pg status")["answers"] == true);
    workload.end_phase("frozen supervisor");
    deployment.service(frozen).signal("CONT");
    deployment.wait_until_healthy();
    deployment.client_of(&[frozen], 5432).wait_for_primary();
    workload.end_phase("resumed supervisor");
    workload.verify();
}

#[test]
#[ignore = "system: needs PostgreSQL, FUSE, root and dnsmasq"]
fn the_primary_avoids_and_leaves_a_machine_that_lacks_a_library() {
    let deployment = Deployment::start("machines-unequal", Family::V4);
    let primary = deployment.primary();
    let [lacking, able] = [1, 2].map(|offset| (primary + offset) % 3);
    for index in [primary, able] {
        deployment.machines[index].run("cp $(pg_config --pkglibdir)/auto_explain.so .");
    }
    let name = &deployment.machines[lacking].name;
    let is_refused_for = |lack: &str| {
        let refusal = deployment.quorate(&format!("pg switch --to {name} 2>&1 || true"));
        assert!(refusal.contains(lack), "{refusal}");
    };
    for (folder, lack) in [("tsearch_data", "text search file"), ("extension", "plpgsql 1.0")] {
        let hide = format!("mount -t tmpfs tmpfs $(pg_config --sharedir)/{folder}");
        deployment.machines[lacking].run(&hide);
        is_refused_for(lack);
    }
    deployment.client().query("alter system set shared_preload_libraries = '/srv/auto_explain'");
    is_refused_for("lacks the library");
    let warning = format!("`{name}` cannot run the primary");
    wait_long_until("the status warns", || deployment.quorate("status || true").contains(&warning));

    // Until a primary has loaded the library, its kept configuration lets it stay.
    deployment.quorate(&format!("pg switch --to {}", deployment.machines[able].name));
    deployment.machines[able].run("rm auto_explain.so; pkill -KILL -o -x postgres");
    assert_eq!(deployment.primary(), primary);
}

#[test]
#[ignore = "system: needs PostgreSQL, FUSE, root, dnsmasq and nftables"]
fn a_running_primary_leaves_a_firewall_and_then_a_machine_that_lacks_an_extension() {
    let deployment = Deployment::start("machines-firewall", Family::V4);
    let first = deployment.primary();
    let others = [1, 2].map(|offset| (first + offset) % 3);
    deployment.machines[first].run(
        "nft 'add table inet t; add chain inet t c { type filter hook input priority 0; };
         add rule inet t c iifname eth0 tcp dport 5432-7444 drop'",
    );
    let client = deployment.client_of(&others, 5432);
    let await_move = |from: usize| {
        wait_long_until("the primary has moved", || {
            client.try_query(HOST_NAME).is_some_and(|name| name != deployment.machines[from].name)
        });
    };
    await_move(first);
    deployment.machines[first].run("nft flush ruleset");

    let second = deployment.primary();
    deployment.machines[second].run("mount -t tmpfs tmpfs $(pg_config --sharedir)/extension");
    await_move(second);
}

#[test]
#[ignore = "system: needs PostgreSQL, FUSE, root and dnsmasq"]
fn a_planned_stop_keeps_the_primary_from_a_machine_that_lacks_a_new_library() {
    let mut deployment = Deployment::start("machines-unfit-start", Family::V4);
    if deployment.primary() != 1 {
        deployment.quorate("pg switch --to db2");
    }
    let install = |machine: &Machine, name: &str| {
        machine.run(&format!("cp \"$(pg_config --pkglibdir)/{name}.so\" /srv"));
    };
    let leave_out_first = |deployment: &Deployment, name: &str| {
        deployment.wait_until_healthy();
        deployment.machines[1..].iter().for_each(|machine| install(machine, name));
        let sql = format!("create function {name}() returns trigger as '/srv/{name}' language c");
        deployment.client().try_query(&sql).unwrap();
    };
    leave_out_first(&deployment, "autoinc");
    deployment.quorate("pg stop");
    deployment.services.iter_mut().for_each(|service| service.take().unwrap().stop());
    (0..3).for_each(|index| deployment.restart_service(index));
    wait_long_until("the nodes are up", || deployment.nodes_up().len() == 6);
    deployment.quorate("pg start");
    let primary = deployment.primary();
    assert_ne!(primary, 0);
    // A stop waits only 15 s for its check, and the first one after a start is slow under load.
    deployment.quorate(&format!("pg switch --to {}", deployment.machines[primary].name));

    install(&deployment.machines[0], "autoinc");
    leave_out_first(&deployment, "moddatetime");
    deployment.services[primary].take().unwrap().stop();
    assert_eq!(deployment.primary(), 3 - primary);
}

#[test]
#[ignore = "system: needs PostgreSQL, FUSE, root and dnsmasq"]
fn a_machine_that_sorts_text_differently_gets_no_replica() {
    // The key joins the table of the last machine.
    let deployment = Deployment::start_with("machines-collation", Family::V4, "writer = false\n");
    deployment.machines[2].run(
        "printf '#!/bin/sh\\necho libicui18n.so.1\\n' >ldd; chmod 755 ldd
         mount --bind ldd $(command -v ldd)",
    );
    deployment.client().query("create table names (name text collate \"und-x-icu\" primary key)");
    deployment.quorate("pg switch");
    wait_long_until("a replica is refused", || {
        let printed = deployment.quorate("pg reader add --machine db3 2>&1 || true");
        for name in deployment.replicas().unwrap_or_default() {
            deployment.quorate(&format!("pg reader remove {name}"));
        }
        printed.contains("glibc or ICU differs")
    });
}

#[test]
#[ignore = "system: needs PostgreSQL, FUSE, root, dnsmasq and locales"]
fn a_machine_whose_locale_has_another_order_gets_no_primary() {
    let deployment = Deployment::start("machines-locale", Family::V4);
    deployment.quorate("pg switch --to db1");
    for (machine, rules) in deployment.machines.iter().zip(["en_US", "sv_SE", "en_US"]) {
        machine.run(&format!(
            "mkdir -m 755 /run/locales; cp -a /usr/lib/locale/C.utf8 /run/locales
             localedef -i {rules} -f UTF-8 /run/locales/en_US.utf8
             mount --bind /run/locales /usr/lib/locale"
        ));
    }
    deployment.quorate("pg switch --to db3");
    deployment.client().query("create database shop template template0 locale 'en_US.UTF-8'");
    let refusal = deployment.json("pg switch --to db2")["error"].to_string();
    assert!(refusal.contains("sorts text in another order"), "{refusal}");
    deployment.quorate("pg switch --to db1");
}

#[test]
#[ignore = "system: needs PostgreSQL, FUSE, root and dnsmasq"]
fn a_machine_whose_runtime_directory_is_full_is_passed_over() {
    let mut deployment = Deployment::start("machines-runtime", Family::V4);
    deployment.quorate("pg switch --to db1");
    deployment.machines[1].run(
        "[ $(findmnt -no FSTYPE -M /run) = tmpfs ]
         mount -o remount,size=8m /run; cat /dev/zero >/run/filler || true
         # With a second link, a file that is removed frees nothing.
         files=$(find /run -xdev -type f || true); mkdir /run/links
         ln --backup=numbered -t /run/links $files || true; cat /dev/zero >>/run/filler || true",
    );
    wait_long_until("the status warns", || {
        deployment.quorate("status || true").contains("`db2` cannot start a server")
    });
    // db2 cannot learn of the next primary, and must let its clients try their next host.
    deployment.services[0].take().unwrap().stop();
    let refused = deployment.quorate("pg psql -- -h db2.example.com -c 'select 1' 2>&1 || true");
    assert!(!refused.contains("no database server responded"), "{refused}");
    wait_long_until("a client commits", || {
        let commit = "quorate pg psql -c 'drop table if exists t; create table t ()'";
        deployment.shell(commit).output().unwrap().status.success()
    });
    assert_ne!(deployment.primary(), 1);
}
