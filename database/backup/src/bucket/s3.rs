//! Builds the client of an S3 server.

use std::env;
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, Checksum};
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ClientOptions, ObjectStore, RetryConfig};

use super::failure::root_cause;
use crate::credentials::AccessKey;
use crate::settings::{BackupSettings, Location};
use crate::{BackupError, Result};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn client(
    settings: &BackupSettings,
    key: Option<&AccessKey>,
    sends_checksums: bool,
) -> Result<Arc<dyn ObjectStore>> {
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
        // Unlike the general endpoint, this one also overrides AWS_ENDPOINT_URL_S3.
        builder = builder.with_config(object_store::aws::AmazonS3ConfigKey::S3Endpoint, endpoint.0);
    }
    if sends_checksums {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    // The bucket times requests by their progress, and repeats them.
    let options = ClientOptions::new().with_allow_http(is_plain).with_timeout_disabled();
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
