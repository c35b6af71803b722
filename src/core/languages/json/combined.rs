//! The rules for `anyOf`, `oneOf` and `allOf`. Each of the writer's branches needs a branch of its own in the reader, and
//! each of the reader's conditions a condition of its own in the writer. The order doesn't count.

use super::advice::{ANY_TO_ONE, BRANCH, CONDITION, OVERLAP, TYPE};
use super::comparison::{Comparison, Fit, Step};
use super::model::{Criterion, Id, Node, Schema};
use ringlog_base::SortedMap;
use std::mem::discriminant;

/// A failed search tries every offer. One failure decides, so more are only looked for to explain them.
const FAILURES_MAX: usize = 4;

/// Gives each need an offer of its own.
struct Matching<'a> {
    needs: Vec<Schema<'a>>,
    offers: Vec<Schema<'a>>,
    /// True if the needs are the writer's branches, false if they are the reader's conditions.
    is_sum: bool,
    /// For each need its offer, and for each offer its need.
    chosen: Vec<Option<usize>>,
    owners: Vec<Option<usize>>,
    /// The needs for which the last searches failed.
    failed: Vec<usize>,
}

impl<'a> Matching<'a> {
    /// The reader's and the writer's schema.
    fn pair(&self, need: usize, offer: usize) -> (Schema<'a>, Schema<'a>) {
        if self.is_sum {
            (self.offers[offer], self.needs[need])
        } else {
            (self.needs[need], self.offers[offer])
        }
    }
}

impl<'a> Comparison<'a> {
    pub(super) fn sum(
        &mut self,
        reader: Schema<'a>,
        criterion: Criterion,
        branches: &[Id],
        writer: Schema<'a>,
    ) {
        if !self.spend(branches.len() + writer.evaluated().size()) {
            return;
        }
        let branches = reader.all_at(branches);
        let (written, parts) = match writer.evaluated().node {
            Node::Combined(criterion, parts) => (Some(*criterion), writer.all_at(parts)),
            _ => (None, Vec::new()),
        };
        let is_narrowed = criterion == Criterion::One && written == Some(Criterion::Any);
        let is_split = written.is_some() && written != Some(Criterion::All);
        let needs = if is_split { parts.clone() } else { vec![writer] };
        let mut matching = self.matching(needs, branches.clone(), true);
        if is_split && (is_narrowed || !matching.failed.is_empty()) {
            // The writer as a whole may be one of the reader's branches.
            let whole = self.matching(vec![writer], branches, true);
            if whole.failed.is_empty() {
                matching = whole;
            } else if matching.failed.is_empty() {
                self.refuse("COMBINED_TYPE_CHANGED", &ANY_TO_ONE);
                return;
            }
        } else if !matching.failed.is_empty()
            && let Some(part) = parts.into_iter().find(|part| self.fit(reader, *part) != Fit::Broken)
        {
            return self.descend(Step::Stay, reader, part);
        }
        self.report_matching(
            &matching,
            if matching.needs.len() > 1 { "SUM_TYPE_NARROWED" } else { "TYPE_CHANGED" },
        );
        if criterion == Criterion::One && matching.failed.is_empty() && self.may_overlap(&matching) {
            let fit = if written == Some(Criterion::All) { Fit::Broken } else { Fit::Doubtful };
            self.report(fit, "COMBINED_TYPE_CHANGED", &OVERLAP);
        }
    }

