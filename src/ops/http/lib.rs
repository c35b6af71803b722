//! The HTTP service for operators, with health checks, metrics and other pages, and the one for the schema registry's
//! clients. They run on threads of their own, so no shard is blocked, whatever their clients do.
//!
//! | file | content |
//! |---|---|
//! | `page` | requests and responses, as pages see them |
//! | `routes` | which page belongs to a path, and who may see it |
//! | `sender` | who sends a request, and what that client may do |
//! | `login` | how clients on other machines prove who they are |
//! | `server` | listeners and connections |
//! | `api` | the same for programs that send many requests |

mod api;
mod connections;
mod login;
mod page;
mod routes;
mod sender;
mod server;
#[cfg(test)]
mod tests;

pub use api::{Api, ApiRequest, ApiResponse, ApiServer, ApiSettings, UNCOUNTED_BYTES_MAX};
pub use login::{Credentials, LoginError, Logins, PASSWORD_CHALLENGE, ServerTls, User};
pub use page::{Page, PageRequest};
pub use routes::{Audience, Route};
pub use sender::LocalPeers;
pub use server::AdminServer;
