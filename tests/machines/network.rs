//! Faults of the network and of DNS, under load.

use std::thread;
use std::time::Duration;

use super::deployment::Deployment;
use crate::support::machines::{Family, Machine};
use crate::support::wait_long_until;

/// Longer than any cache of host names may last.
const DNS_OUTAGE: Duration = Duration::from_secs(300);

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root and dnsmasq"]
fn a_partition_of_each_zone_loses_nothing() {
    let deployment = Deployment::start("machines-partition", Family::V4);
    let workload = deployment.start_workload();
    for (index, machine) in deployment.machines.iter().enumerate() {
        let role = if deployment.primary() == index { "the primary" } else { "no primary" };
        machine.disconnect();
        wait_long_until("two nodes are down", || deployment.nodes_up().len() == 4);
        workload.end_phase(&format!("partition of {}, with {role}", machine.name));
        assert_ne!(deployment.primary(), index);
        machine.reconnect();
        deployment.wait_until_healthy();
        workload.end_phase("end of the partition");
    }
    workload.verify();
}

fn change_each_address(name: &str, family: Family) {
    let mut deployment = Deployment::start(name, family);
    let workload = deployment.start_workload();
    for index in 0..3 {
        let role = if deployment.primary() == index { "the primary" } else { "no primary" };
        deployment.machines[index].change_address();
        workload.wait_for_commits();
        deployment.wait_until_healthy();
        let machine = &deployment.machines[index];
        deployment.client_of(&[index], 5432).wait_for_primary();
        let outcome = workload.end_phase(&format!("new address of {}, with {role}", machine.name));
        assert!(outcome.failures.is_empty(), "{outcome:?}");
    }
    workload.verify();
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root and dnsmasq"]
fn new_addresses_fail_no_commit() {
    change_each_address("machines-addresses", Family::V4);
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root and dnsmasq"]
fn machines_with_only_ipv6_survive_new_addresses() {
    change_each_address("machines-ipv6", Family::V6);
}

/// No reset reaches the primary, and a response in flight disables TCP's keepalive probes.
#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root and dnsmasq"]
fn sessions_that_are_cut_off_release_their_locks() {
    let mut deployment = Deployment::start("machines-locks", Family::V4);
    let primary = deployment.primary();
    let other = (primary + 2) % 3;
    let observer = deployment.client_of(&[(primary + 1) % 3], 5432);
    let locks = || observer.try_query("select count(*) from pg_locks where locktype = 'advisory'");
    let [new_address, power_off] = [Machine::change_address, Machine::power_off];
    for (endpoint, fault) in [(primary, new_address), (other, new_address), (other, power_off)] {
        deployment.wait_until_healthy();
        let client = deployment.client_of(&[endpoint], 5432);
        client.wait_for_primary();
        let _sessions = ["select pg_advisory_lock(1);", "select pg_advisory_lock(2), pg_sleep(3);"]
            .map(|sql| client.start_session(sql));
        wait_long_until("both locks are held", || locks().as_deref() == Some("2"));
        fault(&mut deployment.machines[endpoint]);
        wait_long_until("both locks are released", || locks().as_deref() == Some("0"));
    }
}

/// Stops DNS for the cluster. The operator's machine gets the names in `/etc/hosts`, so that
/// clients and commands can still connect.
fn stop_dns(deployment: &Deployment) {
    let hosts = deployment.machines.iter().map(|it| format!("{} {}\n", it.address(), it.host()));
    deployment.operator.write("/etc/hosts", &hosts.collect::<String>());
    deployment.network.stop_dns();
    let mut lookup = deployment.machines[0].command("timeout");
    let lookup = lookup.args(["2", "getent", "hosts", &deployment.machines[1].host()]);
    assert!(!lookup.output().unwrap().status.success(), "DNS still answers");
}

#[test]
#[ignore = "long: is slow, and needs PostgreSQL, FUSE, root and dnsmasq"]
fn five_minutes_without_dns_disturb_no_connection() {
    let deployment = Deployment::start("machines-dns", Family::V4);
    let workload = deployment.start_workload();
    stop_dns(&deployment);
    thread::sleep(DNS_OUTAGE);
    deployment.wait_until_healthy();
    (0..3).for_each(|index| deployment.client_of(&[index], 5432).wait_for_primary());
    deployment.network.resume_dns();
    let outcome = workload.end_phase("five minutes without DNS");
    assert!(outcome.failures.is_empty() && outcome.disconnects.is_empty(), "{outcome:?}");
    workload.verify();
}

/// The second failover goes to a writer that was started while DNS was down.
#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root and dnsmasq"]
fn failovers_do_not_need_dns() {
    let mut deployment = Deployment::start("machines-dns-failover", Family::V4);
    let workload = deployment.start_workload();
    stop_dns(&deployment);
    for _ in 0..2 {
        let lost = deployment.primary();
        deployment.machines[lost].power_off();
        let outcome = workload.end_phase("failover without DNS");
        assert!(outcome.failures.is_empty(), "{outcome:?}");
        deployment.boot(lost);
        deployment.wait_until_healthy();
    }
    workload.verify();
}
