//! Blocking access to the objects under one prefix.

use std::error::Error;
use std::fmt;
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;
use std::{env, fs, io, thread};

use futures_util::TryStreamExt;
use object_store::aws::AmazonS3Builder;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ClientOptions, ObjectStore, ObjectStoreExt, PutPayload, RetryConfig};
use tokio::runtime::{Builder, Runtime};

use crate::credentials::AccessKey;
use crate::settings::{BackupSettings, Location};
use crate::{BackupError, Result, lock};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout of a request, which carries at most about 8 MiB.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The pauses before a request that failed quickly is repeated.
const RETRY_DELAYS: [Duration; 2] = [Duration::from_millis(100), Duration::from_millis(400)];

/// The number of concurrent requests of one operation.
const REQUESTS_MAX: usize = 16;

/// A directory repository leaves this much of its disk free, or a tenth if that is less. Storage
/// nodes may share the disk.
const RESERVE_BYTES: u64 = 4 << 30;

static RUNTIME: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
    Builder::new_multi_thread().worker_threads(1).thread_name("bucket").enable_all().build()
});

/// An object in a listing.
#[derive(Clone, Debug)]
pub(crate) struct Listed {
    pub(crate) name: String,
    pub(crate) bytes: u64,
    /// When it was written, in Unix milliseconds.
    pub(crate) modified: i64,
}

/// The size of a disk, and how much of it a repository may still take.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DiskSpace {
    pub(crate) total: u64,
    pub(crate) available: u64,
}

pub(crate) struct Bucket {
    settings: BackupSettings,
    /// The client, and the key that it was built with.
    client: Mutex<(Arc<dyn ObjectStore>, Option<AccessKey>)>,
}

impl fmt::Debug for Bucket {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "Bucket({})", self.settings.url)
    }
}

impl Bucket {
    /// Prepares the client, without a request.
    pub(crate) fn open(settings: &BackupSettings) -> Result<Self> {
        let client = match &settings.url {
            Location::Directory(path) => {
                let store = LocalFileSystem::new_with_prefix(path).map_err(|error| {
                    if path.try_exists().is_ok_and(|exists| !exists) {
                        return BackupError::NoRepository(settings.url.to_string());
                    }
                    unavailable(&settings.url, root_cause(&error))
                })?;
                let store = store.with_fsync(true).with_automatic_cleanup(true);
                (Arc::new(store) as _, None)
            }
            Location::S3 { .. } => {
                let key = AccessKey::find(settings)?;
                (s3(settings, key.as_ref())?, key)
            }
        };
        Ok(Self { settings: settings.clone(), client: Mutex::new(client) })
    }

    /// Like [`Self::open`], but creates a missing directory, which only its owner can read.
    pub(crate) fn create(settings: &BackupSettings) -> Result<Self> {
        if let Location::Directory(path) = &settings.url {
            create_private(path).map_err(|error| unavailable(&settings.url, error.to_string()))?;
        }
        Self::open(settings)
    }

    /// Returns a bucket over `store`.
    #[cfg(test)]
    pub(crate) fn over(store: Arc<dyn ObjectStore>) -> Self {
        let url = Location::S3 { bucket: "memory".into(), prefix: String::new() };
        Self { settings: BackupSettings::new(url), client: Mutex::new((store, None)) }
    }

    pub(crate) const fn location(&self) -> &Location {
        &self.settings.url
    }

    pub(crate) fn get(&self, name: &str) -> Result<Vec<u8>> {
        let path = Path::from(name);
        self.request(name, async |store| Ok(store.get(&path).await?.bytes().await?.into()))
    }

    /// Reads `range`, which must start inside the object.
    pub(crate) fn get_range(&self, name: &str, range: Range<u64>) -> Result<Vec<u8>> {
        let path = Path::from(name);
        self.request(name, async |store| Ok(store.get_range(&path, range.clone()).await?.into()))
    }

