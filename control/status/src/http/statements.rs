//! The route `/queries.json`.

use std::sync::Arc;
use std::time::Duration;

use axum::http::Uri;
use axum::response::Response;
use quorate_runtime::clock::{Timestamp, since_boot};
use quorate_spec::Result;
use quorate_spec::locate::ClusterDir;
use tokio::sync::Mutex;
use tokio::task;

use super::{access, json, unavailable};
use crate::queries::Queries;

/// How long an answer is reused. This limits the load on the servers, however many clients poll.
const CACHE_TIME: Duration = Duration::from_secs(1);

/// Asks the servers, for one request at a time.
pub(super) struct Source {
    dir: Option<ClusterDir>,
    last: Option<(Timestamp, Queries)>,
}

impl Source {
    pub(super) fn new(dir: Option<&ClusterDir>) -> Arc<Mutex<Self>> {
        Arc::new(Mutex::new(Self { dir: dir.cloned(), last: None }))
    }

    fn render(&mut self, has_text: bool) -> Result<Response> {
        let dir = self.dir.as_ref().ok_or("separate processes list no statements")?;
        let recent = self.last.take().filter(|(at, _)| since_boot().since(*at) < CACHE_TIME);
        let last = match recent {
            Some(recent) => recent,
            None => Queries::collect(dir).map(|queries| (since_boot(), queries))?,
        };
        let mut queries = self.last.insert(last).1.clone();
        if !has_text {
            queries.servers.iter_mut().for_each(|server| server.statements.withhold_text());
        }
        Ok(json(serde_json::to_string(&queries)?))
    }
}

pub(super) async fn respond(source: Arc<Mutex<Source>>, uri: Uri) -> Response {
    let mut source = source.lock_owned().await;
    let task = task::spawn_blocking(move || source.render(access::asks_for_text(&uri)));
    let outcome = task.await.unwrap_or_else(|error| Err(error.to_string().into()));
    outcome.unwrap_or_else(|error| unavailable(format!("{error}\n")))
}
