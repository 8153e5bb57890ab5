#![allow(clippy::unwrap_used)]

use super::*;

const THREE: &str = r#"volume = "f00d"
[[machine]]
name = "db1"
host = "db1.example.com"
zone = "a"
[[machine]]
name = "db2"
host = "10.0.2.1"
zone = "b"
[[machine]]
name = "db3"
host = "fd00::3"
zone = "c"
"#;

fn parse(text: &str) -> Result<ClusterConfig, ConfigError> {
    ClusterConfig::parse(Path::new("quorate.toml"), text)
}

fn machine(name: &str, zone: &str) -> String {
    format!("[[machine]]\nname = \"{name}\"\nhost = \"{name}\"\nzone = \"{zone}\"\n")
}

#[test]
fn nodes_are_spread_over_the_first_machines_of_each_zone() {
    let nodes =
        |text: &str| Vec::from_iter(parse(text).unwrap().machines.iter().map(|it| it.nodes));
    assert_eq!(nodes(THREE), [2, 2, 2]);
    assert_eq!(nodes(&THREE.replace('\n', "\r\n")), [2, 2, 2]);
    let more = [THREE, &machine("x", "a"), &machine("y", "a"), &machine("z", "d"), "nodes = 0"];
    assert_eq!(nodes(&more.concat()), [1, 2, 2, 1, 0, 0]);
    assert_eq!(nodes(&[THREE, &machine("x", "a"), "nodes = 2"].concat()), [0, 2, 2, 2]);
    assert_eq!(nodes(&[THREE, &machine("x", "a"), "spare = true"].concat()), [2, 2, 2, 0]);
}

#[test]
fn mistakes_are_refused_with_line_cause_and_remedy() {
    let add = |lines: &str| format!("{THREE}{lines}\n");
    for (text, line, cause) in [
        (add("prority = 1"), 14, "unknown field `prority`"),
        (add("priority = 16"), 14, "from 0 to 15"),
        (add("writer = false\npriority = 2"), 15, "never promoted"),
        (add("nodes = 2\nspare = true"), 14, "starts without storage nodes"),
        (add(&(machine("x", "d") + "spare = true")), 17, "this one has none"),
        (add("[repair]\nreplace_after = \"5s\""), 15, "shorter than 10s"),
        (add("nodes = 1"), 14, "zone `c` is 1"),
        (add("nodes = -1"), 14, "from 0 to 2"),
        (add(&format!("replicas = 9\n{}replicas = 9", machine("x", "a"))), 19, "18 replicas"),
        (add(&machine("db1", "a")), 15, "earlier machine has this name"),
        (add(&machine("reader1", "a")), 15, "reserved"),
        (add(&machine("x", "d")), 17, "[a, b, c, d]"),
        (THREE.replace("\"c\"", "\"b\""), 13, "[a, b]"),
        (add("priority = \"2\""), 14, "expected a number"),
        (add("listen = \"10.0.2.1\""), 14, "address of machine `db2`"),
        (THREE.replace("fd00::3", "DB1.example.com"), 12, "`db1` has the same host"),
        (THREE.replace("fd00::3", "db3:7000"), 12, "without a port"),
        (THREE.replace("fd00::3", "0.0.0.0"), 12, "one machine"),
        (THREE.replace("db2", "../x"), 7, "lower-case"),
        (THREE.replace("f00d", "xyz"), 1, "invalid `volume`"),
        (THREE.replace("zone =", "writer = false\nzone ="), 2, "no machine may run the primary"),
        (add("[ports]\napi = 7005"), 15, "`nodes` and `api` both use port 7005"),
        (add("[ports]\nnodes = 65530"), 15, "from 1 to 65528"),
        (add("[database]\ndirect = \"0.0.0.0:5420\""), 15, "`direct` and `postgres`"),
        (add("[database]\ndirect = \"6432\""), 15, "loopback"),
        (add("[database]\nmemory = \"lots\""), 15, "invalid `memory`"),
        (add("[database]\nallow = [\n\"10.0.0.0/33\"]"), 16, "invalid `allow`"),
        (add("[backup]\nurl = '/b'\nretention = '6m'"), 16, "minutes or months"),
        (add("[storage]\nmemory_mib = 1"), 14, "at least"),
        (add("[storage]\nbacktrack_window_lsns = 9000000000000000000"), 14, "at most"),
        (add("[database]\nbacktrack_window = 259200"), 15, "with a unit"),
    ] {
        let error = parse(&text).unwrap_err().to_string();
        for part in [&format!("quorate.toml, line {line}: "), cause, "Hint: "] {
            assert!(error.contains(part), "no {part:?} in: {error}");
        }
    }
}

#[test]
fn no_error_quotes_a_secret() {
    for lines in [
        "[backup]\nurl = 's3://key:hunter2@bucket'",
        "[backup]\nurl = s3://key:hunter2@bucket",
        "[backup]\nurl = 's3://bucket'\nsecret_access_key = 'hunter2'",
        "[restore]\nfrom = 's3://key:hunter2@bucket'",
        "[restore]\nfrom = { url = 's3://b', endpoint = 'https://key:hunter2@host' }",
        "[database]\nmemory = 'postgres://me:hunter2@host'",
        "priority = 16 # hunter2",
        "hunter2",
    ] {
        let error = parse(&format!("{THREE}{lines}")).unwrap_err().to_string();
        assert!(!error.contains("hunter2"), "{error}");
    }
}

#[test]
fn an_ambiguous_backup_path_is_refused_unless_the_machine_has_used_it() {
    let config = parse(&format!("{THREE}[backup]\nurl = 'nas:/shop'")).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let error = config.check_backup_path(Some(directory.path())).unwrap_err();
    assert!(error.to_string().contains("line 14"), "{error}");
    quorate_spec::started_backup::store(directory.path(), config.database.backup.as_ref()).unwrap();
    config.check_backup_path(Some(directory.path())).unwrap();
    config.check_backup_path(None).unwrap_err();
}

#[test]
fn a_file_in_utf16_is_read() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let text = format!("\u{feff}{THREE}");
    fs::write(&file, Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes))).unwrap();
    assert!(ClusterConfig::is_at(file.path()));
    assert_eq!(ClusterConfig::load(file.path()).unwrap().machines, parse(THREE).unwrap().machines);
}
