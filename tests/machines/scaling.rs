//! Instance sizes, replica autoscaling and reads on the standby, on several machines.

use super::deployment::Deployment;
use crate::support::machines::Family;
use crate::support::wait_long_until;

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root and dnsmasq"]
fn a_resize_outlasts_a_failover() {
    let settings = "[compute]\nsize = \"1cpu,1GB\"";
    let mut deployment = Deployment::start_with("machines-scaling", Family::V4, settings);
    let buffers = |deployment: &Deployment, index| {
        deployment.client_of(&[index], 5432).try_query("show shared_buffers").unwrap()
    };
    let has_replicas = |deployment: &Deployment, count| {
        let list = deployment.json("pg reader list");
        let servers = list["servers"].as_array().unwrap();
        let is_sized = |it: &serde_json::Value| it["instance"]["size"] == "1cpu,512MB";
        list["draining"].is_null() && servers.len() == count && servers.iter().all(is_sized)
    };
    assert_eq!(buffers(&deployment, 0), "256MB");
    deployment.quorate("pg resize 1cpu,2GB --replica-size=1cpu,512MB --replica-count=2..3");
    assert_eq!(buffers(&deployment, 0), "512MB");
    wait_long_until("two replicas run", || has_replicas(&deployment, 2));
    deployment.quorate("pg resize --replica-count=1");
    wait_long_until("one is drained and removed", || has_replicas(&deployment, 1));

    let primary = deployment.primary();
    deployment.machines[primary].power_off();
    assert_eq!(buffers(&deployment, (primary + 1) % 3), "512MB");
    wait_long_until("the usage is known", || {
        deployment.json("pg status")["usage"]["day"]["cpu_seconds"].as_f64() > Some(0.0)
    });
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root and dnsmasq"]
fn the_standby_of_each_primary_serves_reads() {
    let settings = "[database]\nstandby_reads = true";
    let mut deployment = Deployment::start_with("machines-standby-reads", Family::V4, settings);
    deployment.client_of(&[0], 5432).try_query("create table rows as select 1 id").unwrap();
    let serves_reads = |deployment: &Deployment| {
        let primary = deployment.primary();
        wait_long_until("the standby serves reads", || {
            let list = deployment.json("pg reader list");
            let standby = &list["servers"][0];
            let query = "select count(*), pg_is_in_recovery() from rows";
            let rows = deployment.client_of(&[primary], 5433).try_query(query);
            standby["machine"] == standby["name"] && rows.is_some_and(|rows| rows == "1|t")
        });
        primary
    };
    let first = serves_reads(&deployment);
    deployment.machines[first].power_off();
    let survivor = deployment.client_of(&[(first + 1) % 3], 5432);
    assert_eq!(survivor.try_query("select id from rows").unwrap(), "1");
    assert_ne!(serves_reads(&deployment), first);
}
