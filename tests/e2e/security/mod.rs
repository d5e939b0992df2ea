//! Certificates, rights, secrets and malformed input.

mod ca_rotation;
mod every_path;
mod guarded;
mod malformed_input;
mod outputs;
mod redis_operations;
mod rights;
mod tls;
