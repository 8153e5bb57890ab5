//! Stands in for the kubelets and the Services: starts and stops the scheduled pods, reports their
//! probes to the API server, and lists the ready ones in the client's `/etc/hosts`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};

use super::control_plane::ControlPlane;
use super::pod::{self, items, string};
use crate::operations::docker::{Bridge, Container, address, docker, fuse_device, inspect, logs};
use crate::support::{directory, wait_for_copy};

/// The pause between two rounds of probes.
const PERIOD: Duration = Duration::from_secs(1);

pub(super) struct Pod {
    pub(super) object: Value,
    pub(super) container: Container,
    address: String,
    /// The failed readiness probes since the last success, if there was one.
    failures: Option<u64>,
    is_stopping: bool,
    reported: Value,
}

impl Pod {
    pub(super) fn is_ready(&self) -> bool {
        let probe = &self.object["spec"]["containers"][0]["readinessProbe"];
        !self.is_stopping
            && self.failures.is_some_and(|count| Some(count) < probe["failureThreshold"].as_u64())
    }

    pub(super) fn passes(&self, probe: &str, cluster: &ControlPlane) -> bool {
        let container = &self.object["spec"]["containers"][0];
        let Some(probe) = container.get(probe) else { return false };
        if let Some(exec) = probe.get("exec") {
            let words =
                Vec::from_iter(items(&exec["command"]).map(|it| format!("'{}'", string(it))));
            let script = format!("timeout {} {}", probe["timeoutSeconds"], words.join(" "));
            return self.container.shell(&script).output().unwrap().status.success();
        }
        let request = &probe["httpGet"];
        let port = items(&container["ports"]).find(|port| port["name"] == request["port"]).unwrap();
        let url = format!("{}:{}{}", self.address, port["containerPort"], string(&request["path"]));
        let curl = format!("curl --fail --max-time {} {url}", probe["timeoutSeconds"]);
        cluster.0.shell(&curl).output().unwrap().status.success()
    }
}

pub(super) struct PodRunner<'a> {
    pub(super) pods: BTreeMap<String, Pod>,
    cluster: &'a ControlPlane,
    services: Vec<Value>,
    bridge: Bridge,
    home: PathBuf,
}

impl<'a> PodRunner<'a> {
    pub(super) fn new(cluster: &'a ControlPlane) -> Self {
        let home = directory("kubernetes-volumes");
        fuse_device(&home);
        let services = cluster.list("services --selector app.kubernetes.io/name=quorate");
        Self {
            pods: BTreeMap::new(),
            cluster,
            services,
            bridge: Bridge::create(3, &cluster.0),
            home,
        }
    }

    /// Runs the pods until `condition` holds. A container that fails, fails the test.
    pub(super) fn run_until(&mut self, what: &str, mut condition: impl FnMut(&Self) -> bool) {
        wait_for_copy(what, || {
            thread::sleep(PERIOD);
            let objects = self.cluster.list("pods");
            self.pods.retain(|_, pod| {
                objects.iter().any(|one| one["metadata"]["uid"] == pod.object["metadata"]["uid"])
            });
            let running = docker("ps --quiet --no-trunc");
            for object in objects.iter().filter(|pod| pod["spec"]["nodeName"].is_string()) {
                self.sync(object, &running);
            }
            self.publish_services();
            condition(self)
        });
    }

    pub(super) fn ready(&self) -> usize {
        self.pods.values().filter(|pod| pod.is_ready()).count()
    }

    fn sync(&mut self, object: &Value, running: &str) {
        let name = string(&object["metadata"]["name"]);
        let cluster = self.cluster;
        let Some(pod) = self.pods.get_mut(name) else {
            let container = pod::start(object, cluster, &self.bridge, &self.home);
            let pod = Pod {
                object: object.clone(),
                address: address(&container.0),
                container,
                failures: None,
                is_stopping: false,
                reported: Value::Null,
            };
            self.pods.insert(name.into(), pod);
            return;
        };
        let id = &pod.container.0;
        let is_running = running.contains(id);
        let is_deleted = object["metadata"]["deletionTimestamp"].is_string();
        if is_deleted && !std::mem::replace(&mut pod.is_stopping, true) && is_running {
            docker(&format!("kill --signal TERM {id}"));
        }
        let passes = is_running && pod.passes("readinessProbe", cluster);
        pod.failures = if passes { Some(0) } else { pod.failures.map(|count| count + 1) };
        let status = if is_running {
            let container = &object["spec"]["containers"][0];
            let ready = if pod.is_ready() { "True" } else { "False" };
            json!({
                "phase": "Running",
                "conditions": [{ "type": "Ready", "status": ready }],
                "containerStatuses": [{ "name": container["name"], "state": { "running": {} } }],
            })
        } else {
            assert_eq!(inspect(id, "State.ExitCode"), "0", "{name}: {}", logs(id));
            json!({ "phase": "Succeeded" })
        };
        if is_deleted && !is_running {
            cluster.0.run(&format!("kubectl delete pod {name} --force --wait=false"));
        } else if status != pod.reported {
            let patch = json!({ "status": status });
            cluster.0.run(&format!("kubectl patch pod {name} --subresource status -p '{patch}'"));
            pod.reported = status;
        }
    }

    fn publish_services(&self) {
        let mut hosts = "127.0.0.1 localhost\n".to_owned();
        for service in &self.services {
            let selector = service["spec"]["selector"].as_object().unwrap();
            for pod in self.pods.values().filter(|pod| pod.is_ready()) {
                let labels = &pod.object["metadata"]["labels"];
                if selector.iter().all(|(key, value)| labels[key] == *value) {
                    hosts += &format!("{} {}\n", pod.address, string(&service["metadata"]["name"]));
                }
            }
        }
        self.cluster.0.write("/etc/hosts", &hosts);
    }
}
