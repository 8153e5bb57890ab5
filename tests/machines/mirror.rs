//! The standby writer's mirror.

use super::deployment::Deployment;
use crate::support::machines::Family;
use crate::support::wait_long_until;

/// It has one row in each page.
const CREATE: &str = "create table t with (fillfactor = 10) as \
    select i, ''::char(500) from generate_series(1, 3000) i";

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root and dnsmasq"]
fn the_next_primary_finds_the_database_on_its_machine() {
    let deployment = Deployment::start("warm-standby", Family::V4);
    let client = deployment.client();
    let primary = deployment.primary();
    client.query(CREATE);
    client.query("vacuum freeze t");
    client.query("checkpoint");
    let manifests = || {
        let others = deployment.machines.iter().enumerate().filter(|(index, _)| *index != primary);
        let times = others.map(|(_, it)| it.path("/var/lib/quorate/mirror/manifest").metadata());
        Vec::from_iter(times.flatten().flat_map(|found| found.modified()))
    };
    // The second round from now has begun after the checkpoint.
    for _ in 0..2 {
        let before = manifests();
        wait_long_until("the standby has updated its mirror", || {
            client.query("select txid_current()");
            manifests() != before
        });
    }
    client.query("delete from t where i > 2900");
    deployment.quorate("pg switch");
    deployment.wait_until_healthy();
    let reads = || deployment.json("status")["writer"]["totals"]["reads"].as_u64().unwrap();
    assert_eq!(client.query("select sum(i) from t"), "4206450");
    assert!(deployment.primary() != primary && reads() < 2000, "{} reads", reads());
}
