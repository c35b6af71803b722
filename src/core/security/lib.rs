//! Authentication and authorization of clients and other nodes, and quotas. This package reads no files and opens no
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
