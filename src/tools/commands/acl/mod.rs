//! `ringlog acl`: lists, adds and removes ACLs (KIP-140, KIP-290).

mod selection;

use super::advice::or_problem;
use super::confirm::{ConfirmFlags, counted};
use super::report::{Cell, Report, Table};
use super::session::{BrokerFlags, Session};
use clap::Subcommand;
use ringlog_admin::acls::{self, Acl};
use ringlog_admin::{Operation, Outcome};
use ringlog_base::Order;
use ringlog_client::ClientError;
use selection::AclFlags;

/// The most ACLs in one request, which keeps it below the limits of brokers.
const REQUEST_ACLS_MAX: usize = 500;

#[derive(Clone, Debug, Subcommand)]
pub enum AclCommand {
    /// List the ACLs. With flags, only the ACLs that apply to what they name, also through a wildcard or a prefix.
    List {
        #[command(flatten)]
        acls: AclFlags,
        #[command(flatten)]
        brokers: BrokerFlags,
    },
    /// Allow or deny operations on resources. Flags that take a name can be repeated.
    ///
    /// Names are trimmed, and an ACL that can never match is refused.
    Add {
        #[command(flatten)]
        acls: AclFlags,
        #[command(flatten)]
        brokers: BrokerFlags,
    },
    /// Remove the ACLs that have exactly what the flags name. ACLs that deny are removed only with --deny.
    ///
    /// So --topic orders leaves the ACLs for '*' and for prefixes. --user alone removes all ACLs that allow something
    /// to that user.
    Remove {
        #[command(flatten)]
        acls: AclFlags,
        #[command(flatten)]
        confirm: ConfirmFlags,
        #[command(flatten)]
        brokers: BrokerFlags,
    },
}

impl AclCommand {
    pub(crate) fn brokers(&self) -> &BrokerFlags {
        let (Self::List { brokers, .. } | Self::Add { brokers, .. } | Self::Remove { brokers, .. }) = self;
        brokers
    }
}

pub(crate) async fn run(session: &mut Session, command: &AclCommand) -> Result<Report, ClientError> {
    match command {
        AclCommand::List { acls: flags, .. } => {
            let mut acls = all(session).await?;
            flags.keep_applying(&mut acls);
            Ok(Report::default().table(table(&acls)))
        }
        AclCommand::Add { acls, .. } => {
            let acls = acls.new_acls().map_err(mistake)?.into_iter().map(Acl::tidied);
            add(session, &acls.collect::<Result<Vec<_>, _>>().map_err(|why| mistake(&why))?).await
        }
        AclCommand::Remove { acls, confirm, .. } => remove(session, acls, confirm).await,
    }
}

fn mistake(why: &str) -> ClientError {
    ClientError::Missing { what: "nothing was changed", why: why.to_owned() }
}

fn table(acls: &[Acl]) -> Table {
    let columns = &["principal", "permission", "operation", "resource", "name", "pattern", "host"];
    let mut table = Table::new("ACLs", columns);
    acls.iter().for_each(|acl| table.row(acl.words().map(Cell::Text)));
    table
}

/// All ACLs of the cluster, in order.
async fn all(session: &mut Session) -> Result<Vec<Acl>, ClientError> {
    let mut acls = session.run(acls::list(None)).await?;
    acls.order();
    Ok(acls)
}

/// Adds or removes ACLs. Returns the accepted ACLs, and a report that lists the refusals.
pub(crate) async fn change(
    session: &mut Session,
    acls: &[Acl],
    operation: fn(&[Acl]) -> Operation<Vec<Outcome<()>>>,
) -> Result<(Vec<Acl>, Report), ClientError> {
    let (mut changed, mut problems) = (Vec::new(), Vec::new());
    for acls in acls.chunks(REQUEST_ACLS_MAX) {
        for (acl, outcome) in acls.iter().zip(session.run(operation(acls)).await?) {
            changed.extend(or_problem(outcome, &mut problems).map(|()| acl.clone()));
        }
    }
    Ok((changed, Report { problems, ..Report::default() }))
}

/// Sends the existing ACLs too, because the broker that lists them may not know of a recent removal yet.
async fn add(session: &mut Session, acls: &[Acl]) -> Result<Report, ClientError> {
    let before = session.run(acls::list(None).catching()).await?.unwrap_or_default();
    let (accepted, report) = change(session, acls, acls::add).await?;
    let existing = accepted.iter().filter(|acl| before.contains(acl)).count();
    Ok(report.fact("added", accepted.len() - existing).fact("existed", existing).table(table(&accepted)))
}

async fn remove(
    session: &mut Session,
    flags: &AclFlags,
    confirm: &ConfirmFlags,
) -> Result<Report, ClientError> {
    if flags.is_unspecific() {
        return Err(mistake("name a --user, a --principal or a resource"));
    }
    let mut acls = all(session).await?;
    let count = acls.len();
    flags.keep_named(&mut acls);
    if acls.is_empty() {
        return Err(mistake("no ACL has exactly these values; `ringlog acl list` shows the ACLs that apply"));
    }
    let subject = format!("{} of {}", acls.len(), counted(count, "ACL"));
    let losses: Vec<String> =
        std::iter::once(format!("{subject}:")).chain(acls.iter().map(Acl::text)).collect();
    if let Some(preview) = confirm.review(session, &subject, &losses).await? {
        return Ok(preview);
    }
    let (removed, report) = change(session, &acls, acls::remove).await?;
    Ok(report.fact("removed", removed.len()).table(table(&removed)))
}
