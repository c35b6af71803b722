//! `ringlog acl`: lists, adds and removes ACLs (KIP-140, KIP-290).

mod selection;

use super::advice::{check, explain};
use super::confirm::{ConfirmFlags, counted};
use super::report::{Cell, Report, Table};
use super::session::{BrokerFlags, Session};
use clap::Subcommand;
use ringlog_client::{ClientError, api};
use ringlog_security::acl::{AclOperation, PatternType, Permission, ResourceType, describe_all};
use ringlog_wire::generated::create_acls_request::AclCreation;
use ringlog_wire::generated::delete_acls_request::DeleteAclsFilter;
use ringlog_wire::generated::{
    CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse, DescribeAclsResponse,
};
use selection::{Acl, AclFlags, Pattern};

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
    Add {
        #[command(flatten)]
        acls: AclFlags,
        #[command(flatten)]
        brokers: BrokerFlags,
    },
    /// Remove the ACLs that have exactly what the flags name. ACLs that deny are removed only with --deny.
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
        AclCommand::Add { acls, .. } => add(session, &acls.new_acls().map_err(mistake)?).await,
        AclCommand::Remove { acls, confirm, .. } => remove(session, acls, confirm).await,
    }
}

fn mistake(why: &str) -> ClientError {
    ClientError::Missing { what: "nothing was changed", why: why.to_owned() }
}

impl Acl {
    /// The cells of the ACL's row in a table.
    fn words(&self) -> [String; 7] {
        let word = |name: Option<&str>| name.unwrap_or("unknown").to_lowercase().replace('_', "-");
        [
            self.principal.clone(),
            word(Permission::from_code(self.permission).map(Permission::name)),
            word(AclOperation::from_code(self.operation).map(AclOperation::name)),
            word(ResourceType::from_code(self.pattern.resource_type).map(ResourceType::name)),
            self.pattern.name.clone(),
            word(PatternType::from_code(self.pattern.pattern_type).map(PatternType::name)),
            self.host.clone(),
        ]
    }

    fn text(&self) -> String {
        let [principal, permission, operation, resource, name, pattern, host] = self.words();
        format!("{permission} {principal} at {host} to {operation} {resource} {name} ({pattern})")
    }
}

fn table(acls: &[Acl]) -> Table {
    let columns = &["principal", "permission", "operation", "resource", "name", "pattern", "host"];
    let mut table = Table::new("ACLs", columns);
    acls.iter().for_each(|acl| table.row(acl.words().map(Cell::Text)));
    table
}

/// All ACLs of the cluster, in order.
pub(crate) async fn all(session: &mut Session) -> Result<Vec<Acl>, ClientError> {
    let code = |answer: &DescribeAclsResponse| answer.error_code;
    let (answer, broker) = session.call_controller(api::DESCRIBE_ACLS, &describe_all(), code).await?;
    check(api::DESCRIBE_ACLS, &broker, "the ACLs", answer.error_code, answer.error_message.as_deref())?;
    let mut acls = Vec::new();
    for resource in &answer.resources {
        let (resource_type, pattern_type) = (resource.resource_type, resource.pattern_type);
        acls.extend(resource.acls.iter().map(|acl| Acl {
            principal: acl.principal.to_string(),
            pattern: Pattern { resource_type, name: resource.resource_name.to_string(), pattern_type },
            operation: acl.operation,
            permission: acl.permission_type,
            host: acl.host.to_string(),
        }));
    }
    acls.sort();
    Ok(acls)
}

async fn add(session: &mut Session, acls: &[Acl]) -> Result<Report, ClientError> {
    let creation = |acl: &Acl| AclCreation {
        resource_type: acl.pattern.resource_type,
        resource_name: acl.pattern.name.as_str().into(),
        resource_pattern_type: acl.pattern.pattern_type,
        principal: acl.principal.as_str().into(),
        host: acl.host.as_str().into(),
        operation: acl.operation,
        permission_type: acl.permission,
    };
    let (mut added, mut problems) = (Vec::new(), Vec::new());
    for acls in acls.chunks(REQUEST_ACLS_MAX) {
        let request = CreateAclsRequest { creations: acls.iter().map(creation).collect() };
        let code = |answer: &CreateAclsResponse| answer.results.first().map_or(0, |it| it.error_code);
        let (answer, broker) = session.call_controller(api::CREATE_ACLS, &request, code).await?;
        for (acl, result) in acls.iter().zip(&answer.results) {
            let (subject, message) = (format!("\"{}\"", acl.text()), result.error_message.as_deref());
            match check(api::CREATE_ACLS, &broker, &subject, result.error_code, message) {
                Ok(()) => added.push(acl.clone()),
                Err(error) => problems.push(explain(&error)),
            }
        }
    }
    Ok(Report { problems, ..Report::default() }.fact("added", added.len()).table(table(&added)))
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
    // Each filter matches one of the ACLs that the user has seen, and no ACL that was added in the meantime.
    let filter = |acl: &Acl| DeleteAclsFilter {
        resource_type_filter: acl.pattern.resource_type,
        resource_name_filter: Some(acl.pattern.name.as_str().into()),
        pattern_type_filter: acl.pattern.pattern_type,
        principal_filter: Some(acl.principal.as_str().into()),
        host_filter: Some(acl.host.as_str().into()),
        operation: acl.operation,
        permission_type: acl.permission,
    };
    let (mut removed, mut problems) = (Vec::new(), Vec::new());
    for acls in acls.chunks(REQUEST_ACLS_MAX) {
        let request = DeleteAclsRequest { filters: acls.iter().map(filter).collect() };
        let code = |answer: &DeleteAclsResponse| answer.filter_results.first().map_or(0, |it| it.error_code);
        let (answer, broker) = session.call_controller(api::DELETE_ACLS, &request, code).await?;
        for (acl, result) in acls.iter().zip(&answer.filter_results) {
            let failed = result.matching_acls.iter().find(|it| it.error_code != 0);
            let (code, message) = failed
                .map_or((result.error_code, &result.error_message), |it| (it.error_code, &it.error_message));
            match check(api::DELETE_ACLS, &broker, &format!("\"{}\"", acl.text()), code, message.as_deref()) {
                Ok(()) => removed.push(acl.clone()),
                Err(error) => problems.push(explain(&error)),
            }
        }
    }
    Ok(Report { problems, ..Report::default() }.fact("removed", removed.len()).table(table(&removed)))
}
