//! Who uses the pages for operators, and how their requests reach the cluster (`docs/adr/0024-admin-logins.md`).

mod calls;
mod logins;

pub(super) use calls::OperatorCalls;
pub(super) use logins::ListenerLogins;
