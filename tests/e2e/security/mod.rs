//! Certificates, rights, secrets and malformed input.

mod ca_rotation;
mod malformed_input;
mod tls;
