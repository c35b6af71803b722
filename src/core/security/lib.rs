//! Who clients and other nodes are, and what clients may do. Everything here is pure: it reads no files and opens no
//! sockets.

pub mod acl;
pub mod delegation;
pub mod peers;
mod principal;
pub mod quota;
pub mod sasl;
mod subject;
mod subject_rules;

pub use principal::Principal;
pub use subject_rules::SubjectRules;
