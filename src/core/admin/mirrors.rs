//! Changes and describes mirrors. Only Ringlog has these APIs (`docs/guide/mirrors.md`).

use super::{Operation, Recipient, api};
use ringlog_base::SortedSet;
use ringlog_wire::generated::describe_mirrors_response::DescribedMirror;
use ringlog_wire::generated::{
    AlterMirrorRequest, AlterMirrorResponse, DescribeMirrorsRequest, DescribeMirrorsResponse,
};

/// The values of the field `Action`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Create = 1,
    Update = 2,
    Delete = 3,
    Pause = 4,
    Resume = 5,
    Promote = 6,
    Failover = 7,
    Reverse = 8,
}

impl Action {
    #[must_use]
    pub fn from_code(code: i8) -> Option<Self> {
        use Action::{Create, Delete, Failover, Pause, Promote, Resume, Reverse, Update};
        [Create, Update, Delete, Pause, Resume, Promote, Failover, Reverse]
            .into_iter()
            .find(|action| *action as i8 == code)
    }

    /// A request for this action on a mirror, with no other field set.
    #[must_use]
    pub fn request(self, name: &str) -> AlterMirrorRequest {
        AlterMirrorRequest { name: name.into(), action: self as i8, ..AlterMirrorRequest::default() }
    }
}

/// Performs or checks an action. If the response has a finding that is an error, nothing was changed.
pub fn alter(request: AlterMirrorRequest) -> Operation<AlterMirrorResponse> {
    let subject = format!("mirror {}", request.name);
    Operation::new(
        api::ALTER_MIRROR,
        Recipient::Controller,
        request,
        move |it: AlterMirrorResponse, reply| {
            reply.check(&subject, it.error_code, it.error_message.as_ref()).map(|()| it)
        },
    )
}

/// Describes a mirror or, with `None`, all.
pub fn describe(name: Option<&str>, include_partitions: bool) -> Operation<Vec<DescribedMirror>> {
    let subject = name.map_or_else(|| "the mirrors".to_owned(), |name| format!("mirror {name}"));
    describing(
        subject,
        DescribeMirrorsRequest { name: name.map(Into::into), include_partitions, include_acls: false },
    )
}

/// The ACLs that follow the source of a mirror, each as its `Acl::text`.
pub fn copied_acls() -> Operation<SortedSet<String>> {
    let request = DescribeMirrorsRequest { include_acls: true, ..DescribeMirrorsRequest::default() };
    let all = |mirrors: Vec<DescribedMirror>| {
        mirrors.iter().flat_map(|it| &it.acls).map(ToString::to_string).collect()
    };
    describing("the mirrors".to_owned(), request).map(all)
}

fn describing(subject: String, request: DescribeMirrorsRequest) -> Operation<Vec<DescribedMirror>> {
    Operation::new(
        api::DESCRIBE_MIRRORS,
        Recipient::AnyBroker,
        request,
        move |it: DescribeMirrorsResponse, reply| {
            reply.check(&subject, it.error_code, it.error_message.as_ref()).map(|()| it.mirrors)
        },
    )
}
