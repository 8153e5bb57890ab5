//! Repairs whose replacement node fails, or that are interrupted.

use super::deployment::{Deployment, configure, install, start_service};
use crate::support::machines::{Family, Machine, Service, start_network};
use crate::support::wait_long_until;

const TABLES: &str = "\n[repair]\nreplace_after = \"10s\"\n";

/// Takes the port of a new cluster's first replacement node, which then keeps crashing.
fn occupy_port(machine: &Machine) -> Service {
    let script = "import socket, time; own = socket.create_server(('', 7007)); time.sleep(600)";
    let occupant = machine.start("occupant", &["python3", "-c", script]);
    wait_long_until("the port is taken", || !machine.run("ss -Hltn sport 7007").is_empty());
    occupant
}

/// Returns the machine of each node that responds.
fn placement(cluster: &Deployment) -> String {
    let mut nodes = cluster.nodes_up();
    nodes.sort();
    Vec::from_iter(nodes.iter().map(|node| &node[..3])).join(" ")
}

const BALANCED: &str = "db1 db1 db2 db2 db3 db3";

#[test]
#[ignore = "system: needs PostgreSQL, FUSE, root, dnsmasq and Python"]
fn a_leftover_replacement_node_does_not_serve_another_zone() {
    let cluster = Deployment::start("successors-zone", Family::V4);
    let occupant = occupy_port(&cluster.machines[0]);
    let failure = cluster.quorate("repair db1.1 --timeout 2 --json | tail -n 1");
    assert!(failure.contains(r#""code":"timeout""#), "{failure}");
    occupant.signal("KILL");
    cluster.quorate("repair db3.1");
    cluster.wait_until_healthy();
    wait_long_until("each zone has two nodes", || placement(&cluster) == BALANCED);
    // No third node of a zone was moved afterwards.
    assert!(!cluster.service(cluster.primary()).log().contains("replacing a node"));
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root, dnsmasq and Python"]
fn a_crashing_replacement_node_does_not_block_other_repairs() {
    let cluster = Deployment::start_with("successors-crash", Family::V4, TABLES);
    let _occupant = occupy_port(&cluster.machines[0]);
    cluster.machines[0].run("mv /var/lib/quorate/db1.1 /var/lib/lost");
    wait_long_until("it has a successor", || cluster.json("status")["nodes"][6].is_object());
    cluster.machines[2].run("mv /var/lib/quorate/db3.1 /var/lib/lost");
    wait_long_until("the other node is replaced", || cluster.nodes_up().contains(&"db3.3".into()));
    // That has freed another position, and with it another port.
    cluster.wait_until_healthy();
    wait_long_until("each zone has two nodes", || placement(&cluster) == BALANCED);
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root, dnsmasq and Python"]
fn a_spare_follows_a_failed_replacement_node_and_reports_its_full_disk() {
    let mut network = start_network("successors-spare", Family::V4);
    let machines = ["db1", "db2", "db3"].map(|name| network.add(name));
    let [spare, operator] = ["db4", "operator"].map(|name| network.add(name));
    configure(&operator, "cluster", &machines, super::spares::TABLES);
    let services = install(&operator, "cluster", &machines);
    operator.copy("cluster/server", &spare, "/etc/quorate");
    spare.run("mkdir -p /var/lib/quorate && mount -t tmpfs -o size=500m tmpfs /var/lib/quorate");
    let _service = start_service(&spare);
    let cluster = Deployment { network, machines, services, operator };
    cluster.init();
    let _occupant = occupy_port(&cluster.machines[0]);
    cluster.quorate("repair db1.1");
    wait_long_until("the spare has it", || placement(&cluster) == "db1 db2 db2 db3 db3 db4");

    wait_long_until("the status names the disk", || {
        spare.run("! cat /dev/zero >>/var/lib/quorate/filler");
        cluster.json("status")["overview"]["reason"].to_string().contains("disk of `db4` is full")
    });
}
