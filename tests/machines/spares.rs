//! A machine is lost for good, and a spare of its zone takes its nodes without any command.

use super::deployment::{Deployment, configure, install, start_service};
use crate::support::machines::{Family, start_network};
use crate::support::wait_long_until;

pub(super) const TABLES: &str = r#"
[[machine]]
name = "db4"
host = "db4.example.com"
zone = "a"
spare = true

[repair]
replace_after = "15s"
"#;

#[test]
#[ignore = "system: needs PostgreSQL, FUSE, root and dnsmasq"]
fn a_spare_restores_six_copies_after_the_loss_of_a_machine() {
    let mut network = start_network("machines-spare", Family::V4);
    let machines = ["db1", "db2", "db3"].map(|name| network.add(name));
    let [spare, operator] = ["db4", "operator"].map(|name| network.add(name));
    configure(&operator, "cluster", &machines, TABLES);
    let services = install(&operator, "cluster", &machines);
    operator.copy("cluster/server", &spare, "/etc/quorate");
    let _service = start_service(&spare);
    let mut deployment = Deployment { network, machines, services, operator };
    deployment.init();
    let client = deployment.client_of(&[2], 5432);
    client.query("create table t as select generate_series(1, 1000) n");

    deployment.machines[0].power_off();
    let expected = ["db4.1", "db4.2", "db2.1", "db2.2", "db3.1", "db3.2"];
    wait_long_until("the spare has both nodes", || {
        deployment.nodes_up() == expected && deployment.json("status")["nodes"][6].is_null()
    });

    // The data and the metadata now survive the loss of another zone.
    deployment.machines[1].power_off();
    wait_long_until("a client commits", || client.try_query("insert into t values (0)").is_some());
    assert_eq!(client.query("select sum(n) from t"), "500500");
    deployment.quorate("repair --resume");

    // The old nodes stay retired if their machine returns after all.
    [0, 1].into_iter().for_each(|index| deployment.boot(index));
    deployment.wait_until_healthy();
    wait_long_until("the first machine runs no node", || {
        deployment.machines[0].run("pgrep -cf '[ ]node --leashed' || true") == "0"
            && deployment.nodes_up() == expected
    });
}
