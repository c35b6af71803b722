//! Runs the rules on each pair of subschemas, in bounded time and with a bounded stack.
//!
//! A pair counts as fitting until the rules show otherwise, which is the right answer for recursive schemas. When its fit
//! changes, the pairs that asked for it are judged again. Shared definitions are judged once, however often they are used.

use super::advice::{Advice, TOO_COMPLEX};
use super::model::{Schema, address};
use super::pattern::Matcher;
use ringlog_base::LookupMap;
use std::collections::VecDeque;

/// A step is one question about a pair, or one entry that a rule reads.
const STEPS_MAX: usize = 1_000_000;
/// The extra steps for judging a pair.
const JUDGING_STEPS: usize = 2;
/// Deeper pairs wait in the queue.
const NESTING_MAX: usize = 24;

/// How well a reader's schema takes what a writer's allows, from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fit {
    Full,
    /// Accepted with a warning.
    Doubtful,
    /// Accepted under the policy `LENIENT`, which assumes that writers send only what they declare, and that readers
    /// skip what they don't.
    Lenient,
    Broken,
}

/// The way from a value to a part of it.
#[derive(Clone, Copy)]
pub(super) enum Step<'a> {
    Stay,
    Property(&'a str),
    Item(usize),
    Items,
}

pub(super) enum Cause {
    /// The faults of another pair.
    Pair(usize),
    /// Confluent's name for the rule, and the explanation. In both, `{}` stands for the fault's `subject`.
    Rule(&'static str, &'static Advice),
}

pub(super) struct Fault<'a> {
    pub(super) fit: Fit,
    pub(super) cause: Cause,
    pub(super) subject: &'a str,
    pub(super) step: Step<'a>,
    pub(super) reader: Option<Schema<'a>>,
    pub(super) writer: Option<Schema<'a>>,
}

impl<'a> Fault<'a> {
    pub(super) fn about(&mut self, subject: &'a str) -> &mut Self {
        self.subject = subject;
        self
    }

    /// Moves the fault from the pair that is being judged to a part of it.
    pub(super) fn at(&mut self, step: Step<'a>, reader: Option<Schema<'a>>, writer: Option<Schema<'a>>) {
        self.step = step;
        self.reader = reader;
        self.writer = writer;
    }
}

pub(super) struct Pair<'a> {
    reader: Schema<'a>,
    writer: Schema<'a>,
    pub(super) fit: Fit,
    pub(super) faults: Vec<Fault<'a>>,
    askers: Vec<usize>,
    is_queued: bool,
}

impl<'a> Pair<'a> {
    pub(super) fn fault(&self, fit: Fit, cause: Cause) -> Fault<'a> {
        Fault {
            fit,
            cause,
            subject: "",
            step: Step::Stay,
            reader: Some(self.reader),
            writer: Some(self.writer),
        }
    }
}

#[derive(Default)]
pub(super) struct Comparison<'a> {
    pairs: Vec<Pair<'a>>,
    indexes: LookupMap<(usize, usize), usize>,
    queue: VecDeque<usize>,
    /// The pair that is being judged.
    current: usize,
    nesting: usize,
    steps: usize,
    pub(super) overlap_steps: usize,
    pub(super) matcher: Matcher<'a>,
}

/// Returns the judged pairs. The first is that of the two schemas.
pub(super) fn compare<'a>(reader: Schema<'a>, writer: Schema<'a>) -> Vec<Pair<'a>> {
    let mut comparison = Comparison::default();
    comparison.pair(reader, writer);
    while let Some(index) = comparison.queue.pop_front() {
        comparison.pairs[index].is_queued = false;
        comparison.judge(index);
    }
    if !comparison.spend(0) {
        comparison.pairs[0].faults.clear();
        comparison.refuse("", &TOO_COMPLEX);
    }
    comparison.pairs
}

