//! Rendering the Helm chart, and its refusals. `kubernetes` installs and runs it.

use std::fs;
use std::process::{Command, Output};

use quorate_status::http::TOKEN_FILE;
use serde_json::Value;

use super::read;
use crate::support::{directory, repository, require, succeed, text};

const REQUIRED: &str = "zones={x,y,z},fuse.resource=example.com/fuse";

fn template(release: &str, values: &[&str]) -> Output {
    let mut helm = Command::new("helm");
    helm.args(["template", release]).arg(repository().join("operations/helm/quorate"));
    helm.args(["--namespace", "shop", "--kube-version", "1.30.0"]);
    helm.args(values.iter().flat_map(|value| ["--set", value])).output().unwrap()
}

fn render(values: &str) -> Vec<Value> {
    let output = template("db", &[REQUIRED, values]);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_saphyr::from_multiple(&String::from_utf8(output.stdout).unwrap()).unwrap()
}

#[test]
#[ignore = "system: needs Helm"]
fn the_configuration_is_valid_and_lists_the_pods() {
    require::program("helm");
    for (values, count) in [
        ("replica.count=0", 8),
        ("replica.count=15,database.count=3", 24),
        ("replica.promotable=false,volume=f00d,clients.allow={10.0.0.0/8,fd00::/8}", 9),
        ("storage.backtrackWindowLsns=1800000,storage.memoryMib=900,clients.names={a.example}", 9),
        ("backup.url=s3://b/new,backup.secret=s,backup.endpoint=http://s3:9000", 9),
        ("restore.url=s3://b/old,restore.snapshot=last,backup.secret=s,backup.region=eu-1", 9),
        ("database.pauseAfter=5m,database.instanceSize=1cpu/1GB..2cpu/3GB", 9),
        ("replica.instanceSize=1cpu/1GB,replica.autoscale=1..3", 9),
        ("database.secondary=true", 9),
        ("database.backtrackWindow=0s,database.backtrackBudget=5GB", 9),
        ("zones={US_West.1,us-west-2,westus-3}", 9),
    ] {
        let objects = render(values);
        let of = |kind: &'static str| objects.iter().filter(move |it| it["kind"] == kind);
        let file = of("ConfigMap").next().unwrap()["data"]["quorate.toml"].as_str().unwrap();
        let cluster = directory("chart-configuration");
        fs::write(cluster.join("quorate.toml"), file).unwrap();
        succeed(&["configure", "--into", text(&cluster)]);

        let mut pods = Vec::new();
        for set in of("StatefulSet") {
            let (name, spec) = (set["metadata"]["name"].as_str().unwrap(), &set["spec"]);
            assert_eq!(spec["podManagementPolicy"], "Parallel");
            let service = spec["serviceName"].as_str().unwrap();
            let found = of("Service").find(|it| it["metadata"]["name"] == service).unwrap();
            assert_eq!(found["spec"]["clusterIP"], "None");
            assert_eq!(found["spec"]["publishNotReadyAddresses"], true);
            let ordinals = 0..spec["replicas"].as_u64().unwrap();
            pods.extend(ordinals.map(|it| format!("{name}-{it}.{service}.shop.svc.cluster.local")));
        }
        let file: toml::Table = file.parse().unwrap();
        for (value, table, key) in [
            ("database.pauseAfter", "database", "pause_after"),
            ("database.backtrackWindow", "database", "backtrack_window"),
            ("database.backtrackBudget", "database", "backtrack_budget"),
            ("database.instanceSize", "compute", "size"),
            ("replica.instanceSize", "compute", "replica_size"),
            ("replica.autoscale", "compute", "replica_count"),
        ] {
            let set = values.split(',').find_map(|it| it.strip_prefix(value)?.strip_prefix('='));
            assert_eq!(file[table].get(key).and_then(toml::Value::as_str), set);
        }
        assert_eq!(file["database"].get("secondary").is_some(), values.contains("secondary"));
        let (machines, reserved) = file["machine"].as_array().unwrap().split_at(count);
        assert!(reserved.iter().all(|machine| machine["optional"] == true.into()), "{values}");
        let hosts: Vec<&str> = machines.iter().map(|it| it["host"].as_str().unwrap()).collect();
        assert_eq!(hosts, pods, "{values}");
        assert_eq!(pods.len(), count, "{values}");
    }
}

