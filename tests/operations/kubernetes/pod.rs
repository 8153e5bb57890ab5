//! Runs a Pod object on a machine, in place of a kubelet and a container runtime.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use serde_json::Value;

use super::control_plane::ControlPlane;
use crate::operations::unprivileged::provide_fuse;
use crate::support::machines::{Machine, Network, Service};

pub(super) struct Pod {
    pub(super) object: Value,
    pub(super) machine: Machine,
    process: Option<Service>,
}

pub(super) fn string(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("{value} is not a string"))
}

/// Returns the elements of a list that may be absent.
fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

impl Pod {
    /// Creates the pod's machine, with the user of the image.
    pub(super) fn new(network: &mut Network, object: Value) -> Self {
        let machine = network.add(string(&object["spec"]["hostname"]));
        let user = &object["spec"]["securityContext"]["runAsUser"];
        machine.run(&format!("useradd --uid {user} --user-group quorate"));
        Self { object, machine, process: None }
    }

    fn container(&self) -> &Value {
        &self.object["spec"]["containers"][0]
    }

    /// Returns the line of `/etc/hosts` that stands in for the headless Service.
    pub(super) fn host_record(&self) -> String {
        let subdomain = string(&self.object["spec"]["subdomain"]);
        let namespace = string(&self.object["metadata"]["namespace"]);
        let (address, name) = (self.machine.address(), &self.machine.name);
        format!("{address} {name}.{subdomain}.{namespace}.svc.cluster.local\n")
    }

    pub(super) fn port(&self, name: &Value) -> &Value {
        &items(&self.container()["ports"]).find(|it| it["name"] == *name).unwrap()["containerPort"]
    }

    /// Mounts the volumes, and starts the container.
    pub(super) fn start(&mut self, control_plane: &ControlPlane) {
        let has_fuse = self.container()["resources"]["limits"][super::FUSE].is_string();
        provide_fuse(&self.machine, if has_fuse { "666" } else { "000" });
        // The root file system is read-only. The user cannot write anywhere else.
        self.machine.run("mount -o remount,ro /tmp; mount -o remount,ro /var/tmp");
        for mount in items(&self.container()["volumeMounts"]) {
            let (source, target) = (self.prepare(mount, control_plane), &mount["mountPath"]);
            let mode = if mount["readOnly"] == true { "ro" } else { "rw" };
            self.machine
                .run(&format!("mkdir -p {target}; mount --bind -o {mode} {source} {target}"));
        }
        let mut words = self.launcher();
        words.push("quorate".into());
        words.extend(items(&self.container()["args"]).map(|word| string(word).to_owned()));
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        self.process = Some(self.machine.start("container", &words));
    }

    /// Deletes the pod, and checks that its container succeeds. Only its claims survive.
    pub(super) fn stop(&mut self) {
        self.process.take().unwrap().stop();
        self.machine.power_off();
        self.machine.power_on();
    }

    /// Returns a command that runs in the container, as with `kubectl exec`.
    pub(super) fn exec(&self, script: &str) -> Command {
        let mut command = self.machine.command("env");
        command.args(self.launcher()).args(["sh", "-ec", script]);
        command
    }

    /// Returns whether a probe succeeds.
    pub(super) fn passes(&self, probe: &str) -> bool {
        let request = &self.container()[probe]["httpGet"];
        let (address, port) = (self.machine.address(), self.port(&request["port"]));
        let url = format!("http://{address}:{port}{}", string(&request["path"]));
        let timeout = self.container()[probe]["timeoutSeconds"].to_string();
        let mut curl = self.machine.command("curl");
        curl.args(["--fail", "--max-time", &timeout, &url]).output().unwrap().status.success()
    }

    /// Returns the words that run a program with the container's user, privileges and environment.
    fn launcher(&self) -> Vec<String> {
        let (pod, own) =
            (&self.object["spec"]["securityContext"], &self.container()["securityContext"]);
        assert_eq!(own["capabilities"]["drop"][0], "ALL");
        let added = items(&own["capabilities"]["add"]).map(|it| format!("+{}", string(it)));
        let capabilities: Vec<String> = ["-all".to_owned()].into_iter().chain(added).collect();
        let mut words = vec![
            "setpriv".to_owned(),
            format!("--reuid={}", pod["runAsUser"]),
            format!("--regid={}", pod["runAsGroup"]),
            format!("--groups={}", pod["fsGroup"]),
            format!("--bounding-set={}", capabilities.join(",").to_lowercase()),
        ];
        if own["allowPrivilegeEscalation"] == false {
            words.push("--no-new-privs".into());
        }
        words.push("env".into());
        for variable in items(&self.container()["env"]) {
            let value = match variable["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
                Some(path) => path.split('.').fold(&self.object, |object, key| &object[key]),
                None => &variable["value"],
            };
            words.push(format!("{}={}", string(&variable["name"]), string(value)));
        }
        words
    }

    /// Creates the volume of `mount` with the owners and modes of a kubelet, and returns its path.
    fn prepare(&self, mount: &Value, control_plane: &ControlPlane) -> String {
        let spec = &self.object["spec"];
        let volume = items(&spec["volumes"]).find(|it| it["name"] == mount["name"]).unwrap();
        let group = &spec["securityContext"]["fsGroup"];
        let path = format!("volumes/{}", string(&mount["name"]));
        if volume["persistentVolumeClaim"].is_object() {
            self.machine.run(&format!("install -d -g {group} -m 2775 {path} {path}/lost+found"));
            return path;
        }
        self.machine.run(&format!("rm -rf {path}; install -d -g {group} -m 2777 {path}"));
        let Some(mode) = volume["projected"]["defaultMode"].as_u64() else {
            assert!(volume["emptyDir"].is_object(), "{volume}");
            return path;
        };
        let write = |name: &str, content: &str| {
            let file = format!("{path}/{name}");
            self.machine.write(&file, content);
            let mode = fs::Permissions::from_mode(mode.try_into().unwrap());
            fs::set_permissions(self.machine.path(&file), mode).unwrap();
        };
        for source in items(&volume["projected"]["sources"]) {
            if let Some(name) = source["configMap"]["name"].as_str() {
                let map = control_plane.get(&format!("configmap {name}"));
                map["data"]
                    .as_object()
                    .unwrap()
                    .iter()
                    .for_each(|(key, it)| write(key, string(it)));
            } else {
                let secret = control_plane.get(&format!("secret {}", source["secret"]["name"]));
                for item in items(&source["secret"]["items"]) {
                    let encoded = string(&secret["data"][string(&item["key"])]);
                    let content = self.machine.run(&format!("echo {encoded} | base64 --decode"));
                    write(string(&item["path"]), &format!("{content}\n"));
                }
            }
        }
        path
    }
}
