//! The permanent loss of three disks.

use super::deployment::Deployment;
use crate::support::machines::{Family, output_of};
use crate::support::wait_long_until;

/// Restarts a machine without these files of its data directory.
fn restart_without(deployment: &mut Deployment, index: usize, files: &str) {
    deployment.machines[index].power_off();
    deployment.machines[index].power_on();
    deployment.machines[index].run(&format!("cd /var/lib/quorate; rm -r {files}"));
    deployment.restart_service(index);
}

/// Returns the indexes of the machines without the primary.
fn others(deployment: &Deployment) -> [usize; 2] {
    let primary = deployment.primary();
    [1, 2].map(|offset| (primary + offset) % 3)
}

fn recover(deployment: &Deployment, [erased, damaged]: [usize; 2]) {
    let [erased, damaged] = [erased, damaged].map(|index| &deployment.machines[index].name);
    wait_long_until("all machines respond", || {
        let status = deployment.json("status");
        status["machines"]
            .as_array()
            .is_some_and(|it| it.iter().all(|it| it["is_reachable"] == true))
    });
    // A supervisor responds before its nodes do.
    wait_long_until("the remaining node responds", || {
        deployment.nodes_up().contains(&format!("{damaged}.2"))
    });
    deployment.quorate(&format!("repair --lost {erased}.1 {erased}.2 {damaged}.1"));
    deployment.wait_until_healthy();
    assert_eq!(deployment.client().query("select id from kept"), "7");
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root and dnsmasq"]
fn three_lost_disks_are_replaced_while_postgresql_is_stopped() {
    let mut deployment = Deployment::start("machines-stopped", Family::V4);
    deployment.client().query("create table kept as select 7 id");
    let [erased, damaged] = others(&deployment);
    let node = format!("{}.1", deployment.machines[damaged].name);
    deployment.quorate("pg stop");
    restart_without(&mut deployment, damaged, &node);
    deployment.services[erased].take().unwrap().stop();
    let name = &deployment.machines[erased].name;
    let early = format!("quorate repair --lost {name}.1 {name}.2 {node} 2>&1 || true");
    wait_long_until("its absence is noticed", || {
        deployment.json("status")["machines"][erased]["is_reachable"] == false
    });
    let refusal = output_of(&mut deployment.shell(&early));
    assert!(refusal.contains("may have newer commits"), "{refusal}");
    restart_without(&mut deployment, erased, "*");
    recover(&deployment, [erased, damaged]);
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root and dnsmasq"]
fn no_automatic_repair_without_a_quorum_blocks_a_forced_recovery() {
    let mut deployment = Deployment::start("machines-stalled", Family::V4);
    deployment.client().query("create table kept as select 7 id");
    let [erased, damaged] = others(&deployment);
    let node = format!("{}.1", deployment.machines[damaged].name);
    let primary = deployment.primary();
    // Its supervisor still votes on the metadata, so a repair could start, and would not finish.
    deployment.machines[damaged].run(&format!("kill -STOP $(pgrep -f '/{node}/node[.]toml')"));
    restart_without(&mut deployment, erased, "*");
    wait_long_until("the repair is left to the operator", || {
        let logged = "grep -q 'too many disks are lost' /var/lib/quorate/messages.txt";
        deployment.machines[primary].shell(logged).status().unwrap().success()
    });
    wait_long_until("no repair runs", || {
        deployment.json("status")["repairs"].as_array().is_some_and(Vec::is_empty)
    });
    restart_without(&mut deployment, damaged, &node);
    recover(&deployment, [erased, damaged]);
}