impl<'a> Comparison<'a> {
    /// Returns false when the steps are used up. The answers mean nothing from then on.
    pub(super) fn spend(&mut self, steps: usize) -> bool {
        self.steps += steps;
        self.steps <= STEPS_MAX
    }

    fn pair(&mut self, reader: Schema<'a>, writer: Schema<'a>) -> usize {
        let key = (address(reader.node), address(writer.node));
        if let Some(index) = self.indexes.get(&key) {
            return *index;
        }
        let index = self.pairs.len();
        self.indexes.insert(key, index);
        let is_queued = self.nesting == NESTING_MAX;
        self.pairs.push(Pair {
            reader,
            writer,
            fit: Fit::Full,
            faults: Vec::new(),
            askers: Vec::new(),
            is_queued,
        });
        if is_queued {
            self.queue.push_back(index);
        } else {
            self.judge(index);
        }
        index
    }

    fn judge(&mut self, index: usize) {
        let Pair { reader, writer, .. } = self.pairs[index];
        if !self.spend(JUDGING_STEPS) {
            return;
        }
        self.pairs[index].faults.clear();
        let outer = std::mem::replace(&mut self.current, index);
        self.nesting += 1;
        self.apply_rules(reader, writer);
        self.nesting -= 1;
        self.current = outer;
        let pair = &mut self.pairs[index];
        let fit = pair.faults.iter().map(|fault| fault.fit).max().unwrap_or(Fit::Full);
        if std::mem::replace(&mut pair.fit, fit) != fit {
            for asker in std::mem::take(&mut pair.askers) {
                if !std::mem::replace(&mut self.pairs[asker].is_queued, true) {
                    self.queue.push_back(asker);
                }
            }
        }
    }

    fn ask(&mut self, reader: Schema<'a>, writer: Schema<'a>) -> (Fit, usize) {
        if !self.spend(1) || reader.is_anything() || writer.is_nothing() {
            return (Fit::Full, 0);
        }
        let index = self.pair(reader, writer);
        self.pairs[index].askers.push(self.current);
        (self.pairs[index].fit, index)
    }

    /// Asks about a pair without reporting its faults.
    pub(super) fn fit(&mut self, reader: Schema<'a>, writer: Schema<'a>) -> Fit {
        self.ask(reader, writer).0
    }

    pub(super) fn fits(&mut self, reader: Schema<'a>, writer: Schema<'a>) -> bool {
        self.fit(reader, writer) == Fit::Full
    }

    /// Makes the faults of a pair faults of the current one.
    pub(super) fn descend(&mut self, step: Step<'a>, reader: Schema<'a>, writer: Schema<'a>) {
        let (fit, index) = self.ask(reader, writer);
        if fit != Fit::Full {
            self.add(fit, Cause::Pair(index)).step = step;
        }
    }

    pub(super) fn fault_count(&self) -> usize {
        self.pairs[self.current].faults.len()
    }

    pub(super) fn report(&mut self, fit: Fit, rule: &'static str, advice: &'static Advice) -> &mut Fault<'a> {
        self.add(fit, Cause::Rule(if fit == Fit::Doubtful { "" } else { rule }, advice))
    }

    pub(super) fn refuse(&mut self, rule: &'static str, advice: &'static Advice) -> &mut Fault<'a> {
        self.report(Fit::Broken, rule, advice)
    }

    pub(super) fn warn(&mut self, advice: &'static Advice) -> &mut Fault<'a> {
        self.report(Fit::Doubtful, "", advice)
    }

    fn add(&mut self, fit: Fit, cause: Cause) -> &mut Fault<'a> {
        self.steps += 1;
        let pair = &mut self.pairs[self.current];
        if pair.faults.is_empty() {
            // Most pairs have one fault, and there may be 200,000 pairs.
            pair.faults.reserve_exact(1);
        }
        pair.faults.push(pair.fault(fit, cause));
        let last = pair.faults.len() - 1;
        &mut pair.faults[last]
    }
}
