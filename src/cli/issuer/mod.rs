//! The issuer: the node that has the authority's key. It admits nodes with a join token, and renews the certificates of
//! members. No request of a client depends on it.
//!
//! - `protocol`: the messages, and a call to the issuer. `meshwork_transport::issuer` has their TLS.
//! - `server`: the issuer's TCP port, and the settings that it hands out.
//! - `ledger`: its tokens and admissions on disk, and the rules for both requests.
//! - `hosts`: the host names and addresses in certificates, and the check of a changed address.
//! - `renewal`: the task with which a member keeps its certificate valid.
//! - `member_list`: keeps a member with an emptied `data_dir` from founding a second mesh.
//! - `new_mesh`: adds the host names of `init` to its mesh.
//! - `token_files`: removes revoked tokens from the files of `init` and `join`.

pub(crate) mod hosts;
pub(crate) mod ledger;
pub(crate) mod member_list;
pub(crate) mod new_mesh;
pub(crate) mod protocol;
pub(crate) mod renewal;
pub(crate) mod server;
pub(crate) mod token_files;

/// The validity of each certificate that `init` or the issuer signs.
pub(crate) const CERTIFICATE_DAYS: i64 = 365;