    pub(super) fn product(&mut self, reader: Schema<'a>, writer: Schema<'a>) {
        if !self.spend(reader.size() + writer.evaluated().size()) {
            return;
        }
        let conditions = |schema: Schema<'a>| match schema.evaluated().node {
            Node::Combined(Criterion::All, parts) => schema.all_at(parts),
            _ => vec![schema],
        };
        let matching = self.matching(conditions(reader), conditions(writer), false);
        let are_both_combined = matching.needs.len() > 1 && matching.offers.len() > 1;
        if are_both_combined && !matching.failed.is_empty() {
            // The reader as a whole may be one of the writer's conditions.
            let whole = self.matching(vec![reader], conditions(writer), false);
            if whole.failed.is_empty() {
                return self.report_matching(&whole, "");
            }
        }
        self.report_matching(
            &matching,
            if are_both_combined { "PRODUCT_TYPE_EXTENDED" } else { "TYPE_CHANGED" },
        );
    }

    /// Finds the matching whose worst pair is best.
    fn matching(&mut self, needs: Vec<Schema<'a>>, offers: Vec<Schema<'a>>, is_sum: bool) -> Matching<'a> {
        let chosen = vec![None; needs.len()];
        let owners = vec![None; offers.len()];
        let mut matching = Matching { needs, offers, is_sum, chosen, owners, failed: Vec::new() };
        for worst in [Fit::Full, Fit::Doubtful, Fit::Lenient] {
            matching.failed.clear();
            let mut start = 0;
            for need in 0..matching.needs.len() {
                if matching.chosen[need].is_none() && !self.augment(&mut matching, need, start, worst) {
                    matching.failed.push(need);
                    if matching.failed.len() == FAILURES_MAX {
                        break;
                    }
                }
                start = matching.chosen[need].map_or(start, |offer| offer + 1);
            }
            if matching.failed.is_empty() {
                break;
            }
        }
        matching
    }

    /// Finds an offer for a need, and moves other needs if it must (Kuhn's algorithm). The offer at `start` is tried first.
    fn augment(&mut self, matching: &mut Matching<'a>, need: usize, start: usize, worst: Fit) -> bool {
        let count = matching.offers.len();
        let mut takers = SortedMap::default();
        let mut seekers = vec![need];
        while let Some(seeker) = seekers.pop() {
            for offer in (start..count).chain(0..start) {
                let (reader, writer) = matching.pair(seeker, offer);
                if !self.spend(1) {
                    return false;
                }
                if takers.contains_key(&offer) || self.fit(reader, writer) > worst {
                    continue;
                }
                takers.insert(offer, seeker);
                if let Some(owner) = matching.owners[offer] {
                    seekers.push(owner);
                    continue;
                }
                let mut free = Some(offer);
                while let Some(offer) = free {
                    matching.owners[offer] = Some(takers[&offer]);
                    free = matching.chosen[takers[&offer]].replace(offer);
                }
                return true;
            }
        }
        false
    }

    fn report_matching(&mut self, matching: &Matching<'a>, count_rule: &'static str) {
        for (need, offer) in matching.chosen.iter().enumerate() {
            if let Some(offer) = offer {
                let (reader, writer) = matching.pair(need, *offer);
                self.descend(Step::Stay, reader, writer);
            }
        }
        let is_short = matching.needs.len() > matching.offers.len() || matching.needs.len() == 1;
        let rule = if is_short { count_rule } else { "COMBINED_TYPE_SUBSCHEMAS_CHANGED" };
        for &need in &matching.failed {
            // The faults of a free offer of the same kind say more than that nothing fits.
            let schema = matching.needs[need];
            let free = (0..matching.offers.len()).filter(|offer| matching.owners[*offer].is_none());
            let alike = free.filter(|offer| is_alike(schema, matching.offers[*offer]));
            let nearest = alike.min_by_key(|offer| self.are_disjoint(schema, matching.offers[*offer], 0));
            match nearest.map(|offer| matching.pair(need, offer)) {
                Some((reader, writer)) if self.fit(reader, writer) == Fit::Broken => {
                    self.descend(Step::Stay, reader, writer)
                }
                _ if matching.needs.len() == 1 => _ = self.refuse(rule, &TYPE),
                _ if matching.is_sum => self.refuse(rule, &BRANCH).writer = Some(schema),
                _ => self.refuse(rule, &CONDITION).reader = Some(schema),
            }
        }
    }

    /// Whether a value of the writer's may fit two branches of the reader's `oneOf`, which refuses it.
    fn may_overlap(&mut self, matching: &Matching<'a>) -> bool {
        (0..matching.offers.len()).any(|offer| {
            let branch = matching.offers[offer];
            let owner = matching.owners[offer];
            // A branch that takes no more than its match in the writer's `oneOf` takes no value of another branch.
            if owner.is_some_and(|need| matching.needs.len() == 1 || self.fits(matching.needs[need], branch))
            {
                return false;
            }
            let mut others = (0..matching.needs.len()).filter(|need| Some(*need) != owner);
            others.any(|need| !self.are_disjoint(branch, matching.needs[need], 0))
        })
    }
}

fn is_alike(one: Schema<'_>, other: Schema<'_>) -> bool {
    match (one.evaluated().node, other.evaluated().node) {
        (Node::Typed(one), Node::Typed(other)) => one.of as u8 & other.of as u8 != 0,
        (one, other) => discriminant(one) == discriminant(other),
    }
}
