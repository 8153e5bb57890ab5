//! A backup that not every machine can use.

use super::deployment::Deployment;
use crate::support::machines::{Family, output_of};
use crate::support::wait_long_until;

#[test]
#[ignore = "system: needs PostgreSQL, FUSE, root and dnsmasq"]
fn a_backtrack_without_the_repository_and_a_start_without_disks_are_refused() {
    // Each machine has a directory of its own there.
    let tables = "\n[backup]\nurl = \"/var/lib/share\"\n";
    let mut deployment = Deployment::start_with("machines-share", Family::V4, tables);
    wait_long_until("the backup has a restore point", || {
        deployment.json("pg status")["archive"]["newest"].is_object()
    });
    deployment.quorate("backup snapshot first");
    let started = || deployment.client().query("select pg_postmaster_start_time()");
    let before = started();
    let refusal = output_of(&mut deployment.shell("! quorate pg backtrack --snapshot first 2>&1"));
    assert!(refusal.contains("cannot open the backup"), "{refusal}");
    assert_eq!(started(), before);

    let owner = deployment.machines[deployment.primary()].clone();
    deployment.services.iter_mut().for_each(|service| service.take().unwrap().stop());
    owner.run("cp -a /var/lib/share share");
    for index in 0..3 {
        let machine = &deployment.machines[index];
        machine.run("rm -rf /var/lib/share; find /var/lib/quorate -mindepth 1 -delete");
        owner.copy("share", machine, "/var/lib/share");
        deployment.restart_service(index);
    }
    wait_long_until("the status explains the refusal", || {
        let status = deployment.json("pg status");
        assert_ne!(status["primary"]["up"], true, "{status}");
        status.to_string().contains("the volume is empty, but")
    });
}
