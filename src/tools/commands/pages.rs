//! Finds the pages for operators of the cluster that the user means, and requests them.

use crate::activity::{AdminFlags, DEFAULT_PORT, likely_addresses, request_activity};
use crate::session::Session;
use crate::target::{BrokerFlags, HEADING, with_port};
use clap::Args;
use ringlog_metrics::activity::ClusterActivity;
use ringlog_rt::{PageLogin, get_page};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Time limit for a page. A broker waits 3 s for brokers that hang.
const PAGE_TIMEOUT: Duration = Duration::from_secs(15);

/// The page that says to which cluster and node an admin address belongs, and its time limit.
const IDENTITY_PAGE: &str = "/identity";
const IDENTITY_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum number of addresses to guess.
const GUESSES_MAX: usize = 4;

/// The flags that select a broker on this machine by its files.
#[derive(Clone, Debug, Default, Args)]
pub struct DataDirFlags {
    /// The data directory of a broker on this machine.
    #[arg(long, value_name = "DIR", help_heading = "Broker on this machine")]
    pub data_dir: Option<PathBuf>,
    /// The configuration file of a broker on this machine, which names its data directory.
    #[arg(long, value_name = "FILE", help_heading = "Broker on this machine")]
    pub config: Option<PathBuf>,
}

/// The flags of the commands that read a page for operators.
#[derive(Clone, Debug, Default, Args)]
#[command(mut_arg("admin", |admin| admin.help_heading(HEADING)))]
pub struct PageFlags {
    #[command(flatten)]
    pub brokers: BrokerFlags,
    #[command(flatten)]
    pub admin: AdminFlags,
    #[command(flatten)]
    pub local: DataDirFlags,
}

/// Who must answer a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Any broker, because each answers for the whole cluster.
    Cluster,
    /// The first of the bootstrap brokers that answers.
    Broker,
}

/// The addresses at which the pages may be, and how to recognize the right one.
pub struct Pages {
    addresses: Vec<String>,
    login: PageLogin,
    /// The cluster ID that the pages must have. `None` if the user has named only the admin address.
    cluster: Option<String>,
    /// The node ID that the pages must have.
    node: Option<i32>,
}

/// What the Kafka protocol says about a cluster.
struct Found {
    cluster: Option<String>,
    /// The address that has answered.
    contact: String,
    brokers: Vec<(i32, String)>,
}

impl Found {
    async fn ask(session: &mut Session) -> Result<Self, ringlog_client::ClientError> {
        let answer = session.metadata(Some(&[])).await?;
        Ok(Found {
            cluster: answer.cluster_id.as_ref().map(ToString::to_string),
            contact: session.contact().unwrap_or_default().to_owned(),
            brokers: session.addresses().clone().into_iter().collect(),
        })
    }

    /// The node ID of the contact. The user may have written another name for its host than the broker advertises.
    fn contact_id(&self) -> Option<i32> {
        let only = |fits: &dyn Fn(&str) -> bool| {
            let mut ids = self.brokers.iter().filter(|(_, address)| fits(address)).map(|(id, _)| *id);
            ids.next().filter(|_| ids.next().is_none())
        };
        let port = self.contact.rsplit(':').next();
        only(&|address| address == self.contact)
            .or_else(|| only(&|address| address.rsplit(':').next() == port))
    }
}

impl Pages {
    /// The pages at the socket in a data directory.
    #[must_use]
    pub fn at_socket(path: &Path) -> Self {
        // A path needs a slash, or it might be taken for an address.
        Pages::at(Path::new(".").join(path).display().to_string(), PageLogin::default())
    }

    fn at(address: String, login: PageLogin) -> Self {
        Pages { addresses: vec![address], login, cluster: None, node: None }
    }

    /// Finds the pages of a cluster. An admin address that was guessed may belong to another cluster, so the bootstrap
    /// brokers are asked for the cluster ID first.
    ///
    /// # Errors
    /// The settings are invalid, or no bootstrap broker answers.
    pub fn of_cluster(flags: &PageFlags, scope: Scope) -> Result<Self, Vec<String>> {
        let target = flags.brokers.target().map_err(|problem| vec![problem])?;
        let (named, login) = (flags.admin.admin.clone().or(target.admin), target.security.page_login());
        if let Some(address) = named.clone().filter(|_| flags.brokers.bootstrap.is_empty()) {
            return Ok(Pages::at(address, login));
        }
        let found = match crate::in_session(&flags.brokers, false, async |session| Found::ask(session).await)
        {
            Ok(found) => found,
            // The broker of this machine may demand a login from clients, and still show its pages to local programs.
            Err(_) if flags.brokers.has_cluster() == Ok(false) => {
                return Ok(Pages::at(format!("127.0.0.1:{DEFAULT_PORT}"), login));
            }
            Err(problems) => return Err(problems),
        };
        if let Some(address) = named {
            return Ok(Pages { cluster: found.cluster, ..Pages::at(address, login) });
        }
        if scope == Scope::Broker && found.contact != target.bootstrap[0] {
            eprintln!(
                "ringlog: {} doesn't answer at once, so this is {}",
                target.bootstrap[0], found.contact
            );
        }
        Ok(Pages::guess(found, &login, scope))
    }

