//! Follows `docs/operating/kubernetes.md` on a real control plane, and runs its pods.

mod control_plane;
mod pod;

use std::collections::BTreeSet;

use serde_json::Value;

use self::control_plane::{ControlPlane, ZONE_LABEL};
use self::pod::{Pod, string};
use super::{page, unprivileged};
use crate::support::machines::Network;
use crate::support::markdown::code_blocks;
use crate::support::wait_long_until;

/// The zones of the documented values, and one that the chart must not use.
const ZONES: [&str; 4] = ["west-1a", "west-1b", "west-1c", "west-1d"];

/// The device plugin's resource in the documented values.
const FUSE: &str = "example.com/fuse";

/// Returns the documented shell block that contains `words`.
fn documented(words: &str) -> String {
    let blocks = code_blocks(&page("kubernetes"), "sh");
    blocks.into_iter().find(|block| block.contains(words)).unwrap()
}

/// Installs the chart as documented.
fn install(name: &str) -> (Network, ControlPlane) {
    let mut network = unprivileged::network(name);
    let control_plane = ControlPlane::start(&mut network);
    control_plane.add_nodes(&ZONES, FUSE);
    control_plane.0.write("values.yaml", &code_blocks(&page("kubernetes"), "yaml")[0]);
    control_plane.0.run(&documented("helm install"));
    control_plane.0.run(&documented("create secret"));
    (network, control_plane)
}

