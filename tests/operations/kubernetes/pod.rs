//! Runs a Pod object as a Docker container with the same security context.

use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::Path;

use serde_json::Value;

use super::control_plane::ControlPlane;
use crate::operations::docker::{Bridge, Container};
use crate::support::text;

pub(super) fn string(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("{value} is not a string"))
}

/// Returns the elements of a list that may be absent.
pub(super) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Starts the container of `pod`. `home` has the FUSE device, and gets the volumes.
pub(super) fn start(
    pod: &Value,
    cluster: &ControlPlane,
    bridge: &Bridge,
    home: &Path,
) -> Container {
    let spec = &pod["spec"];
    let container = &spec["containers"][0];
    let name = string(&pod["metadata"]["name"]);
    let mut words = security_options(&spec["securityContext"], &container["securityContext"]);
    let limits = &container["resources"]["limits"];
    words.push(format!("--memory={}B", string(&limits["memory"])));
    words
        .extend(limits.get(super::FUSE).map(|_| format!("--device={}/fuse:/dev/fuse", text(home))));
    let subdomain = spec["subdomain"].as_str();
    words
        .extend(subdomain.map(|set| format!("--net-alias={name}.{set}.default.svc.cluster.local")));
    for variable in items(&container["env"]) {
        let value = match variable["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
            Some(path) => path.split('.').fold(pod, |object, key| &object[key]),
            None => &variable["value"],
        };
        words.push(format!("--env={}={}", string(&variable["name"]), string(value)));
    }
    for mount in items(&container["volumeMounts"]) {
        let volume = items(&spec["volumes"]).find(|one| one["name"] == mount["name"]).unwrap();
        let own = format!("{}-{}", string(&pod["metadata"]["uid"]), string(&volume["name"]));
        let path = home.join(volume["persistentVolumeClaim"]["claimName"].as_str().unwrap_or(&own));
        prepare(&path, volume, spec, cluster);
        let mode = if mount["readOnly"] == true { "ro" } else { "rw" };
        words.push(format!("--volume={}:{}:{mode}", text(&path), string(&mount["mountPath"])));
    }
    let mut command = items(&container["command"]).map(string);
    words.extend(command.next().map(|program| format!("--entrypoint={program}")));
    let words = words.iter().map(String::as_str).chain([string(&container["image"])]);
    let words = words.chain(command).chain(items(&container["args"]).map(string));
    let Bridge { name: network, client } = bridge;
    let options = format!(
        "--no-healthcheck --hostname {name} --network {network} \
         --add-host kubernetes.default.svc:{client}"
    );
    Container::start(&options, &Vec::from_iter(words))
}

fn security_options(pod: &Value, container: &Value) -> Vec<String> {
    assert_eq!(pod["seccompProfile"]["type"], "RuntimeDefault");
    let mut words = vec![
        format!("--user={}:{}", pod["runAsUser"], pod["runAsGroup"]),
        format!("--group-add={}", pod["fsGroup"]),
    ];
    for (key, value) in container.as_object().unwrap() {
        match key.as_str() {
            "readOnlyRootFilesystem" => words.push(format!("--read-only={value}")),
            "allowPrivilegeEscalation" => {
                words.push(format!("--security-opt=no-new-privileges={}", *value == false));
            }
            "appArmorProfile" if value["type"] == "Unconfined" => {
                words.push("--security-opt=apparmor=unconfined".into());
            }
            "capabilities" => words.extend(["add", "drop"].iter().flat_map(|list| {
                items(&value[list]).map(move |name| format!("--cap-{list}={}", string(name)))
            })),
            _ => panic!("`{key}` has no option"),
        }
    }
    words
}

/// Creates a volume at `path`, with the owners and the modes that a kubelet gives it.
fn prepare(path: &Path, volume: &Value, spec: &Value, cluster: &ControlPlane) {
    let number = |value: &Value| u32::try_from(value.as_u64().unwrap()).unwrap();
    let set_mode = |path: &Path, mode| fs::set_permissions(path, PermissionsExt::from_mode(mode));
    fs::create_dir_all(path).unwrap();
    chown(path, None, Some(number(&spec["securityContext"]["fsGroup"]))).unwrap();
    set_mode(path, if volume["emptyDir"].is_object() { 0o2777 } else { 0o2775 }).unwrap();
    let write = |name: &str, content: &str| {
        let file = path.join(name);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(&file, content).unwrap();
        set_mode(&file, number(&volume["projected"]["defaultMode"])).unwrap();
    };
    for source in items(&volume["projected"]["sources"]) {
        if let Some(name) = source["configMap"]["name"].as_str() {
            let map = cluster.get(&format!("configmap {name}"));
            map["data"]
                .as_object()
                .unwrap()
                .iter()
                .for_each(|(key, file)| write(key, string(file)));
        } else if let Some(name) = source["secret"]["name"].as_str() {
            let secret = cluster.get(&format!("secret {name}"));
            for item in items(&source["secret"]["items"]) {
                let encoded = string(&secret["data"][string(&item["key"])]);
                write(
                    string(&item["path"]),
                    &cluster.0.run(&format!("echo {encoded} | base64 -d")),
                );
            }
        } else if source["serviceAccountToken"].is_object() {
            let account = &spec["serviceAccountName"];
            write("token", &cluster.0.run(&format!("kubectl create token {account}")));
            write("namespace", "default");
        }
    }
}
