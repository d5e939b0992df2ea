//! The Redis wire protocol, RESP2 and RESP3: parsing requests, encoding replies, and the texts of errors.
//!
//! This layer does no I/O, and makes no call to the mesh.

pub(crate) mod cursor;
pub(crate) mod encoder;
pub(crate) mod errors;
pub(crate) mod glob;
pub(crate) mod parser;
pub(crate) mod reply;
pub(crate) mod slots;