fn selects(selector: &Value, pod: &Value) -> bool {
    selector
        .as_object()
        .unwrap()
        .iter()
        .all(|(key, value)| pod["metadata"]["labels"][key] == *value)
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root, dnsmasq, Helm and Kubernetes"]
fn the_api_server_accepts_the_chart_and_the_scheduler_spreads_it() {
    let (_network, control_plane) = install("kubernetes-api");
    let run = |script: &str| control_plane.0.run(script);
    let pods = control_plane.scheduled_pods("default", 9);
    let configuration = control_plane.get("configmap quorate");
    let file: toml::Table = string(&configuration["data"]["quorate.toml"]).parse().unwrap();
    let (mut storage_nodes, mut database_zones) = (BTreeSet::new(), BTreeSet::new());
    for machine in file["machine"].as_array().unwrap() {
        let name = machine["name"].as_str().unwrap();
        let pod = pods.iter().find(|pod| pod["metadata"]["name"] == name).unwrap();
        let node = string(&pod["spec"]["nodeName"]);
        let labels = control_plane.get(&format!("node {node}"))["metadata"]["labels"].clone();
        let zone = string(&labels[ZONE_LABEL]).to_owned();
        assert_ne!(zone, ZONES[3], "{name}");
        if name.contains("storage") {
            let letter = machine["zone"].as_str().unwrap();
            assert_eq!(zone, format!("west-1{letter}"), "{name}");
            storage_nodes.insert(node);
        } else if name.contains("database") {
            database_zones.insert(zone);
        }
    }
    assert_eq!((storage_nodes.len(), database_zones.len()), (6, 2));
    wait_long_until("the budgets cover the database, replica and storage pods", || {
        let budgets = control_plane.list("poddisruptionbudgets");
        budgets.iter().map(|it| it["status"]["expectedPods"].as_u64()).eq([2, 1, 6].map(Some))
    });
    let label =
        "kubectl label --dry-run=server namespace default pod-security.kubernetes.io/enforce";
    let violations = run(&format!("{label}=restricted 2>&1"));
    assert!(violations.contains("quorate-database-0 (and 2 other pods)"), "{violations}");
    assert!(!violations.contains("storage"), "{violations}");

    // The other branches of the templates, with the longest name, and the commands of NOTES.txt.
    let release = format!(
        "{} operations/helm/quorate --namespace other --values values.yaml --set \
         'fuse.resource=,fuse.privileged=true,service.type=LoadBalancer,secret=keys' --set \
         'image.pullSecrets={{registry}},replica.count=0,database.count=3'",
        "x".repeat(28)
    );
    let notes = run(&format!("helm install --create-namespace {release}"));
    let commands: Vec<&str> = notes.lines().filter_map(|line| line.strip_prefix("  ")).collect();
    run(&commands.join("\n"));
    let keys = |secret: &str| -> Vec<String> {
        control_plane.get(secret)["data"].as_object().unwrap().keys().cloned().collect()
    };
    assert_eq!(keys("secret keys --namespace other"), keys("secret quorate"));
    assert!(!keys("secret quorate").contains(&"ca.key".to_owned()));
    control_plane.scheduled_pods("other", 9);
    // Unlike Helm, this also fails on a field that the server does not know.
    let strict = "kubectl apply --dry-run=server --validate=strict --filename -";
    run(&format!("helm get manifest quorate | {strict}"));
    run(&format!("helm template {release} | {strict} --namespace other"));
}

/// The pods of the release `quorate`, by name, and the control plane, which is also their client.
struct Release {
    pods: Vec<Pod>,
    control_plane: ControlPlane,
}

impl Release {
    fn publish_addresses(&self) {
        let records: String = self.pods.iter().map(Pod::host_record).collect();
        for pod in &self.pods {
            pod.machine.write("/etc/hosts", &format!("127.0.0.1 localhost\n{records}"));
        }
    }

    fn start(&mut self, index: usize) {
        self.pods[index].start(&self.control_plane);
    }

    /// Replaces a pod, which gives it a new address.
    fn restart(&mut self, index: usize) {
        self.pods[index].stop();
        self.pods[index].machine.change_address();
        self.publish_addresses();
        self.start(index);
        self.wait_long_until_ready();
    }

    fn wait_long_until_ready(&self) {
        for pod in &self.pods {
            wait_long_until(&format!("{} is ready", pod.machine.name), || {
                pod.passes("readinessProbe")
            });
        }
    }

    /// Runs the documented `psql` against each pod that a Service selects, and returns the outputs.
    fn query(&self, service: &str, sql: &str) -> Vec<String> {
        let psql = documented("psql").trim().replace("quorate-primary", service);
        let spec = &self.control_plane.get(&format!("service {service}"))["spec"];
        let backends = self.pods.iter().filter(|pod| selects(&spec["selector"], &pod.object));
        let outputs = backends.map(|pod| {
            let (address, port) =
                (pod.machine.address(), pod.port(&spec["ports"][0]["targetPort"]));
            self.control_plane.0.run(&format!(
                "cd cluster/operator/certificates; export PGPASSWORD=$(cat ../postgres.password)
                 PGHOSTADDR={address} PGPORT={port} timeout 60 {psql} -qAtXc '{sql}' 2>&1 || true"
            ))
        });
        outputs.collect()
    }

    /// Waits until both Services return `rows` rows through each of `backends` pods.
    fn wait_for_rows(&self, rows: usize, backends: usize) {
        for (service, is_replica) in [("quorate-primary", "f"), ("quorate-replicas", "t")] {
            wait_long_until(&format!("{service} returns {rows} rows"), || {
                self.query(service, "select count(*), pg_is_in_recovery() from kept")
                    == vec![format!("{rows}|{is_replica}"); backends]
            });
        }
    }
}

#[test]
#[ignore = "long: needs PostgreSQL, root, dnsmasq, Helm, Kubernetes and a setuid fusermount3"]
fn the_pods_of_the_chart_serve_queries() {
    let (mut network, control_plane) = install("kubernetes-pods");
    let pods = control_plane.scheduled_pods("default", 9).into_iter();
    let pods = pods.map(|object| Pod::new(&mut network, object)).collect();
    let mut release = Release { pods, control_plane };
    let (databases, replica, storage) = (0..2, 2, 3..9);
    release.publish_addresses();

    // The others may be scheduled much later.
    for index in [databases.start, storage.start] {
        release.start(index);
        wait_long_until("a lone pod is live", || release.pods[index].passes("livenessProbe"));
    }
    assert!(!release.pods[databases.start].passes("readinessProbe"));
    (1..storage.start).chain(storage.clone().skip(1)).for_each(|index| release.start(index));
    release.wait_long_until_ready();
    wait_long_until("the primary accepts connections", || {
        release.query("quorate-primary", "select 1") == ["1"; 3]
    });
    let sql = "set client_min_messages = error; create table if not exists kept (id int); \
               insert into kept values (1)";
    assert_eq!(release.query("quorate-primary", sql), [""; 3]);
    release.wait_for_rows(3, 3);
    let command = documented("kubectl exec");
    let (_, status) = command.split_once(" -- ").unwrap();
    let is_healthy = |pod: &Pod| pod.exec(status).output().unwrap().status.success();
    wait_long_until("the status is healthy", || is_healthy(&release.pods[0]));

    // Without a write quorum, no pod must be killed.
    storage.clone().step_by(2).for_each(|index| release.pods[index].stop());
    wait_long_until("the outage is visible", || !is_healthy(&release.pods[0]));
    for index in (0..=replica).chain(storage.clone().skip(1).step_by(2)) {
        assert!(release.pods[index].passes("livenessProbe"), "pod {index}");
    }
    storage.clone().step_by(2).for_each(|index| release.pods[index].machine.change_address());
    release.publish_addresses();
    storage.step_by(2).for_each(|index| release.start(index));
    release.wait_long_until_ready();
    release.wait_for_rows(3, 3);

    // A rolling update to a configuration with another replica. Storage keeps the old one.
    release.control_plane.0.run(&documented("helm upgrade"));
    let mut added = Value::Null;
    wait_long_until("the new pod exists", || {
        let pods =
            release.control_plane.list("pods --field-selector metadata.name=quorate-replica-1");
        pods.into_iter().next().map(|pod| added = pod).is_some()
    });
    release.pods.push(Pod::new(&mut network, added));
    release.publish_addresses();
    release.start(9);
    (0..=replica).rev().for_each(|index| release.restart(index));
    release.wait_for_rows(3, 4);
    assert_eq!(release.query("quorate-primary", "insert into kept values (2)"), [""; 4]);
    release.wait_for_rows(7, 4);
}