    pub(crate) fn put(&self, name: &str, bytes: &[u8]) -> Result<()> {
        if self.disk_space().is_some_and(|disk| disk.available < bytes.len() as u64) {
            return Err(BackupError::DiskFull(self.location().to_string()));
        }
        if let Location::Directory(root) = self.location() {
            // The files get the default mode, so their directory must keep other users out.
            let directory = name.split_once('/').map_or(root.clone(), |(top, _)| root.join(top));
            create_private(&directory)
                .map_err(|it| unavailable(self.location(), it.to_string()))?;
        }
        let (path, payload) = (Path::from(name), PutPayload::from(bytes.to_vec()));
        self.request(name, async |store| store.put(&path, payload.clone()).await.map(drop))
    }

    /// Deletes an object, if it exists.
    pub(crate) fn delete(&self, name: &str) -> Result<()> {
        let path = Path::from(name);
        let deleted = self.request(name, async |store| store.delete(&path).await);
        deleted.or_else(|error| if error.is_loss() { Ok(()) } else { Err(error) })
    }

    /// Lists all objects under `directory`, each of its subdirectories concurrently.
    pub(crate) fn list(&self, directory: &str) -> Result<Vec<Listed>> {
        let path = Path::from(directory);
        let top = self.request(directory, async |it| it.list_with_delimiter(Some(&path)).await)?;
        let below = concurrently(&top.common_prefixes, |path| {
            self.request(directory, async |it| it.list(Some(path)).try_collect::<Vec<_>>().await)
        })?;
        let listed = top.objects.into_iter().chain(below.into_iter().flatten()).map(|it| Listed {
            name: it.location.to_string(),
            bytes: it.size,
            modified: it.last_modified.timestamp_millis(),
        });
        Ok(listed.collect())
    }

    /// Returns the space on the disk of a directory repository.
    pub(crate) fn disk_space(&self) -> Option<DiskSpace> {
        let Location::Directory(path) = self.location() else { return None };
        let disk = rustix::fs::statvfs(path).ok().filter(|disk| disk.f_blocks > 0)?;
        let [total, free] =
            [disk.f_blocks, disk.f_bavail].map(|it| it.saturating_mul(disk.f_frsize));
        Some(DiskSpace { total, available: free.saturating_sub(RESERVE_BYTES.min(total / 10)) })
    }

    fn request<T>(
        &self,
        name: &str,
        send: impl AsyncFn(&dyn ObjectStore) -> object_store::Result<T>,
    ) -> Result<T> {
        let runtime =
            RUNTIME.as_ref().map_err(|it| unavailable(self.location(), it.to_string()))?;
        let mut delays = RETRY_DELAYS.into_iter();
        loop {
            let store = Arc::clone(&lock(&self.client).0);
            let started = crate::now();
            let error = match runtime.block_on(send(&*store)) {
                Ok(response) => return Ok(response),
                Err(error) => self.classify(name, &error),
            };
            let may_succeed = !error.is_loss()
                && (self.reload_key() || matches!(error, BackupError::Unavailable { .. }));
            match delays.next().filter(|_| may_succeed && crate::now() - started < 2000) {
                Some(delay) => thread::sleep(delay),
                None => return Err(error),
            }
        }
    }

    /// Switches to the key in the credentials file if that has changed. Returns whether it has.
    fn reload_key(&self) -> bool {
        let mut client = lock(&self.client);
        if client.1.is_some()
            && let Ok(key) = AccessKey::find(&self.settings)
            && key != client.1
            && let Ok(store) = s3(&self.settings, key.as_ref())
        {
            *client = (store, key);
            return true;
        }
        false
    }

    fn classify(&self, name: &str, error: &object_store::Error) -> BackupError {
        use object_store::Error::{NotFound, PermissionDenied, Unauthenticated};
        let (location, text) = (self.location().to_string(), root_cause(error));
        // The rest of a response may quote the request, with the access key and the session token.
        let code = text.split_once("<Code>").and_then(|(_, rest)| rest.split('<').next());
        let mut cause = code.or_else(|| text.split('<').next()).unwrap_or_default().to_string();
        if let Some(key) = &lock(&self.client).1 {
            for secret in [&key.secret, &key.id].into_iter().chain(&key.token) {
                // A short key would also match ordinary words.
                if secret.len() >= 8 {
                    cause = cause.replace(secret, "...");
                }
            }
        }
        let cause: String = cause.trim().chars().filter(|it| !it.is_control()).take(300).collect();
        let denials =
            ["AccessDenied", "InvalidAccessKeyId", "SignatureDoesNotMatch", "ExpiredToken"];
        if matches!(error, PermissionDenied { .. } | Unauthenticated { .. })
            || code.is_some_and(|code| denials.contains(&code))
        {
            BackupError::Denied { location, cause }
        } else if code == Some("NoSuchBucket") {
            BackupError::Settings(format!("the bucket of {location} does not exist"))
        } else if matches!(error, NotFound { .. }) {
            BackupError::Missing(format!("object {name}"))
        } else {
            BackupError::Unavailable { location, cause }
        }
    }
}

