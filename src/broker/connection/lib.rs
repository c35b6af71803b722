//! A client's connection to any broker that speaks the Kafka protocol. Mirrors, the commands and the load generator use
//! it. It reaches the machine only through `ringlog-io`, so it also runs in the simulator.
//!
//! | file | duty |
//! |---|---|
//! | `connection` | one connection with typed calls |
//! | `bootstrap` | connects to the first of several addresses that answers |
//! | `pool` | the addresses of a cluster's brokers, and the open connections to them |
//! | `versions` | choice of the API version for a broker |
//! | `login` | authentication of a connection |
//! | `error` | errors, with the broker's address |

mod bootstrap;
mod connection;
mod error;
mod login;
mod pool;
mod versions;

pub use bootstrap::connect_to_any;
pub use connection::{BrokerConnection, ConnectOptions, ConnectionParts};
pub use error::{ClientError, code_name};
pub use pool::BrokerPool;
pub use versions::BrokerVersions;
