//! Changes that an operator makes to a running machine.

use super::deployment::Deployment;
use crate::support::machines::{Family, output_of};
use crate::support::wait_long_until;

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

    // The running processes may create files meanwhile.
    deployment.machines[primary].run("rm -rf /var/lib/quorate/* || true");
    let mut service = deployment.services[primary].take().unwrap();
    wait_long_until("the service has exited", || service.exit_status().is_some());
    assert!(!service.exit_status().unwrap().success());
    assert_ne!(deployment.primary(), primary);
    deployment.restart_service(primary);
    deployment.wait_until_healthy();
    assert_eq!(deployment.client().query("show timezone"), "Europe/Berlin");
}

#[test]
#[ignore = "system: needs PostgreSQL, FUSE, root and dnsmasq"]
fn disks_that_are_mounted_under_running_services_keep_their_database() {
    let mut deployment = Deployment::start("machines-late-mount", Family::V4);
    deployment.client().query("create table kept as select 7");
    deployment.machines.iter_mut().for_each(|machine| machine.power_off());
    for index in 0..3 {
        deployment.machines[index].power_on();
        deployment.machines[index].run("mkdir /var/lib/real; mv /var/lib/quorate/* /var/lib/real");
        deployment.restart_service(index);
    }
    deployment.wait_until_healthy();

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