fn s3(settings: &BackupSettings, key: Option<&AccessKey>) -> Result<Arc<dyn ObjectStore>> {
    let Location::S3 { bucket, prefix } = &settings.url else {
        return Err(BackupError::Settings("a directory has no credentials".into()));
    };
    let variable = |name| env::var(name).ok().filter(|value| !value.is_empty());
    let endpoint = match (&settings.endpoint, variable("AWS_ENDPOINT_URL")) {
        (Some(endpoint), _) => Some(endpoint.clone()),
        (None, text) => text.map(|it| it.parse()).transpose().map_err(BackupError::Settings)?,
    };
    // The environment also says where a container or a pod gets its credentials.
    let mut builder = key.map_or_else(AmazonS3Builder::from_env, |key| {
        let builder = AmazonS3Builder::new().with_access_key_id(&key.id);
        key.token
            .iter()
            .fold(builder.with_secret_access_key(&key.secret), |it, token| it.with_token(token))
    });
    let region = settings.region.clone().or_else(|| variable("AWS_REGION"));
    if let Some(region) = region.or_else(|| variable("AWS_DEFAULT_REGION")) {
        if region.is_empty() || !region.chars().all(|it| it.is_ascii_alphanumeric() || it == '-') {
            return Err(BackupError::Settings(format!("{region:?} is not a region")));
        }
        builder = builder.with_region(region);
    }
    let is_plain = endpoint.as_ref().is_some_and(|it| it.0.starts_with("http://"));
    if let Some(endpoint) = endpoint {
        builder = builder.with_endpoint(endpoint.0);
    }
    let options = ClientOptions::new().with_allow_http(is_plain).with_timeout(REQUEST_TIMEOUT);
    let built = builder
        .with_bucket_name(bucket)
        .with_client_options(options.with_connect_timeout(CONNECT_TIMEOUT))
        .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() })
        // Not every S3-compatible server has it.
        .with_disable_bulk_delete(true)
        .build();
    let invalid = |cause| BackupError::Settings(format!("cannot use {}: {cause}", settings.url));
    let store = built.map_err(|error| invalid(root_cause(&error)))?;
    let prefix = Path::parse(prefix).map_err(|error| invalid(error.to_string()))?;
    Ok(Arc::new(PrefixStore::new(store, prefix)))
}

fn create_private(directory: &std::path::Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)
}

fn unavailable(location: &Location, cause: String) -> BackupError {
    BackupError::Unavailable { location: location.to_string(), cause }
}

fn root_cause(error: &dyn Error) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}

/// Applies `work` to all `items` on several threads, and returns the results in order.
pub(crate) fn concurrently<I: Sync, T: Send>(
    items: &[I],
    work: impl Fn(&I) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    if items.len() <= 1 {
        return items.iter().map(work).collect();
    }
    let (next, results) = (AtomicUsize::new(0), Mutex::new(Vec::with_capacity(items.len())));
    thread::scope(|scope| {
        for _ in 0..items.len().min(REQUESTS_MAX) {
            scope.spawn(|| {
                loop {
                    let index = next.fetch_add(1, Ordering::Relaxed);
                    let Some(result) = items.get(index).map(&work) else { break };
                    if result.is_err() {
                        next.store(items.len(), Ordering::Relaxed);
                    }
                    lock(&results).push((index, result));
                }
            });
        }
    });
    let mut results = std::mem::take(&mut *lock(&results));
    results.sort_unstable_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, result)| result).collect()
}
