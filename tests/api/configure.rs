//! `quorate configure`, and what `quorate serve` and commands refuse before they change anything.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use crate::support::{directory, fail, succeed, text, unused_path};

#[test]
fn configure_keeps_the_volume_the_password_and_the_authority() {
    let into = unused_path("configure");
    let arguments = ["configure", "--into", text(&into)];
    assert!(fail(&[&arguments[..], &["a", "b"]].concat()).contains("three zones"));
    assert!(fail(&[&arguments[..], &["a", "b", "A"]].concat()).contains("the same host"));
    assert!(!into.exists());
    let with_hosts = [&arguments[..], &["db1.example.com", "10.0.2.1", "[fd00::3]"]].concat();
    succeed(&with_hosts);
    let kept = [
        "server/quorate.toml",
        "server/postgres.password",
        "server/status.token",
        "certificates/ca.key",
    ];
    let read = || kept.map(|name| fs::read(into.join(name)).unwrap());
    let before = read();
    assert!(fail(&with_hosts).contains("was not changed"));
    assert!(fail(&[&arguments[..], &["--name=db.example.com"]].concat()).contains("client_names"));
    succeed(&arguments);
    assert_eq!(read(), before);
    for (name, exists) in [
        ("server/certificates/writer.pem", true),
        ("server/certificates/ca.key", false),
        ("operator/status.token", true),
        ("operator/certificates/operator.pem", true),
        ("operator/certificates/writer.pem", false),
    ] {
        let mode = fs::metadata(into.join(name)).ok().map(|it| it.permissions().mode() & 0o777);
        assert_eq!(mode, exists.then_some(0o600), "{name}");
    }
}

#[test]
fn serve_refuses_a_directory_or_a_bundle_that_is_not_its_own() {
    let into = unused_path("serve-refusals");
    succeed(&["configure", "--into", text(&into), "127.0.71.1", "127.0.72.1", "127.0.73.1"]);
    // The first machine needs no PostgreSQL, and listens only on its own address.
    let file = into.join("quorate.toml");
    let lines = "zone = \"a\"\nwriter = false\nlisten = \"127.0.71.1\"";
    fs::write(&file, fs::read_to_string(&file).unwrap().replace("zone = \"a\"", lines)).unwrap();
    let data = directory("serve-refusals-data");
    let serve = |config: &std::path::Path, machine| {
        fail(&["serve", "--config", text(config), "--machine", machine, "--dir", text(&data)])
    };
    let operator = into.join("operator/quorate.toml");
    assert!(serve(&operator, "machine1").contains("`server` directory"));
    assert!(serve(&file, "db1").contains("the machines are machine1, machine2, machine3"));
    fs::write(data.join("cluster.toml"), "").unwrap();
    assert!(serve(&file, "machine1").contains("holds a local cluster"));
    fs::write(data.join("machine.toml"), "volume = \"1\"\nmachine = \"machine1\"").unwrap();
    assert!(serve(&file, "machine1").contains("belongs to machine `machine1` of volume 1,"));

    let error = fail(&["pg", "switch", "--config", text(&operator)]);
    assert!(error.contains("no machine") && error.contains("127.0.72.1:7443"), "{error}");
}
