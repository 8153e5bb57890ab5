//! A real Kubernetes control plane on a machine. Its nodes and disks are only API objects.

use std::os::unix::fs::symlink;

use serde_json::{Value, json};

use crate::operations::copy_operations;
use crate::support::machines::{Machine, Network};
use crate::support::{require, wait_long_until};

pub(super) const ZONE_LABEL: &str = "topology.kubernetes.io/zone";

const PROGRAMS: [&str; 6] =
    ["etcd", "helm", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubectl"];

const KUBECONFIG: &str = "
apiVersion: v1
kind: Config
current-context: test
clusters:
  - name: test
    cluster: { server: 'https://127.0.0.1', certificate-authority: /srv/tls/apiserver.crt }
users: [{ name: test, user: { token: test } }]
contexts: [{ name: test, context: { cluster: test, user: test } }]
";

const ETCD: &str = "etcd --data-dir /run/etcd --listen-peer-urls http://127.0.0.1:2380 \
    --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379";

/// Without a kubelet, nothing would remove the taint of a new node.
const API_SERVER: &str = "kube-apiserver --etcd-servers=http://127.0.0.1:2379 --cert-dir=tls \
    --secure-port=443 --advertise-address=127.0.0.1 --endpoint-reconciler-type=none \
    --service-cluster-ip-range=10.96.0.0/24 --token-auth-file=tokens --authorization-mode=RBAC \
    --service-account-issuer=test --service-account-key-file=accounts.pub \
    --service-account-signing-key-file=accounts.key --allow-privileged \
    --disable-admission-plugins=TaintNodesByCondition";

const CONTROLLERS: &str = "kube-controller-manager --kubeconfig=.kube/config --secure-port=0 \
    --leader-elect=false --root-ca-file=tls/apiserver.crt --controllers=disruption,\
    garbagecollector,job,persistentvolume-binder,root-ca-cert-publisher,serviceaccount,statefulset";

const SCHEDULER: &str =
    "kube-scheduler --kubeconfig=.kube/config --secure-port=0 --leader-elect=false";

/// The machine has `helm`, `kubectl`, `quorate` and `operations/`.
pub(super) struct ControlPlane(pub(super) Machine);

impl ControlPlane {
    pub(super) fn start(network: &mut Network) -> Self {
        let machine = network.add("control-plane");
        for program in PROGRAMS {
            let path = require::program(program);
            symlink(path, machine.path(&format!("/usr/local/bin/{program}"))).unwrap();
        }
        copy_operations(&machine);
        machine.write(".kube/config", KUBECONFIG);
        machine.write("tokens", "test,admin,admin,system:masters\n");
        let key = rcgen::KeyPair::generate().unwrap();
        machine.write("accounts.key", &key.serialize_pem());
        machine.write("accounts.pub", &key.public_key_pem());
        let start = |command: &str| {
            let words: Vec<&str> = command.split(' ').collect();
            machine.start(words[0], &words);
        };
        [ETCD, API_SERVER].into_iter().for_each(start);
        wait_long_until("the API server has started", || {
            machine.path("tls/apiserver.key").exists()
        });
        wait_long_until("the API server is ready", || {
            machine.shell("sleep 1; kubectl get --raw /readyz").output().unwrap().status.success()
        });
        [CONTROLLERS, SCHEDULER].into_iter().for_each(start);
        Self(machine)
    }

    /// Adds two nodes to each zone, with a device plugin's resource, and enough disks.
    pub(super) fn add_nodes(&self, zones: &[&str], device: &str) {
        let default = json!({ "storageclass.kubernetes.io/is-default-class": "true" });
        let mut items = vec![json!({
            "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass",
            "metadata": { "name": "disks", "annotations": default },
            "provisioner": "example.com/disks", "allowVolumeExpansion": true,
        })];
        for (zone, number) in zones.iter().flat_map(|zone| [(zone, 1), (zone, 2)]) {
            let name = format!("{zone}-{number}");
            let labels = json!({ ZONE_LABEL: zone, "kubernetes.io/hostname": name });
            items.push(json!({
                "apiVersion": "v1", "kind": "Node", "metadata": { "name": name, "labels": labels },
                "status": { "capacity": { "cpu": 8, "memory": "32Gi", "pods": 110, device: 8 } },
            }));
        }
        items.extend((0..20).map(|number| {
            json!({
                "apiVersion": "v1", "kind": "PersistentVolume",
                "metadata": { "name": format!("disk-{number}") },
                "spec": {
                    "accessModes": ["ReadWriteOnce"], "capacity": { "storage": "100Gi" },
                    "storageClassName": "disks",
                    "hostPath": { "path": format!("/disks/{number}") },
                },
            })
        }));
        let list = json!({ "apiVersion": "v1", "kind": "List", "items": items });
        self.0.write("nodes.json", &list.to_string());
        self.0.run("kubectl create --filename nodes.json");
    }

    /// Returns the result of `kubectl get`.
    pub(super) fn get(&self, arguments: &str) -> Value {
        serde_json::from_str(&self.0.run(&format!("kubectl get --output json {arguments}")))
            .unwrap()
    }

    pub(super) fn list(&self, arguments: &str) -> Vec<Value> {
        self.get(arguments)["items"].as_array().unwrap().clone()
    }

    /// Waits until `count` pods of `namespace` are assigned to nodes, and returns them by name.
    pub(super) fn scheduled_pods(&self, namespace: &str, count: usize) -> Vec<Value> {
        let list = || self.list(&format!("pods --namespace {namespace} --selector quorate/set"));
        wait_long_until("all pods are scheduled", || {
            list().iter().filter(|pod| pod["spec"]["nodeName"].is_string()).count() == count
        });
        list()
    }
}
