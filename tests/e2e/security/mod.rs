//! Certificates, rights, secrets, encryption at rest and malformed input.

mod at_rest;
mod ca_rotation;
mod every_path;
mod flush_and_defaults;
mod guarded;
mod malformed_input;
mod outputs;
mod redis_operations;
mod revocation;
mod rights;
mod rotation;
mod tls;
