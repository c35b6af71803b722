//! Writes each change to the audit log before the client gets its response.

use super::Requests;
use super::connection::Ticket;
use ringlog_api::{Context, Plan, PlanContinuation, RequestHeader, audit};
use ringlog_audit::{AuditLog, Author, Entries, Entry, Stream, Written, with_codes, with_outcome};
use ringlog_io::{TimeSlice, World};
use ringlog_shard_context::outbox::Outbox;
use std::rc::Rc;

pub(super) fn author_of(header: &RequestHeader) -> Author {
    let client = &header.client;
    Author::new(client.principal.as_str(), &client.host, header.client_id.as_deref().unwrap_or_default())
}

/// A step with more entries is recorded in time slices, so that other clients go on.
const ENTRIES_AT_ONCE: usize = 100;

/// The changes of one step. If the step is dropped with its connection, their results stay unknown.
struct OpenChanges {
    log: Rc<dyn AuditLog>,
    world: World,
    /// The entries of each call.
    entries: Vec<Vec<Entry>>,
    announced: Option<u64>,
}

impl Drop for OpenChanges {
    fn drop(&mut self) {
        if !self.entries.is_empty() {
            let entries = Box::new(std::mem::take(&mut self.entries).into_iter().flatten());
            self.write(entries).into_iter().for_each(|written| self.world.spawn(written));
        }
    }
}

impl OpenChanges {
    /// `None` if there is nothing to wait for.
    fn write(&self, mut entries: Entries) -> Option<Written> {
        let mut next = move || Vec::from_iter(entries.by_ref().take(ENTRIES_AT_ONCE));
        let (log, world, announced, mut some) =
            (self.log.clone(), self.world.clone(), self.announced, next());
        if some.len() < ENTRIES_AT_ONCE {
            return log.write(some, announced);
        }
        Some(Box::pin(async move {
            let (slice, mut written) = (TimeSlice::begin(&world), None);
            while !some.is_empty() {
                written = log.write(std::mem::replace(&mut some, next()), None).or(written);
                slice.yield_if_over(&world).await;
            }
            if let Some(written) = log.write(Vec::new(), announced).or(written) {
                written.await;
            }
        }))
    }

    /// Makes a continuation wait for the lines. `end` gives the entries of a call their results.
    fn before<T: 'static>(
        mut self,
        then: PlanContinuation<T>,
        end: impl Fn(Vec<Entry>, &T, usize) -> Entries + 'static,
    ) -> PlanContinuation<T> {
        Box::new(move |context: &Context<'_>, replies| {
            let calls = std::mem::take(&mut self.entries).into_iter().enumerate();
            let ended = Vec::from_iter(calls.map(|(nth, entries)| end(entries, &replies, nth)));
            match self.write(Box::new(ended.into_iter().flatten())) {
                Some(written) => Plan::After(written, Box::new(|context, ()| then(context, replies))),
                None => then(context, replies),
            }
        })
    }

    fn around(self, plan: Plan) -> Plan {
        match plan {
            Plan::Cluster(calls, then) => {
                Plan::Cluster(calls, self.before(then, |entries, all, nth| with_outcome(entries, &all[nth])))
            }
            Plan::Groups(calls, then) => Plan::Groups(
                calls,
                self.before(then, |it, all, nth| with_codes(it, audit::group_codes(&all[nth]))),
            ),
            Plan::Partitions(calls, then) => Plan::Partitions(
                calls,
                self.before(then, |it, all, nth| {
                    with_codes(it, vec![audit::partition_code(&all[nth]).code()])
                }),
            ),
            Plan::Shares(calls, then) => Plan::Shares(
                calls,
                self.before(then, |it, all, nth| with_codes(it, vec![audit::share_code(&all[nth]).code()])),
            ),
            Plan::AlterMirror(request, then) => Plan::AlterMirror(
                request,
                self.before(then, |it, reply, _| with_codes(it, vec![reply.error_code])),
            ),
            Plan::Audit(entries, then) => {
                Plan::Audit(entries, self.before(then, |it, (), _| with_codes(it, Vec::new())))
            }
            other => other,
        }
    }
}

/// Gathers the entries of a step.
#[derive(Default)]
struct Gathering {
    author: Author,
    /// The entries of each call so far, and the rest of the last one.
    calls: Vec<Vec<Entry>>,
    rest: Option<Entries>,
    /// Copies of the first changes, which are announced one by one. The others are only counted, in `further`.
    to_announce: Vec<Entry>,
    further: u64,
}

impl Gathering {
    /// Takes some more entries. Returns whether there may be further ones.
    fn advance(&mut self, requests: &Requests, plan: &Plan) -> bool {
        for _ in 0..ENTRIES_AT_ONCE {
            if let Some((entry, call)) =
                self.rest.as_mut().and_then(Iterator::next).zip(self.calls.last_mut())
            {
                let entry = entry.by(&self.author);
                match entry.stream {
                    Stream::Changes if self.to_announce.len() < ENTRIES_AT_ONCE => {
                        self.to_announce.push(entry.clone())
                    }
                    Stream::Changes => self.further += 1,
                    _ => {}
                }
                // Most calls have one entry, and a step can have 40,000 calls.
                call.reserve_exact(usize::from(call.is_empty()));
                call.push(entry);
                continue;
            }
            self.rest = audit::entries(&requests.node.view().read(), plan, self.calls.len());
            if self.rest.is_none() {
                return false;
            }
            self.calls.push(Vec::new());
        }
        true
    }

    /// Announces the changes. Returns the step, wrapped so that it writes their results, and the announcement to wait
    /// for.
    fn announce(mut self, log: Rc<dyn AuditLog>, world: &World, plan: Plan) -> (Plan, Option<Written>) {
        if self.calls.iter().all(Vec::is_empty) {
            return (plan, None);
        }
        if let Some(Entry { author, action, .. }) = self.to_announce.last().filter(|_| self.further > 0) {
            let others = Entry::change(action, "", ringlog_audit::Value::Null).by(author);
            self.to_announce.push(Entry { count: Some(self.further), ..others });
        }
        let (announced, written) =
            (!self.to_announce.is_empty()).then(|| log.announce(self.to_announce)).unzip();
        (OpenChanges { log, world: world.clone(), entries: self.calls, announced }.around(plan), written)
    }
}

impl Requests {
    /// Performs a step for which `audit::may_change` holds.
    pub(super) fn perform_change(self: &Rc<Self>, ticket: Ticket, plan: Plan, out: &mut Outbox) -> bool {
        let Some(log) = self.node.audit_log().cloned() else { return self.perform_step(ticket, plan, out) };
        let mut gathering = Gathering { author: author_of(&ticket.request), ..Gathering::default() };
        let mut has_more = gathering.advance(self, &plan);
        if !has_more && gathering.to_announce.is_empty() {
            return self.perform_step(ticket, gathering.announce(log, self.node.world(), plan).0, out);
        }
        let this = self.clone();
        self.tasks.spawn(self.node.world(), async move {
            let world = this.node.world();
            let slice = TimeSlice::begin(world);
            while has_more {
                slice.yield_if_over(world).await;
                has_more = gathering.advance(&this, &plan);
            }
            let (plan, written) = gathering.announce(log, world, plan);
            if let Some(written) = written {
                written.await;
            }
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
