//! Divides long work into steps, between which the shard serves other clients (`docs/internals/design/runtime.md`).
//!
//! The decoder limits the size of a request. That bounds an API as long as each element takes a fraction of a
//! microsecond, and adds a few bytes to the response. An API that looks up ACLs for each element uses `map_many`, and an
//! API whose elements cost even more uses `map`. An API whose response grows with the state of the broker uses `list`,
//! `list_metadata` or `gather`, which encode the response entry by entry and report its size to the shard after
//! each step.

use super::{Context, Plan, PlanContinuation};
use ringlog_base::limits::{REQUEST_ELEMENT_BYTES, REQUEST_GROUP_BYTES, SMALL_RESPONSE_BYTES_MAX};
use ringlog_base::{Call, ErrorCode};
use ringlog_group::call::{GroupOp, GroupReply};
use ringlog_replica::call::{PartitionOp, PartitionReply};
use ringlog_txn::call::{TxnOp, TxnReply};
use ringlog_wire::{Decode, DecodeError, ElementBytes, Encode, EncodeError, Reader, Writer};
use std::cell::Cell;
use std::time::Duration;

/// The amount of work, in bytes processed, after which a request pauses so that the shard can serve other clients.
const STEP_BYTES: usize = 64 * 1024;

/// The fixed cost that each item adds to a step's work (`STEP_BYTES`), on top of the item's size.
const ITEM_BYTES: usize = 512;

/// The time after which a step of `map` or `map_many` ends, however few items it has converted.
const STEP_TIME: Duration = Duration::from_millis(2);

/// The number of cheap items that one step of `map_many` converts.
pub(crate) const MANY: usize = 2048;

/// For an API whose numbers and strings make no call, or only a few calls at a time. A request may have 160,000.
pub(crate) const CHEAP_VALUES: &ElementBytes = &ElementBytes { value: 64, ..ElementBytes::DEFAULT };

/// For an API that needs more than a name for each group. Any request has room for 50,000 groups with IDs of 80 bytes.
pub(crate) const CHEAP_GROUPS: &ElementBytes =
    &ElementBytes { value: REQUEST_GROUP_BYTES, structure: REQUEST_GROUP_BYTES };

/// Maximum number of concurrent calls in `gather`. It is small because a reply's memory is only counted on arrival.
const CALLS_AT_ONCE_MAX: usize = 8;

/// The error message for entries that are left out of a response.
pub(crate) const RESPONSE_FULL: &str =
    "The response has reached its size limit. Ask for this entry again in another request.";

/// The memory that a response may take while it is built.
#[derive(Clone, Debug)]
pub struct ResponseRoom {
    /// Whether the response may grow beyond `limits::SMALL_RESPONSE_BYTES_MAX` in this step.
    pub may_be_large: bool,
    /// The response size at which further entries are answered with an error, if the API has per-entry errors.
    pub bytes_max: usize,
    /// The memory that the unfinished response holds after this step. `None` if the API doesn't report it.
    pub held: Cell<Option<usize>>,
}

/// Collects the response entries that are generated for one item, such as a topic or a group.
pub(crate) struct Entries {
    writer: Writer,
    count: usize,
    withheld_bytes: usize,
    version: i16,
    is_full: bool,
    error: ErrorCode,
    encoded: Result<(), EncodeError>,
}

impl Entries {
    pub(crate) fn push(&mut self, entry: &dyn Encode) {
        self.count += 1;
        self.extend_last(entry);
    }

    /// Appends more fields to the last entry. Used for an entry that is too large to be built at once.
    pub(crate) fn extend_last(&mut self, part: &dyn Encode) {
        self.encoded = self.encoded.and_then(|()| part.encode(&mut self.writer, self.version));
    }

    /// Leaves a part of a reply out of the response, but counts its size towards the limit. Otherwise a request that
    /// names a large group many times would never reach the limit, and could keep the shard busy for a minute.
    pub(crate) fn withhold(&mut self, part: &dyn Encode) {
        let mut writer = Writer::new();
        // A part that can't be encoded counts as far as it was written.
        let _ = part.encode(&mut writer, self.version);
        self.withhold_bytes(writer.len());
    }

