//! Two regions of three machines each, with their own certificate authorities.

use super::deployment::{Deployment, HOST_NAME, configure, install};
use crate::support::machines::Family;
use crate::support::wait_long_until;
use crate::support::workload::{SqlClient, Workload};

const WEST: &str = "--config west/operator/quorate.toml";

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root and dnsmasq"]
fn a_region_of_several_machines_survives_a_lost_machine_and_takes_over() {
    let mut east = Deployment::start("machines-regions", Family::V4);
    let mut west = ["west1", "west2", "west3"].map(|name| east.network.add(name));
    configure(&east.operator, "west", &west, "[database]\nsecondary = true");
    east.operator
        .run("for it in server operator; do cp cluster/operator/postgres.password west/$it/; done");
    let _services = install(&east.operator, "west", &west);
    let status = |east: &Deployment| east.json(&format!("region status {WEST}"));
    wait_long_until("the new cluster waits", || status(&east)["role"] == "empty");
    east.quorate("region add west west/operator/quorate.toml --primary-name east --max-loss 0s");
    east.quorate(&format!("pg reader add {WEST}"));

    let hosts = west.each_ref().map(|machine| machine.host()).join(",");
    let client = |port| SqlClient {
        connection: format!("host={hosts} port={port} user=postgres sslmode=require"),
        ..east.client()
    };
    let (forwarded, replica) = (client(5432), client(5433));
    assert!(forwarded.query(HOST_NAME).starts_with("db"));
    assert!(replica.query(HOST_NAME).starts_with("west"));
    let workload = Workload::start(&[forwarded.clone(), east.client()]);

    // The next writer of each region has the list only from the cluster metadata.
    let active = east.json(&format!("status {WEST}"))["writer"]["name"].clone();
    west.iter_mut().find(|machine| active == machine.name).unwrap().power_off();
    workload.end_phase("the secondary region's writer is lost");
    let primary = east.primary();
    east.machines[primary].power_off();
    workload.end_phase("the primary is lost");

    east.quorate("region switchover west");
    workload.end_phase("switchover");
    assert!(east.client().query(HOST_NAME).starts_with("west"));
    wait_long_until("the bound holds", || status(&east)["regions"][0]["state"] == "streaming");
    east.quorate("region failover --allow-data-loss");
    workload.end_phase("failover");
    wait_long_until("it has rejoined", || status(&east)["is_connected"] == true);
    // The saved state is in the history, and so on several machines.
    let lost = status(&east)["lost_commits"].clone();
    let snapshot = lost["snapshot"].as_str().unwrap();
    assert!(east.quorate(&format!("backup list {WEST}")).contains(snapshot));
    let running = west.iter().find(|machine| active != machine.name).unwrap();
    let list = format!("quorate backup list --from {}", lost["repository"]);
    assert!(running.run(&list).contains(snapshot));
    workload.verify();
}
