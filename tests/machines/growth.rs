//! A local cluster grows to three machines under load.

use std::fs;

use super::deployment::{Deployment, start_service};
use crate::support::machines::{Family, start_network};
use crate::support::wait_long_until;
use crate::support::workload::{SqlClient, Workload};

const DATA: &str = "/var/lib/quorate";

#[test]
#[ignore = "system: needs PostgreSQL, FUSE, root, dnsmasq and Python"]
fn a_local_cluster_grows_to_three_machines() {
    let mut network = start_network("machines-growth", Family::V4);
    let machines = ["db1", "db2", "db3"].map(|name| network.add(name));
    let operator = network.add("operator");
    let first = &machines[0];
    let up =
        format!("quorate up --postgres --readers 1 --memory 1GB --group-pages 2048 --dir {DATA}");
    let mut local = first.start("up", &Vec::from_iter(up.split(' ')));
    let quorate = |words: &str| first.shell(&format!("quorate {words} --dir {DATA}"));
    let succeeds = |words: &str| quorate(words).output().unwrap().status.success();
    wait_long_until("the local cluster has a snapshot", || succeeds("backup snapshot local"));
    // Its nodes then have other positions than those of a new cluster.
    assert!(succeeds("repair b1"));
    let password = fs::read_to_string(first.path(DATA).join("postgres.password")).unwrap();
    let connection = "host=127.0.0.1 port=5432 user=postgres".into();
    let workload = Workload::start(&[SqlClient { login: (**first).clone(), connection, password }]);

    let hosts = machines.each_ref().map(|machine| machine.host()).join(" ");
    first.run(&format!("quorate configure --from {DATA} --into cluster {hosts}"));
    first.copy("cluster", &operator, "cluster");
    machines.iter().for_each(|machine| first.copy("cluster/server", machine, "/etc/quorate"));
    // A mistake is found while the local cluster still runs.
    let refusal = first.run(
        "sed s/db1.example.com/db2.example.com.x/ /etc/quorate/quorate.toml >/etc/quorate/typo.toml
         ! quorate serve --machine db1 --config /etc/quorate/typo.toml 2>&1",
    );
    assert!(refusal.contains("does not reach itself") && succeeds("pg status"), "{refusal}");
    let refusal = first.run(
        "sed /^memory/d /etc/quorate/quorate.toml >/etc/quorate/typo.toml
         ! timeout 60 quorate serve --machine db1 --config /etc/quorate/typo.toml 2>&1",
    );
    assert!(refusal.contains("differ in `memory`") && succeeds("pg status"), "{refusal}");
    let occupant = "import socket, time; own = socket.create_server(('', 7400)); time.sleep(600)";
    let occupant = first.start("occupant", &["python3", "-c", occupant]);
    wait_long_until("the port is taken", || !first.run("ss -Hltn sport 7400").is_empty());
    let refusal = first.run("! quorate serve --machine db1 2>&1");
    assert!(refusal.contains(":7400") && succeeds("pg status"), "{refusal}");
    occupant.signal("KILL");
    let mut services = machines.each_ref().map(|_| None);
    services[0] = Some(start_service(first));
    wait_long_until("the local supervisor has exited", || local.exit_status().is_some());
    workload.end_phase("the first machine has taken over");

    let mut cluster = Deployment { network, machines, services, operator };
    wait_long_until("the status says that all copies are on one machine", || {
        let overview = &cluster.json("status")["overview"];
        overview["health"] == "degraded"
            && overview["reason"].to_string().contains("4 of the copies")
    });
    [1, 2].into_iter().for_each(|index| cluster.restart_service(index));
    cluster.wait_until_healthy();
    assert_eq!(cluster.nodes_up(), ["a1", "a2", "db2.1", "db2.2", "db3.1", "db3.2"]);
    assert_eq!(cluster.replicas().unwrap(), ["reader1"]);
    // The primary and the replica share the `--memory` of the local cluster.
    assert_eq!(cluster.client().query("show shared_buffers"), "128MB");
    workload.end_phase("the nodes have moved");
    workload.verify();

    // The history has come along, and the database survives its first machine.
    cluster.client().query("create table later as select 1 n");
    let undo = cluster.json("pg backtrack --snapshot local")["undo_lsn"].clone();
    assert_eq!(cluster.client().query("select to_regclass('later')"), "");
    cluster.quorate(&format!("pg backtrack --to {undo}"));
    cluster.machines[0].power_off();
    let client = cluster.client_of(&[1, 2], 5432);
    wait_long_until("a client commits", || {
        client.try_query("insert into later values (2)").is_some()
    });
    assert_eq!(client.query("select min(n) from later"), "1");
}
