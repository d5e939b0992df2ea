//! The admin address: HTTP API, console and traces.

mod api;
mod console;
#[cfg(feature = "http3")]
mod http3;
#[cfg(feature = "otlp")]
mod traces;
mod zones;