    /// Like `of_cluster`, for a command that has a session. `admin` is the value of `--admin`.
    pub(crate) async fn of_session(
        session: &mut Session,
        admin: Option<&str>,
    ) -> Result<Self, ringlog_client::ClientError> {
        let (found, login) = (Found::ask(session).await?, session.page_login.clone());
        Ok(match admin.or(session.admin.as_deref()) {
            Some(address) => Pages { cluster: found.cluster, ..Pages::at(address.to_owned(), login) },
            None => Pages::guess(found, &login, Scope::Cluster),
        })
    }

    fn guess(found: Found, login: &PageLogin, scope: Scope) -> Self {
        let node = found.contact_id().filter(|_| scope == Scope::Broker);
        let others =
            found.brokers.into_iter().map(|(_, address)| address).filter(|_| scope == Scope::Cluster);
        let mut addresses = likely_addresses(&[found.contact].into_iter().chain(others).collect::<Vec<_>>());
        addresses.truncate(GUESSES_MAX);
        Pages { addresses, login: login.clone().for_guessed_address(), cluster: found.cluster, node }
    }

    /// Requests a page. `None` if the broker doesn't have it.
    ///
    /// # Errors
    /// None of the addresses belongs to the right broker, or that broker refuses the page.
    pub fn get(&self, page: &str) -> Result<Option<String>, String> {
        let mut problems = Vec::new();
        for address in &self.addresses {
            if let Err(problem) = self.check_identity(address) {
                problems.push(format!("{address}: {problem}"));
                continue;
            }
            match get_page(address, page, &self.login, PAGE_TIMEOUT) {
                Ok(text) => return Ok(Some(text)),
                Err(error) if error.to_string().contains(" 404 ") => return Ok(None),
                Err(error) => problems.push(format!("{address}: {error}")),
            }
        }
        Err(no_pages(&problems.join("; ")))
    }

    pub(crate) fn activity(&self) -> Result<ClusterActivity, String> {
        request_activity(&self.addresses, &self.login, self.cluster.as_deref()).map_err(|why| no_pages(&why))
    }

    fn check_identity(&self, address: &str) -> Result<(), String> {
        let Some(cluster) = &self.cluster else { return Ok(()) };
        let text = get_page(address, IDENTITY_PAGE, &self.login, IDENTITY_TIMEOUT)
            .map_err(|error| error.to_string())?;
        let identity: Value = serde_json::from_str(&text).map_err(|_| "no Ringlog broker")?;
        match self.node {
            _ if identity["cluster"] != cluster.as_str() => Err("belongs to another cluster".to_owned()),
            Some(node) if identity["node"] != node => {
                Err(format!("belongs to node {}, not {node}", identity["node"]))
            }
            _ => Ok(()),
        }
    }
}

fn no_pages(problems: &str) -> String {
    format!(
        "no Ringlog broker answers ({problems}); name its admin.listen with --admin, or on its machine its data \
         directory with --data-dir"
    )
}

/// Completes the value of `--admin`, which may also be a URL or the path of a socket.
pub(crate) fn admin_address(text: &str) -> Result<String, String> {
    let is_path = text.contains('/') || Path::new(text).extension().is_some_and(|it| it == "sock");
    if is_path { Ok(text.to_owned()) } else { with_port(text, DEFAULT_PORT) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_contact_is_known_by_its_address_or_by_a_port_of_its_own() {
        let brokers =
            [(1, "a:9092"), (2, "b:9092"), (3, "b:9093")].map(|(id, address)| (id, address.to_owned()));
        let id = |contact: &str| {
            Found { cluster: None, contact: contact.into(), brokers: brokers.to_vec() }.contact_id()
        };
        assert_eq!(["b:9092", "other:9093", "other:9092"].map(id), [Some(2), Some(3), None]);
    }
}