#[test]
#[ignore = "system: needs Helm"]
fn pods_use_the_version_and_the_user_of_the_image() {
    require::program("helm");
    let image = format!("quorate:{}", env!("CARGO_PKG_VERSION"));
    let containerfile = read("Containerfile");
    let objects = render("replica.count=1");
    let sets: Vec<&Value> = objects.iter().filter(|it| it["kind"] == "StatefulSet").collect();
    assert_eq!(sets.len(), 5);
    let scaled = render("replica.count=4");
    for (one, other) in sets.iter().zip(scaled.iter().filter(|set| set["kind"] == "StatefulSet")) {
        assert_eq!(one["spec"]["template"], other["spec"]["template"], "a replica restarts pods");
    }
    for pod in sets.iter().map(|set| &set["spec"]["template"]["spec"]) {
        assert_eq!(pod["containers"][0]["image"], image);
        let (user, group) =
            (&pod["securityContext"]["runAsUser"], &pod["securityContext"]["runAsGroup"]);
        assert!(containerfile.contains(&format!("\nUSER {user}:{group}\n")));
    }
}

/// Prometheus and the kubelet are other machines, which need the token for all but the probes.
#[test]
#[ignore = "system: needs Helm"]
fn the_monitor_sends_the_pods_token_and_the_probes_need_none() {
    require::program("helm");
    assert!(render("replica.count=1").iter().all(|it| it["kind"] != "PodMonitor"));
    let objects = render("podMonitor.enabled=true,podMonitor.labels.release=watch,secret=keys");
    let monitor = objects.iter().find(|it| it["kind"] == "PodMonitor").unwrap();
    assert_eq!(monitor["metadata"]["labels"]["release"], "watch");
    let endpoint = &monitor["spec"]["podMetricsEndpoints"][0];
    let token = &endpoint["authorization"]["credentials"];
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    for set in objects.iter().filter(|it| it["kind"] == "StatefulSet") {
        let pod = &set["spec"]["template"];
        let selector = monitor["spec"]["selector"]["matchLabels"].as_object().unwrap();
        assert!(selector.iter().all(|(name, value)| pod["metadata"]["labels"][name] == *value));
        let container = &pod["spec"]["containers"][0];
        assert!(list(&container["ports"]).iter().any(|port| port["name"] == endpoint["port"]));
        let is_token = |item: &Value| item["key"] == token["key"] && item["path"] == TOKEN_FILE;
        let sources = list(&pod["spec"]["volumes"][0]["projected"]["sources"]);
        let mut secrets = sources.iter().map(|source| &source["secret"]);
        assert!(
            secrets
                .any(|it| it["name"] == token["name"] && list(&it["items"]).iter().any(is_token))
        );
        assert_eq!(container["readinessProbe"]["httpGet"]["path"], "/serving");
        assert!(
            list(&container["livenessProbe"]["exec"]["command"])
                .contains(&"127.0.0.1:7400/".into())
        );
    }
}

#[test]
#[ignore = "system: needs Helm"]
fn bad_values_are_refused_by_name() {
    require::program("helm");
    let too_long = "x".repeat(29);
    for (release, values, cause) in [
        ("db", "zones={x,y}", "zones has 2 entries"),
        ("db", "zones={x,y,x}", "zones"),
        ("db", "zones={x,y,z\"}", "zones"),
        ("db", "fuse.resource=", "neither fuse.resource nor fuse.privileged"),
        ("db", "fuse.privileged=true", "only one may be set"),
        ("db", "image.tag=latest", "image.tag"),
        ("db", "database.count=1", "count"),
        ("db", "replica.count=16", "count"),
        ("db", "replicas.count=2", "replicas"),
        ("db", "database.resources.limits=null", "database.resources.limits.memory"),
        ("db", "storage.size=100", "size"),
        ("db", "volume=food", "volume"),
        ("db", "clients.deny={everyone}", "deny"),
        ("db", "backup.url=s3://bucket", "backup.secret"),
        ("db", "backup.url=/tmp,backup.secret=s", "url"),
        ("db.1", "replica.count=1", "release name"),
        (&too_long, "replica.count=1", "release name"),
    ] {
        let output = template(release, &[REQUIRED, values]);
        let printed = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && printed.contains(cause), "{values}: {printed}");
    }
}
