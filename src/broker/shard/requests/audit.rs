//! Gives each change that a client asks for its line in the audit log, before the client gets the response.

use super::Requests;
use super::connection::Ticket;
use ringlog_api::{Context, Plan, PlanContinuation, RequestHeader, audit};
use ringlog_audit::{AuditLog, Author, Entry, Stream, Written, with_outcome};
use ringlog_shard_context::outbox::Outbox;
use std::rc::Rc;

pub(super) fn author_of(header: &RequestHeader) -> Author {
    let client = &header.client;
    Author::new(client.principal.as_str(), &client.host, header.client_id.as_deref().unwrap_or_default())
}

/// The changes of one step. If the step is dropped with its connection, their results stay unknown.
struct OpenChanges {
    log: Rc<dyn AuditLog>,
    /// The entries of each call.
    entries: Vec<Vec<Entry>>,
    announced: Option<u64>,
}

impl Drop for OpenChanges {
    fn drop(&mut self) {
        if !self.entries.is_empty() {
            self.log.write(self.entries.concat(), self.announced);
        }
    }
}

impl OpenChanges {
    /// Makes a continuation wait for the lines. `end` gives the entries of a call their results.
    fn before<T: 'static>(
        mut self,
        then: PlanContinuation<T>,
        end: impl Fn(Vec<Entry>, &T, usize) -> Vec<Entry> + 'static,
    ) -> PlanContinuation<T> {
        Box::new(move |context: &Context<'_>, replies| {
            let entries = std::mem::take(&mut self.entries).into_iter().enumerate();
            let ended = entries.flat_map(|(nth, entries)| end(entries, &replies, nth)).collect();
            match self.log.write(ended, self.announced) {
                Some(written) => Plan::After(written, Box::new(|context, ()| then(context, replies))),
                None => then(context, replies),
            }
        })
    }

    fn around(self, plan: Plan) -> Plan {
        let ended = |entries: Vec<Entry>, codes: Vec<i16>| {
            entries.into_iter().map(|it| it.ended(codes.clone())).collect()
        };
        match plan {
            Plan::Cluster(calls, then) => {
                Plan::Cluster(calls, self.before(then, |entries, all, nth| with_outcome(entries, &all[nth])))
            }
            Plan::Groups(calls, then) => Plan::Groups(
                calls,
                self.before(then, move |it, all, nth| ended(it, audit::group_codes(&all[nth]))),
            ),
            Plan::Partitions(calls, then) => Plan::Partitions(
                calls,
                self.before(then, move |it, all, nth| {
                    ended(it, vec![audit::partition_code(&all[nth]).code()])
                }),
            ),
            Plan::Shares(calls, then) => Plan::Shares(
                calls,
                self.before(then, move |it, all, nth| ended(it, vec![audit::share_code(&all[nth]).code()])),
            ),
            Plan::AlterMirror(request, then) => Plan::AlterMirror(
                request,
                self.before(then, move |it, reply, _| ended(it, vec![reply.error_code])),
            ),
            Plan::Audit(entries, then) => {
                Plan::Audit(entries, self.before(then, move |it, (), _| ended(it, Vec::new())))
            }
            other => other,
        }
    }
}

impl Requests {
    /// Performs a step for which `audit::may_change` holds.
    pub(super) fn perform_change(self: &Rc<Self>, ticket: Ticket, plan: Plan, out: &mut Outbox) -> bool {
        let Some(log) = self.node.audit_log() else { return self.perform_step(ticket, plan, out) };
        let mut entries = audit::entries(&self.node.view().read(), &plan);
        if entries.iter().all(Vec::is_empty) {
            return self.perform_step(ticket, plan, out);
        }
        let author = author_of(&ticket.request);
        entries.iter_mut().flatten().for_each(|it| *it = std::mem::take(it).by(&author));
        let rare: Vec<_> =
            entries.iter().flatten().filter(|it| it.stream == Stream::Changes).cloned().collect();
        let (announced, written) = (!rare.is_empty()).then(|| log.announce(rare)).unzip();
        let plan = OpenChanges { log: log.clone(), entries, announced }.around(plan);
        let Some(written) = written else { return self.perform_step(ticket, plan, out) };
        let this = self.clone();
        self.tasks.spawn(self.node.world(), async move {
            written.await;
            this.node.with_outbox(|out| this.perform_step(ticket, plan, out));
        });
        false
    }

    pub(super) fn resume_after(
        self: &Rc<Self>,
        ticket: Ticket,
        written: Written,
        then: PlanContinuation<()>,
    ) {
        let this = self.clone();
        self.tasks.spawn(self.node.world(), async move {
            written.await;
            this.resume_in_turn(ticket, then, ()).await;
        });
    }

    pub(super) fn read_audit(
        self: &Rc<Self>,
        ticket: Ticket,
        (cursor, since_ms): (String, i64),
        then: PlanContinuation<ringlog_audit::Page>,
    ) {
        let this = self.clone();
        self.tasks.spawn(self.node.world(), async move {
            let page = match this.node.audit_log() {
                Some(log) => log.read(cursor, since_ms).await,
                None => Err("It keeps no audit log, because audit.log.bytes is 0.".to_owned()),
            };
            this.resume_in_turn(ticket, then, page).await;
        });
    }
}
