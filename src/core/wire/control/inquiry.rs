//! Inquiries: questions that a node passes on to the program that runs it, such as `meshwork serve`.
//!
//! A question and its answer are opaque to the node. A client sends the question in a `Control` frame, and gets the
//! answer as the value of a `Reply`. A node without such a program answers `Unsupported`.

use crate::serde_bytes_vec;
use serde::{Deserialize, Serialize};

/// A control request of an administrator. The names of its variants differ from those of `ClientControl`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum InquiryRequest {
    /// The question.
    Inquiry(#[serde(with = "serde_bytes_vec")] Vec<u8>),
}

/// The sender of a question, as the node has authenticated it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Inquirer {
    /// An administrator or a node of this mesh.
    Administrator,
    /// A node of the region with this name.
    Region(String),
    /// A mesh with a valid invitation for these namespaces.
    Invited(Vec<String>),
}
