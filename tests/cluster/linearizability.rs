//! Checks the history of concurrent clients for linearizability, while writers are killed and
//! frozen.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use quorate_core::id::PageId;
use quorate_sim::history::History;
use quorate_volume::client::Client;
use quorate_volume::cluster_file::ClusterFile;
use quorate_volume::volume::PageImage;
use quorate_wire::consistency::Consistency;

use crate::support::cluster::Up;
use crate::support::{SetOnDrop, directory, signal, wait_until};

/// Few, so that clients contend for them.
const PAGES: u64 = 3;

const CLIENTS: u64 = 4;

/// The request timeout. A failover may be in progress.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Writes and reads until `is_done`. A request without a response stays pending in the history.
fn work(own: u64, file: &ClusterFile, history: &Mutex<History>, is_done: &AtomicBool) {
    let mut client: Option<Client> = None;
    let mut count = 0u64;
    while !is_done.load(Ordering::Relaxed) {
        let connected = match client.take() {
            Some(client) => Ok(client),
            None => file.connect(TIMEOUT),
        };
        let Ok(mut connected) = connected else { continue };
        count += 1;
        let (page, value) = (PageId::new((own + count) % PAGES), count * CLIENTS + own);
        let is_answered = if count.is_multiple_of(3) {
            history.lock().unwrap().write(page, value);
            let bytes = value.to_le_bytes().to_vec();
            let written = connected.write_now(&[PageImage { page, bytes }]);
            if written.is_ok() {
                history.lock().unwrap().written(page, value);
            }
            written.is_ok()
        } else {
            let began = history.lock().unwrap().read();
            let read = connected.read_now(page, Consistency::Strict);
            if let Ok(version) = &read {
                let value = version.bytes.first_chunk().map(|bytes| u64::from_le_bytes(*bytes));
                history.lock().unwrap().found(page, began, value).unwrap();
            }
            read.is_ok()
        };
        client = is_answered.then_some(connected);
    }
}

/// Each client's own history can be consistent although a page goes back in time across clients.
#[test]
#[ignore = "system: waits for the failure detector"]
fn clients_see_a_linearizable_history_across_failovers() {
    let up = Up::start_supervised(&directory("histories"));
    let file = up.file();
    let (history, is_done) = (Arc::new(Mutex::new(History::default())), AtomicBool::new(false));
    let operations = || history.lock().unwrap().operations();
    thread::scope(|scope| {
        let _stop = SetOnDrop(&is_done);
        for own in 0..CLIENTS {
            let (file, history, is_done) = (&file, &history, &is_done);
            scope.spawn(move || work(own, file, history, is_done));
        }
        for turn in 0..6u64 {
            let before = operations();
            wait_until("clients are at work", || operations() > before + 300);
            let epoch = |up: &Up| up.status()["writer"]["epoch"]["counter"].as_u64();
            let old = epoch(&up);
            let writers = up.file();
            let pids = [writers.writer.pid, writers.standby.and_then(|standby| standby.pid)];
            let name = up.status()["others"][0]["name"].as_str().unwrap().to_string();
            let victim = if name == "standby" { pids[0] } else { pids[1] };
            signal(if turn % 2 == 0 { "-KILL" } else { "-STOP" }, victim);
            wait_until("the writer has failed over", || epoch(&up) > old);
            if turn % 2 == 1 {
                signal("-CONT", victim);
            }
            wait_until("there is a standby writer", || {
                up.status()["others"][0]["stands_by"] == true
            });
        }
    });
    let mut history = history.lock().unwrap();
    assert!(history.operations() > 1800);
    history.judge().unwrap();
    up.down();
}