    /// Like `withhold`, for a part that would have this size.
    pub(crate) fn withhold_bytes(&mut self, bytes: usize) {
        self.withheld_bytes += bytes;
    }

    /// Whether the response has reached `ResponseRoom::bytes_max`.
    pub(crate) fn is_full(&self) -> bool {
        self.is_full
    }

    /// Ends the response with this error and without any entries.
    pub(crate) fn fail(&mut self, error: ErrorCode) {
        self.error = error;
    }
}

/// Builds the response message around the entries, given the error from `Entries::fail`. The entries become the
/// message's last array.
type Envelope = Box<dyn FnOnce(&Context<'_>, ErrorCode) -> Box<dyn Encode>>;

/// A response whose array of entries is being encoded over several steps.
struct Listing {
    entries: Writer,
    count: usize,
    /// The sum of what `Entries::withhold` has counted.
    withheld_bytes: usize,
    /// The index of the next item, and the number of items.
    next: usize,
    items: usize,
    /// The memory of the items that the entries are generated from, in bytes.
    item_bytes: usize,
    /// The work done in the current step, in bytes.
    step_bytes: usize,
    /// Whether the last item exceeded the limit for small responses. The item is retried once more memory is granted.
    needs_memory: bool,
    outcome: Result<ErrorCode, EncodeError>,
    envelope: Envelope,
}

impl Listing {
    fn new<T, R: Encode + 'static>(
        items: &[T],
        envelope: impl FnOnce(&Context<'_>, ErrorCode) -> R + 'static,
    ) -> Self {
        Listing {
            entries: Writer::new(),
            count: 0,
            withheld_bytes: 0,
            next: 0,
            items: items.len(),
            item_bytes: size_of_val(items),
            step_bytes: 0,
            needs_memory: false,
            outcome: Ok(ErrorCode::None),
            envelope: Box::new(|context, error| Box::new(envelope(context, error))),
        }
    }

    fn is_done(&self) -> bool {
        self.next == self.items || self.outcome != Ok(ErrorCode::None)
    }

    fn is_step_over(&self) -> bool {
        self.is_done() || self.needs_memory || self.step_bytes >= STEP_BYTES
    }

    fn is_full(&self, context: &Context<'_>) -> bool {
        self.entries.len() + self.withheld_bytes >= context.room.bytes_max
    }

    /// Adds the entries of the next item, if there is memory for them.
    fn add(&mut self, context: &Context<'_>, add: &mut dyn FnMut(&mut Entries)) {
        let small = SMALL_RESPONSE_BYTES_MAX.saturating_sub(self.entries.len());
        let mut new = Entries {
            writer: Writer::with_copy_limit(if context.room.may_be_large { usize::MAX } else { small }),
            count: 0,
            withheld_bytes: 0,
            version: context.header.version,
            is_full: self.is_full(context),
            error: ErrorCode::None,
            encoded: Ok(()),
        };
        add(&mut new);
        self.needs_memory = !new.writer.fits() && !context.room.may_be_large;
        if !self.needs_memory {
            self.next += 1;
            self.count += new.count;
            self.withheld_bytes += new.withheld_bytes;
            self.step_bytes += ITEM_BYTES + new.writer.len() + new.withheld_bytes;
            self.outcome = new.encoded.map(|()| new.error);
            self.entries.append(new.writer);
        }
    }

    fn report_memory(&self, context: &Context<'_>) {
        context.room.held.set(Some(self.item_bytes + self.entries.len()));
    }

    /// Sends the response if it is complete. Otherwise pauses the request, and continues with `then`.
    fn end_step(
        mut self,
        context: &Context<'_>,
        then: impl FnOnce(&Context<'_>, Listing) -> Plan + 'static,
    ) -> Plan {
        self.report_memory(context);
        if self.is_done() {
            return self.respond(context);
        }
        self.step_bytes = 0;
        let needs_memory = std::mem::take(&mut self.needs_memory);
        Plan::Pause { needs_memory, then: Box::new(move |context, ()| then(context, self)) }
    }

    fn respond(self, context: &Context<'_>) -> Plan {
        let Listing { entries, count, outcome, envelope, .. } = self;
        context.respond_with(context.header.version, |writer| {
            let error = outcome?;
            envelope(context, error).encode(writer, context.header.version)?;
            if error.is_ok() {
                writer.fill_last_array(count, entries);
            }
            Ok(())
        })
    }
}

/// Builds a response in steps: `add` generates the entries for each item, and the entries become the last array of the
/// message that `envelope` returns. `add` may be called twice for an item, so it must have no side effects.
pub(crate) fn list<T: 'static, R: Encode + 'static>(
    context: &Context<'_>,
    items: Vec<T>,
    add: impl Fn(&Context<'_>, &T, &mut Entries) + 'static,
    envelope: impl FnOnce(&Context<'_>, ErrorCode) -> R + 'static,
) -> Plan {
    let listing = Listing::new(&items, envelope);
    list_step(context, listing, Box::new(move |context, index, entries| add(context, &items[index], entries)))
}

type AddItem = Box<dyn Fn(&Context<'_>, usize, &mut Entries)>;

fn list_step(context: &Context<'_>, mut listing: Listing, add: AddItem) -> Plan {
    while !listing.is_step_over() {
        let index = listing.next;
        listing.add(context, &mut |entries| add(context, index, entries));
    }
    listing.end_step(context, |context, listing| list_step(context, listing, add))
}

/// Like `list`, for up to `count` items that `take` copies from the metadata. If the copy would be large, the request
/// first waits until memory is available.
pub(crate) fn list_metadata<T: 'static, R: Encode + 'static>(
    context: &Context<'_>,
    count: usize,
    take: impl FnOnce(&Context<'_>) -> Vec<T> + 'static,
    add: impl Fn(&Context<'_>, &T, &mut Entries) + 'static,
    envelope: impl FnOnce(&Context<'_>, ErrorCode) -> R + 'static,
) -> Plan {
    let begin = move |context: &Context<'_>, ()| list(context, take(context), add, envelope);
    if context.room.may_be_large || count * size_of::<T>() <= SMALL_RESPONSE_BYTES_MAX {
        return begin(context, ());
    }
    Plan::Pause { needs_memory: true, then: Box::new(begin) }
}

/// A read-only request to a coordinator or a partition, which `gather` sends once per item.
pub(crate) trait Query: Sized + 'static {
    type Reply: 'static;

    /// The error for an entry that is left out of a full response. Clients ask for the entry again.
    const LEFT_OUT: ErrorCode;

    fn plan(calls: Vec<Call<Self>>, then: PlanContinuation<Vec<Self::Reply>>) -> Plan;

    fn failed(error: ErrorCode) -> Self::Reply;
}

impl Query for GroupOp {
    type Reply = GroupReply;
    const LEFT_OUT: ErrorCode = ErrorCode::CoordinatorLoadInProgress;

    fn plan(calls: Vec<Call<Self>>, then: PlanContinuation<Vec<GroupReply>>) -> Plan {
        Plan::Groups(calls, then)
    }

    fn failed(error: ErrorCode) -> GroupReply {
        GroupReply::Failed(error)
    }
}

impl Query for TxnOp {
    type Reply = TxnReply;
    const LEFT_OUT: ErrorCode = ErrorCode::CoordinatorLoadInProgress;

    fn plan(calls: Vec<Call<Self>>, then: PlanContinuation<Vec<TxnReply>>) -> Plan {
        Plan::Txns(calls, then)
    }

    fn failed(error: ErrorCode) -> TxnReply {
        TxnReply::Failed(error)
    }
}

/// `PartitionOp::Producers` is the only call to a partition whose reply has no fixed size.
impl Query for PartitionOp {
    type Reply = PartitionReply;
    const LEFT_OUT: ErrorCode = ErrorCode::RequestTimedOut;

    fn plan(calls: Vec<Call<Self>>, then: PlanContinuation<Vec<PartitionReply>>) -> Plan {
        Plan::Partitions(calls, then)
    }

    fn failed(error: ErrorCode) -> PartitionReply {
        PartitionReply::Producers { error, producers: Vec::new() }
    }
}

/// What happens when a response reaches `ResponseRoom::bytes_max`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum WhenFull {
    /// The remaining items get the error `Query::LEFT_OUT`.
    LeaveOut,
    /// The response exceeds the limit. Used for APIs that list all resources, because clients can't request those in
    /// parts.
    Continue,
}

type CallItem<O> = Box<dyn Fn(&Context<'_>, usize) -> Result<Call<O>, ErrorCode>>;
type AddReply<O> = Box<dyn Fn(&Context<'_>, usize, <O as Query>::Reply, &mut Entries)>;

struct Gathering<O: Query> {
    when_full: WhenFull,
    /// The number of calls to make in the next step. It increases as long as the replies are small.
    at_once: usize,
    call: CallItem<O>,
    add: AddReply<O>,
}

/// Like `list`, but makes one call per item and builds the entries from the reply. If `call` fails, its error is used
/// as the reply. The calls must be read-only, because a reply that doesn't fit into memory is dropped and its call
/// repeated.
pub(crate) fn gather<T: 'static, O: Query, R: Encode + 'static>(
    context: &Context<'_>,
    items: Vec<T>,
    when_full: WhenFull,
    call: impl Fn(&Context<'_>, &T) -> Result<Call<O>, ErrorCode> + 'static,
    add: impl Fn(&Context<'_>, &T, O::Reply, &mut Entries) + 'static,
    envelope: impl FnOnce(&Context<'_>, ErrorCode) -> R + 'static,
) -> Plan {
    let listing = Listing::new(&items, envelope);
    let items = std::rc::Rc::new(items);
    let called = items.clone();
    let gathering = Gathering {
        when_full,
        at_once: 1,
        call: Box::new(move |context, index| call(context, &called[index])),
        add: Box::new(move |context, index, reply, entries| add(context, &items[index], reply, entries)),
    };
    gathering.call(context, listing)
}

impl<O: Query> Gathering<O> {
    fn call(self, context: &Context<'_>, mut listing: Listing) -> Plan {
        let leaves_out = self.when_full == WhenFull::LeaveOut && listing.is_full(context);
        let (mut calls, mut errors) = (Vec::new(), Vec::new());
        // Items that need no call are cheap, so one step may process many of them.
        for index in (listing.next..listing.items).take(STEP_BYTES / ITEM_BYTES) {
            let call = (self.call)(context, index);
            let call = if leaves_out { call.and(Err(O::LEFT_OUT)) } else { call };
            errors.push(call.map(|call| calls.push(call)).err());
            if calls.len() == self.at_once {
                break;
            }
        }
        listing.report_memory(context);
        let then = move |context: &Context<'_>, replies: Vec<O::Reply>| {
            let mut replies = replies.into_iter();
            for error in errors {
                let mut reply = error.map(O::failed).or_else(|| replies.next());
                let index = listing.next;
                listing.add(context, &mut |entries| {
                    let reply = reply.take().unwrap_or_else(|| O::failed(ErrorCode::UnknownServerError));
                    (self.add)(context, index, reply, entries);
                });
                if listing.is_step_over() {
                    break;
                }
            }
            let at_once = if listing.is_step_over() { 1 } else { CALLS_AT_ONCE_MAX.min(2 * self.at_once) };
            listing.end_step(context, move |context, listing| {
                Gathering { at_once, ..self }.call(context, listing)
            })
        };
        O::plan(calls, Box::new(then))
    }
}

/// Decodes a request, and continues with `then`. A large request pauses in between, because decoding it and encoding
/// the response may each take ten milliseconds.
///
/// # Errors
/// The errors of the decoder.
pub(crate) fn decode<T: Decode + 'static>(
    context: &Context<'_>,
    body: &mut Reader,
    then: fn(&Context<'_>, T) -> Plan,
) -> Result<Plan, DecodeError> {
    let memory_left = body.memory_left();
    let request = T::decode(body, context.header.version)?;
    let elements = (memory_left - body.memory_left()).div_ceil(REQUEST_ELEMENT_BYTES);
    Ok(between_passes(context, elements, move |context| then(context, request)))
}

/// Continues with `then`, after a pause if the request has more than `MANY` items. This keeps two passes over the items
/// out of the same step.
pub(crate) fn between_passes(
    context: &Context<'_>,
    items: usize,
    then: impl FnOnce(&Context<'_>) -> Plan + 'static,
) -> Plan {
    if items <= MANY {
        return then(context);
    }
    Plan::Pause { needs_memory: false, then: Box::new(|context, ()| then(context)) }
}

/// Converts each item, and continues with the results. `bytes` is the size of an item's text that `convert` parses.
pub(crate) fn map<T: 'static, U: 'static>(
    context: &Context<'_>,
    items: Vec<T>,
    bytes: fn(&T) -> usize,
    convert: impl FnMut(&Context<'_>, T) -> U + 'static,
    then: impl FnOnce(&Context<'_>, Vec<U>) -> Plan + 'static,
) -> Plan {
    Mapping::new(items, bytes, STEP_BYTES, Box::new(convert), Box::new(then)).step(context)
}

/// Like `map`, for cheap items. Up to `at_once` items are converted as `then` takes them, without a pause and without an
/// allocation, so that Produce and Fetch can use this function.
pub(crate) fn map_many<T: 'static, U: 'static>(
    context: &Context<'_>,
    items: Vec<T>,
    at_once: usize,
    mut convert: impl FnMut(&Context<'_>, T) -> U + 'static,
    then: impl FnOnce(&Context<'_>, &mut dyn ExactSizeIterator<Item = U>) -> Plan + 'static,
) -> Plan {
    if items.len() <= at_once {
        return then(context, &mut items.into_iter().map(|item| convert(context, item)));
    }
    let then = move |context: &Context<'_>, done: Vec<U>| then(context, &mut done.into_iter());
    Mapping::new(items, |_| 0, MANY * ITEM_BYTES, Box::new(convert), Box::new(then)).step(context)
}

type Convert<T, U> = Box<dyn FnMut(&Context<'_>, T) -> U>;

struct Mapping<T, U> {
    items: std::vec::IntoIter<T>,
    done: Vec<U>,
    bytes: fn(&T) -> usize,
    step_bytes_max: usize,
    convert: Convert<T, U>,
    then: PlanContinuation<Vec<U>>,
}

impl<T: 'static, U: 'static> Mapping<T, U> {
    fn new(
        items: Vec<T>,
        bytes: fn(&T) -> usize,
        step_bytes_max: usize,
        convert: Convert<T, U>,
        then: PlanContinuation<Vec<U>>,
    ) -> Self {
        let done = Vec::with_capacity(items.len());
        Mapping { items: items.into_iter(), done, bytes, step_bytes_max, convert, then }
    }

    fn step(mut self, context: &Context<'_>) -> Plan {
        let mut step_bytes = 0;
        let end = (context.stopwatch)() + STEP_TIME;
        while step_bytes == 0 || step_bytes < self.step_bytes_max && (context.stopwatch)() < end {
            let Some(item) = self.items.next() else { return (self.then)(context, self.done) };
            step_bytes += ITEM_BYTES + (self.bytes)(&item);
            self.done.push((self.convert)(context, item));
        }
        Plan::Pause { needs_memory: false, then: Box::new(|context, ()| self.step(context)) }
    }
}

#[cfg(test)]
mod tests;
