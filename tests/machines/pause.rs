//! A database that pauses, with clients and a replica on other machines.

use std::time::Duration;

use super::deployment::Deployment;
use crate::support::machines::Family;
use crate::support::{check_throughout, wait_long_until};

/// Longer than a machine waits before it takes over from an unreachable primary.
const BEYOND_TAKEOVER: Duration = Duration::from_secs(15);

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root and dnsmasq"]
fn the_endpoint_of_any_machine_resumes_the_primary() {
    let settings = "[database]\npause_after = \"2s\"";
    let mut deployment = Deployment::start_with("machines-pause", Family::V4, settings);
    let wait_until_paused = |deployment: &Deployment| {
        wait_long_until("it is paused", || {
            deployment.json("pg status")["pause"]["is_paused"] == true
        });
    };
    let ask = |deployment: &Deployment, index, port, sql| {
        deployment.client_of(&[index], port).try_query(sql).unwrap()
    };
    ask(&deployment, 0, 5432, "create table rows as select 7");
    let primary = deployment.primary();
    wait_until_paused(&deployment);
    deployment.quorate("pg reader add");
    for (index, port) in [(0, 5432), (1, 5433), (1, 5432), (2, 5432)] {
        wait_until_paused(&deployment);
        assert_eq!(ask(&deployment, index, port, "table rows"), "7");
    }
    // A paused primary must not look like a lost one.
    wait_until_paused(&deployment);
    let before = deployment.json("status");
    check_throughout(BEYOND_TAKEOVER, || {
        let after = deployment.json("status");
        assert_eq!(after["verdict"]["mood"], "good", "{after}");
        assert_eq!(after["postgres"]["pause"], before["postgres"]["pause"]);
        assert_eq!(after["writer"]["epoch"], before["writer"]["epoch"]);
    });

    deployment.machines[primary].power_off();
    assert_eq!(ask(&deployment, (primary + 1) % 3, 5432, "table rows"), "7");
    wait_until_paused(&deployment);
}
