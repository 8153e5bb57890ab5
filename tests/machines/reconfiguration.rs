//! Changes of the configuration during which an operator forgets to stop a machine.

use std::fs;

use super::deployment::{Deployment, HOST_NAME, start_service};
use crate::support::machines::{Family, Machine};
use crate::support::wait_long_until;

const SPARE: &str = r#"
[[machine]]
name = "db4"
host = "db4.example.com"
zone = "spare"
nodes = 0
"#;

/// Edits the operator's configuration, and renews the bundles.
fn edit(deployment: &Deployment, change: impl Fn(String) -> String) {
    let path = deployment.operator.path("cluster/quorate.toml");
    fs::write(&path, change(fs::read_to_string(&path).unwrap())).unwrap();
    deployment.operator.run("quorate configure --into cluster");
}

fn install(deployment: &Deployment, machine: &Machine) {
    deployment.operator.copy("cluster/server/.", machine, "/etc/quorate");
}

fn restart_with_new_bundle(deployment: &mut Deployment, index: usize) {
    deployment.services[index].take().unwrap().stop();
    install(deployment, &deployment.machines[index]);
    deployment.restart_service(index);
}

fn restart_all(deployment: &mut Deployment) {
    for index in 0..3 {
        restart_with_new_bundle(deployment, index);
        wait_long_until("six nodes are up", || deployment.nodes_up().len() == 6);
    }
}

#[test]
#[ignore = "system: needs PostgreSQL, FUSE, root and dnsmasq"]
fn a_replacement_at_another_host_is_refused_while_the_old_machine_runs() {
    let mut deployment = Deployment::start("machines-other-host", Family::V4);
    let replacement = deployment.network.add("replacement");
    let old_host = deployment.machines[2].host();
    edit(&deployment, |config| config.replace(&old_host, &replacement.host()));
    // Only one machine knows the new host.
    restart_with_new_bundle(&mut deployment, 0);
    install(&deployment, &replacement);

    let mut service = replacement.start("serve", &["quorate", "serve", "--machine=db3"]);
    wait_long_until("the replacement has exited", || service.exit_status().is_some());
    assert!(service.log().contains("stop the old one first"), "{}", service.log());
    let client = deployment.client_of(&[1], 5432);
    wait_long_until("a client commits", || {
        client.try_query("drop table if exists t; create table t ()").is_some()
    });
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root and dnsmasq"]
fn the_primary_leaves_a_machine_that_the_others_no_longer_list() {
    let mut deployment = Deployment::start("machines-unlisted", Family::V4);
    let spare = deployment.network.add("db4");
    edit(&deployment, |config| config + SPARE);
    restart_all(&mut deployment);
    install(&deployment, &spare);
    let _service = start_service(&spare);
    wait_long_until("the spare has the primary", || {
        deployment.shell("quorate pg switch --to db4").output().unwrap().status.success()
    });

    edit(&deployment, |config| config.replace(SPARE, ""));
    restart_all(&mut deployment);
    wait_long_until("a listed machine has the primary", || {
        deployment.client().try_query(HOST_NAME).is_some_and(|name| name != spare.name)
    });
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root and dnsmasq"]
fn a_change_that_reaches_only_one_machine_is_reported() {
    let mut deployment = Deployment::start("machines-drift", Family::V4);
    edit(&deployment, |config| config + "\n[database]\ndeny = [\"192.0.2.0/24\"]\n");
    restart_with_new_bundle(&mut deployment, 2);
    deployment.wait_until_healthy();
    wait_long_until("the difference is reported", || {
        let overview = &deployment.json("status")["overview"];
        overview["health"] == "degraded" && overview["reason"].to_string().contains("`deny`")
    });
    restart_all(&mut deployment);
    deployment.wait_until_healthy();
}
