//! The HTTP transport for `object_store`, whose own transport limits the duration of a request. Here a request fails only if
//! its bytes stop moving.

use crate::link::{Pacer, STALL, patience};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream;
use hyper::body::{Body, Frame, SizeHint};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse,
    HttpResponseBody, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use reqwest::{Client, NoProxy, Proxy};
use ringlog_rt::{KeyStore, http_tls};
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, Sleep, sleep, timeout_at};

/// The socket and the library take this much of an upload before they send it.
const BUFFERED_BYTES_MAX: usize = 5 << 20;
/// S3 may be silent for minutes while a listing passes over the delete markers of a bucket with versioning.
const SLOW_LISTING: Duration = Duration::from_secs(150);

#[derive(Debug)]
pub(crate) struct Connector(pub(crate) Arc<Pacer>);

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client =
            client(options).map_err(|source| object_store::Error::Generic { store: "HTTP", source })?;
        Ok(HttpClient::new(Transport { client, pacer: self.0.clone(), lists_slowly: AtomicBool::new(false) }))
    }
}

/// `options` has the cloud's environment variables, such as `AWS_PROXY_URL`.
fn client(options: &ClientOptions) -> Result<Client, Box<dyn std::error::Error + Send + Sync>> {
    let value = |key| options.get_config_value(&key);
    let is_set =
        |key| value(key).is_some_and(|it| ["1", "true", "on", "yes", "y"].contains(&&*it.to_lowercase()));
    let mut builder = Client::builder()
        .user_agent(
            value(ClientConfigKey::UserAgent)
                .unwrap_or_else(|| format!("ringlog/{}", env!("CARGO_PKG_VERSION"))),
        )
        .http1_only()
        .https_only(!is_set(ClientConfigKey::AllowHttp))
        // Only the kernel sees that the bytes in a socket's buffer have stalled.
        .tcp_user_timeout(STALL);
    if let Some(time) = value(ClientConfigKey::ConnectTimeout) {
        builder = builder.connect_timeout(humantime::parse_duration(&time)?);
    }
    if let Some(time) = value(ClientConfigKey::PoolIdleTimeout) {
        builder = builder.pool_idle_timeout(humantime::parse_duration(&time)?);
    }
    if let Some(count) = value(ClientConfigKey::PoolMaxIdlePerHost) {
        builder = builder.pool_max_idle_per_host(count.parse()?);
    }
    if let Some(url) = value(ClientConfigKey::ProxyUrl) {
        let excluded = value(ClientConfigKey::ProxyExcludes).and_then(|it| NoProxy::from_string(&it));
        builder = builder.proxy(Proxy::all(url)?.no_proxy(excluded));
    }
    if is_set(ClientConfigKey::AllowInvalidCertificates) {
        builder = builder.danger_accept_invalid_certs(true);
    } else {
        let of_proxy = value(ClientConfigKey::ProxyCaCertificate)
            .map(|it| KeyStore::from_bytes("the proxy's authority", it.into()));
        builder = builder.tls_backend_preconfigured(http_tls(
            !is_set(ClientConfigKey::NoSystemCertificates),
            of_proxy.as_ref(),
        )?);
    }
    Ok(builder.build()?)
}

#[derive(Debug)]
struct Transport {
    client: Client,
    pacer: Arc<Pacer>,
    /// A listing has had no answer within `STALL`. The first such listing fails, so that a store that hangs is noticed soon.
    lists_slowly: AtomicBool,
}

impl HttpService for Transport {
    fn call<'a: 'b, 'b>(&'a self, request: HttpRequest) -> BoxFuture<'b, Result<HttpResponse, HttpError>>
    where
        Self: 'b,
    {
        Box::pin(self.send(request))
    }
}

impl Transport {
    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_listing = request.uri().query().is_some_and(|it| it.contains("list-type="));
        let silence_max = if is_listing && self.lists_slowly.load(Relaxed) { SLOW_LISTING } else { STALL };
        let (progress, deadline) = watch::channel(Instant::now() + silence_max);
        let request = request.map(|body| match body.as_bytes() {
            Some(bytes) => bytes.clone().into(),
            None => {
                let upload = Upload {
                    body,
                    rest: Bytes::new(),
                    sent_bytes: 0,
                    pacer: self.pacer.clone(),
                    deadline: progress,
                };
                reqwest::Body::wrap_stream(stream::try_unfold(upload, Upload::next_piece))
            }
        });
        let mut answer = pin!(self.client.execute(request.try_into().map_err(failure)?));
        loop {
            let until = *deadline.borrow();
            if let Ok(answer) = timeout_at(until, &mut answer).await {
                let response: hyper::Response<reqwest::Body> = answer.map_err(failure)?.into();
                return Ok(response
                    .map(|body| HttpResponseBody::new(Download { body, stall: Box::pin(sleep(STALL)) })));
            }
            if *deadline.borrow() == until {
                self.lists_slowly.fetch_or(is_listing, Relaxed);
                return Err(stalled());
            }
        }
    }
}

/// The body of a request. The connection asks for the next piece when it has room, which shows the progress.
struct Upload {
    body: HttpRequestBody,
    rest: Bytes,
    sent_bytes: usize,
    pacer: Arc<Pacer>,
    deadline: watch::Sender<Instant>,
}

impl Upload {
    async fn next_piece(mut self) -> Result<Option<(Bytes, Self)>, HttpError> {
        while self.rest.is_empty() {
            let Some(frame) = poll_fn(|context| Pin::new(&mut self.body).poll_frame(context)).await else {
                return Ok(None);
            };
            self.rest = frame?.into_data().unwrap_or_default();
        }
        let bytes = self.pacer.admit(self.rest.len()).await;
        self.sent_bytes += bytes;
        self.deadline.send_replace(Instant::now() + patience(self.sent_bytes.min(BUFFERED_BYTES_MAX)));
        Ok(Some((self.rest.split_to(bytes), self)))
    }
}

/// The body of a response.
struct Download {
    body: reqwest::Body,
    stall: Pin<Box<Sleep>>,
}

impl Body for Download {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) else {
            return self.stall.as_mut().poll(context).map(|()| Some(Err(stalled())));
        };
        self.stall.as_mut().reset(Instant::now() + STALL);
        Poll::Ready(frame.map(|it| it.map_err(failure)))
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

fn stalled() -> HttpError {
    HttpError::new_boxed(
        HttpErrorKind::Timeout,
        format!("no answer, and no byte has moved for at least {STALL:?}").into(),
    )
}

/// `object_store` repeats a request after an error of the kind `Request`. That is safe, because no write is conditional.
fn failure(error: reqwest::Error) -> HttpError {
    let kind = if error.is_builder() { HttpErrorKind::InvalidRequest } else { HttpErrorKind::Request };
    HttpError::new(kind, error.without_url())
}
