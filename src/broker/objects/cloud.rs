//! The clients of Amazon S3, Google Cloud Storage and Azure Blob Storage.

mod http;

use crate::link::Pacer;
use http::Connector;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutPayload, RetryConfig};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Writes to a bucket of S3. One with Object Lock demands a checksum in each upload, which other buckets needn't pay for.
pub(crate) struct S3Writer {
    bucket: String,
    pacer: Arc<Pacer>,
    with_checksums: OnceLock<Box<dyn ObjectStore>>,
}

impl S3Writer {
    pub(crate) fn new(bucket: &str, pacer: &Arc<Pacer>) -> Self {
        S3Writer { bucket: bucket.to_owned(), pacer: pacer.clone(), with_checksums: OnceLock::new() }
    }

    pub(crate) async fn put(
        &self,
        usual: &dyn ObjectStore,
        path: &Path,
        payload: PutPayload,
    ) -> object_store::Result<()> {
        if let Some(store) = self.with_checksums.get() {
            return store.put(path, payload).await.map(drop);
        }
        match usual.put(path, payload.clone()).await {
            // Amazon's message and MinIO's both name this header, and accept a newer one.
            Err(error) if error.to_string().to_lowercase().contains("content-md5") => {
                let Ok(store) = open("s3", &self.bucket, &self.pacer, true) else { return Err(error) };
                self.with_checksums.get_or_init(|| store).put(path, payload).await.map(drop)
            }
            outcome => outcome.map(drop),
        }
    }
}

pub(crate) fn open(
    scheme: &str,
    bucket: &str,
    pacer: &Arc<Pacer>,
    sends_checksums: bool,
) -> Result<Box<dyn ObjectStore>, Box<dyn std::error::Error>> {
    // The callers try again themselves, and report the failures meanwhile.
    let retry =
        RetryConfig { max_retries: 2, retry_timeout: Duration::from_secs(10), ..RetryConfig::default() };
    let http = Connector(pacer.clone());
    // Only an endpoint that the operator has named can be plain HTTP.
    let store: Box<dyn ObjectStore> = match scheme {
        "s3" => {
            // Garage fails a bulk deletion if an object is missing.
            let builder = AmazonS3Builder::from_env().with_allow_http(true).with_disable_bulk_delete(true);
            // TLS protects the bytes already, and SHA-256 for their signature can take more time than all other work.
            let skips_hash = uses_tls(&builder) && std::env::var_os("AWS_UNSIGNED_PAYLOAD").is_none();
            let builder = if skips_hash { builder.with_unsigned_payload(true) } else { builder };
            let builder =
                if sends_checksums { builder.with_checksum_algorithm(Checksum::SHA256) } else { builder };
            Box::new(builder.with_bucket_name(bucket).with_retry(retry).with_http_connector(http).build()?)
        }
        "gs" => Box::new(
            GoogleCloudStorageBuilder::from_env()
                .with_bucket_name(bucket)
                .with_retry(retry)
                .with_http_connector(http)
                .build()?,
        ),
        "az" => {
            let builder = MicrosoftAzureBuilder::from_env().with_allow_http(true);
            Box::new(builder.with_container_name(bucket).with_retry(retry).with_http_connector(http).build()?)
        }
        _ => return Err("its scheme is unknown".into()),
    };
    Ok(store)
}

fn uses_tls(builder: &AmazonS3Builder) -> bool {
    let keys = [AmazonS3ConfigKey::Endpoint, AmazonS3ConfigKey::S3Endpoint];
    keys.iter().filter_map(|key| builder.get_config_value(key)).all(|url| url.starts_with("https://"))
}
