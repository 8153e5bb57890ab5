//! A backup that not every machine can use.

use super::deployment::Deployment;
use crate::support::machines::{Family, output_of};
use crate::support::wait_long_until;

#[test]
#[ignore = "system: needs PostgreSQL, FUSE, root and dnsmasq"]
fn a_backtrack_is_refused_if_the_standby_lacks_the_repository() {
    // Each machine has a directory of its own there.
    let tables = "\n[backup]\nurl = \"/var/lib/share\"\n";
    let deployment = Deployment::start_with("machines-share", Family::V4, tables);
    wait_long_until("the backup has a restore point", || {
        deployment.json("pg status")["archive"]["newest"].is_object()
    });
    deployment.quorate("backup snapshot first");
    let started = || deployment.client().query("select pg_postmaster_start_time()");
    let before = started();
    let refusal = output_of(&mut deployment.shell("! quorate pg backtrack --snapshot first 2>&1"));
    assert!(refusal.contains("cannot open the backup"), "{refusal}");
    assert_eq!(started(), before);
}
