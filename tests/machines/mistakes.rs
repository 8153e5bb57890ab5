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
