//! What a command works with: the client of a cluster, and the way to the cluster's admin pages.

pub(crate) use super::target::BrokerFlags;
use super::target::Target;
use ringlog_client::ClusterClient;
use ringlog_rt::{PageLogin, RtWorld};
use ringlog_security::sasl::ClientLogin;
use std::ops::{Deref, DerefMut};
use std::time::Duration;

/// The time for the first response if no other broker answers.
const GREETING_MAX: Duration = Duration::from_secs(10);

pub(crate) struct Session {
    pub(crate) world: RtWorld,
    pub(crate) login: Option<ClientLogin>,
    pub(crate) page_login: PageLogin,
    /// The admin address that the context has.
    pub(crate) admin: Option<String>,
    client: ClusterClient,
}

impl Session {
    pub(crate) fn new(world: RtWorld, target: &Target) -> Self {
        let Target { bootstrap, admin, security, .. } = target.clone();
        let mut options = security.connect_options("ringlog-cli", Duration::from_secs(60));
        options.greeting_max = GREETING_MAX;
        let client = ClusterClient::new(&world, &options, &bootstrap);
        Session { world, page_login: security.page_login(), login: security.login, admin, client }
    }

    /// Goes on after something has blocked the event loop for any time. Brokers may have closed the idle connections, and
    /// the loop has to read the clock again before the next time limit begins.
    pub(crate) async fn resume(&mut self) {
        self.disconnect();
        self.pause().await;
    }
}

impl Deref for Session {
    type Target = ClusterClient;

    fn deref(&self) -> &ClusterClient {
        &self.client
    }
}

impl DerefMut for Session {
    fn deref_mut(&mut self) -> &mut ClusterClient {
        &mut self.client
    }
}
