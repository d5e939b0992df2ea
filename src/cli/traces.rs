//! Exports this process's spans to an OpenTelemetry collector, in builds with the feature `otlp`.
//!
//! `trace_sampling` reads the variables that turn it on. A separate thread sends the spans in batches over plain HTTP.

use crate::error::{Exit, Failure};
use crate::output::{Format, Output};
use crate::trace_sampling::{self, Sampling};
use opentelemetry::global;
use opentelemetry_http::{Bytes, HttpClient, HttpError, Request, Response, hyper::HyperClient};
use opentelemetry_otlp::{SpanExporter, WithHttpConfig};
use opentelemetry_sdk::{
    Resource,
    trace::{Sampler, SdkTracerProvider},
};
use std::{env, pin::Pin, time::Duration};
use tokio::runtime::Runtime;

/// The timeout of one batch, and of the final flush at exit.
const LIMIT: Duration = Duration::from_secs(5);

/// Sends spans until it is dropped.
pub(crate) struct Traces(SdkTracerProvider);

/// Starts the exporter, if the environment asks for traces.
pub(crate) fn start(is_single_request: bool) -> Result<Option<Traces>, Failure> {
    let decided = trace_sampling::decide(|name| env::var(name).ok(), is_single_request);
    let decided = decided.map_err(|why| Failure::usage(why).next("give a number from 0 to 1"))?;
    let Some(Sampling { one_in, ratio, is_parent_based, warning }) = decided else { return Ok(None) };
    if let Some(warning) = warning {
        // The log has not started yet.
        Output::new(Format::Table, false).say(format!("warning: {warning}"));
    }
    let by_ratio = Sampler::TraceIdRatioBased(ratio);
    let sampler = if is_parent_based { Sampler::ParentBased(Box::new(by_ratio)) } else { by_ratio };
    let failed = |error: &dyn std::fmt::Display| {
        Failure::new(Exit::Failed, format!("traces cannot be sent: {error}")).next("correct the variables OTEL_*")
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(|error| failed(&error))?;
    let sender = Sender { runtime, client: HyperClient::with_default_connector(LIMIT, None) };
    let exporter = SpanExporter::builder().with_http().with_http_client(sender).build();
    let name = env::var("OTEL_SERVICE_NAME").unwrap_or_else(|_| "meshwork".to_owned());
    let provider = SdkTracerProvider::builder()
        .with_sampler(sampler)
        .with_resource(Resource::builder().with_service_name(name).build())
        .with_batch_exporter(exporter.map_err(|error| failed(&error))?)
        .build();
    global::set_tracer_provider(provider.clone());
    meshwork_client::trace_one_in(one_in);
    Ok(Some(Traces(provider)))
}

impl Drop for Traces {
    fn drop(&mut self) {
        if let Err(error) = self.0.shutdown_with_timeout(LIMIT) {
            tracing::warn!(%error, "the last spans may not have reached the collector");
        }
    }
}

/// The HTTP client: it needs a runtime, and the thread that sends spans has none.
#[derive(Debug)]
struct Sender {
    runtime: Runtime,
    client: HyperClient,
}

impl HttpClient for Sender {
    fn send_bytes<'a, 'f>(
        &'a self,
        request: Request<Bytes>,
    ) -> Pin<Box<dyn Future<Output = Result<Response<Bytes>, HttpError>> + Send + 'f>>
    where
        'a: 'f,
        Self: 'f,
    {
        Box::pin(async move { self.runtime.block_on(self.client.send_bytes(request)) })
    }
}
