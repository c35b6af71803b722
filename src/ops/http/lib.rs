//! The HTTP service for operators: health checks, metrics and other pages. It runs on threads of its own, so no shard
//! is blocked, whatever its clients do.
//!
//! | file | content |
//! |---|---|
//! | `page` | requests and responses, as pages see them |
//! | `routes` | which page belongs to a path, and who may see it |
//! | `sender` | who sends a request, and what that client may do |
//! | `login` | how clients on other machines prove who they are |
//! | `server` | listeners and connections |

mod connections;
mod login;
mod page;
mod routes;
mod sender;
mod server;
#[cfg(test)]
mod tests;

pub use login::{Credentials, LoginError, Logins, PASSWORD_CHALLENGE, ServerTls, User};
pub use page::{Page, PageRequest};
pub use routes::{Audience, Route};
pub use sender::LocalPeers;
pub use server::AdminServer;
