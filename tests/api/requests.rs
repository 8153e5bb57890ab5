//! Operations, and requests that must be refused.

use std::io::Write;
use std::net::TcpStream;

use quorate_wire::identity::CertifiedRole;
use serde_json::{Value, json};

use super::{Api, request};
use crate::support::assert_generated;
use crate::support::{succeed, text, wait_until};

fn finish(api: &Api, id: &str) -> Value {
    let get = || api.call(&format!("GET /v1/operations/{id}"), "").1;
    wait_until("the operation finishes", || get()["state"] != "running");
    get()
}

#[test]
fn an_operation_runs_once_and_reports_its_progress() {
    let api = Api::start("api-operations");
    let repair = r#"{"kind": "repair", "member": "c2"}"#;
    assert_eq!(api.call("PUT /v1/operations/first", repair).0, 200);
    let done = finish(&api, "first");
    assert_eq!((&done["state"], &done["result"][0]["old"]), (&json!("succeeded"), &json!("F#0")));
    assert_eq!(done["steps"][0]["data"]["event"], "begun", "{done}");
    // A second repair of `c2` would fail, because it is no longer a member.
    assert_eq!(api.call("PUT /v1/operations/first", repair), (200, done));
    assert_eq!(api.call("PUT /v1/operations/first", r#"{"kind": "scrub"}"#).0, 409);
    api.call("PUT /v1/operations/second", repair);
    assert_eq!(finish(&api, "second")["state"], "failed");

    // Commands use the API, and neither they nor the repair leave a request file.
    succeed(&["repair", "--pause", "--dir", text(&api.up.directory)]);
    let listed = api.call("GET /v1/operations", "").1;
    assert_eq!(listed[2]["kind"], "pause_repairs", "{listed}");
    assert_eq!(api.call("GET /v1/status", "").1["repairs_paused"], true);
    assert!(!api.up.directory.join("answer.toml").exists());

    let description = api.call("GET /v1/openapi.json", "").1;
    assert_generated("docs/reference/openapi.json", &format!("{description:#}\n"));
    api.up.down();
}

#[test]
#[ignore = "system: waits for the timeout of a client"]
fn a_stop_takes_effect_only_while_its_client_attends() {
    let mut api = Api::start("api-attendance");
    let stop = r#"{"kind": "stop"}"#;
    assert_eq!(api.call("PUT /v1/operations/left", stop).0, 200);
    // The list attends no operation.
    let left = || api.call("GET /v1/operations", "").1[0].clone();
    wait_until("the stop is given up", || left()["state"] != "running");
    assert_eq!(left()["code"], "cancelled");
    assert!(api.up.process.0.try_wait().unwrap().is_none());

    api.call("PUT /v1/operations/attended", stop);
    let config = api.config(CertifiedRole::Operator);
    let attach = request("POST /v1/operations/attended/attach", "");
    // The supervisor may exit before it has answered.
    while api.exchange(&config, &attach).is_ok_and(|(status, _)| status == 307) {}
    wait_until("the cluster has stopped", || api.up.process.0.try_wait().unwrap().is_some());
}

#[test]
fn malformed_and_oversized_requests_are_refused_with_their_cause() {
    let api = Api::start("api-refusals");
    // Clients that never authenticate must not keep others out.
    let mut idle: Vec<_> = (0..300).map(|_| TcpStream::connect(api.address).unwrap()).collect();
    idle[299].write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
    let (put, nested) = ("PUT /v1/operations/x", "[".repeat(10_000));
    for (line, body, status, cause) in [
        (put, "", 400, "EOF"),
        (put, &nested, 400, "invalid request"),
        (put, r#"{"kind": "format"}"#, 400, "unknown variant `format`"),
        (put, r#"{"kind": "scrub", "force": true}"#, 400, "unknown field `force`"),
        (put, r#"{"kind": "backtrack"}"#, 400, "is required"),
        (put, r#"{"kind": "backtrack", "to": "7", "ago_seconds": 1}"#, 400, "exclude each other"),
        (put, r#"{"kind": "backtrack", "ago_seconds": -1}"#, 400, "-1"),
        (put, r#"{"kind": "reset_setting", "name": "a'; drop"}"#, 400, "only letters"),
        (put, r#"{"kind": "repair", "timeout_seconds": 0}"#, 400, "from 1 to"),
        ("PUT /v1/operations/..%2Fx", r#"{"kind": "scrub"}"#, 400, "invalid operation ID"),
        ("GET /v1/operations/x?after=soon", "", 400, "`after`"),
        ("GET /v1/operations/x?database=main&after=1", "", 404, "no recent operation"),
        ("GET /v1/status?database=a.b", "", 400, "`database`"),
        ("PUT /v1/operations/x?database=other", r#"{"kind": "stop"}"#, 404, "no database `other`"),
        ("GET /v1/operations/x", "", 404, "no recent operation"),
        ("GET /v2/status", "", 404, "no such route"),
        ("POST /v1/status", "", 405, "unsupported method"),
    ] {
        let (found, error) = api.call(line, body);
        assert_eq!(found, status, "{line} {body}: {error}");
        assert!(error["error"].as_str().unwrap().contains(cause), "{line} {body}: {error}");
    }
    let config = api.config(CertifiedRole::Operator);
    let head = format!("{put} HTTP/1.1\r\nConnection: close\r\n");
    let chunk = format!("10001\r\n{}", " ".repeat(0x1_0001));
    for (bytes, status) in [
        // The server does not wait for this body: that would end in 408.
        (format!("{head}Content-Length: 1000000000\r\n\r\n"), 413),
        (format!("{head}Transfer-Encoding: chunked\r\n\r\n{chunk}"), 413),
        (format!("{:x<16384}", format!("{head}Padding: ")), 431),
        ("\0\0\0\0\r\n\r\n".into(), 400),
    ] {
        assert_eq!(api.exchange(&config, bytes.as_bytes()).unwrap().0, status, "{bytes:.80}");
    }
    assert_eq!(api.call("GET /v1/operations", "").1, json!([]));
    api.up.down();
}
