//! What a broker tells `ringlog doctor`, and how `doctor` adds what only a client can see.

use crate::clocks::{self, Clocks};
use crate::disk_use::DiskUse;
use crate::facts::Facts;
use crate::finding::{Finding, Kind};
use crate::{addresses, in_order, judge};
use serde::{Deserialize, Serialize};

/// The path of the page with the report.
pub const FINDINGS_PAGE: &str = "/findings";

/// A broker may answer with a report that it has finished this long before the request, in ms.
const SHARED_MS: i64 = 1000;

/// The findings about a whole cluster, as one node sees it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Report {
    pub findings: Vec<Finding>,
    pub cluster: String,
    /// The addresses that the brokers advertise.
    pub addresses: Vec<String>,
    /// The disks of the nodes that have answered. A report of 0.2.0 has none.
    #[serde(default)]
    pub disks: Vec<DiskUse>,
    clocks: Clocks,
    /// Whether the node that has made the report is demoted.
    #[serde(default)]
    is_demoted: bool,
    /// The node's wall clock when it finished the report.
    finished_ms: i64,
}

impl Report {
    #[must_use]
    pub fn new(facts: &Facts, finished_ms: i64) -> Self {
        let addresses = facts.layout.brokers.iter().flat_map(|broker| broker.addresses.clone()).collect();
        let cluster = facts.layout.cluster.clone();
        let disks = facts.nodes.keys().filter_map(|id| DiskUse::of(facts, *id)).collect();
        let findings = judge(facts);
        let is_demoted =
            findings.iter().any(|it| it.kind == Kind::Demoted && it.brokers == [facts.layout.node]);
        Report { findings, cluster, addresses, disks, clocks: Clocks::of(facts), is_demoted, finished_ms }
    }

    /// Whether the node is demoted, or knows no active controller. It may be cut off, and another node may know better.
    #[must_use]
    pub fn is_doubtful(&self) -> bool {
        self.is_demoted || self.findings.iter().any(|finding| finding.kind == Kind::NoController)
    }

    /// The findings, with the view of a client that has tried the brokers' addresses. `asked_ms` is the client's wall
    /// clock before and after its request for this report.
    #[must_use]
    pub fn with_outside_view(self, outside: &Facts, (before, after): (i64, i64)) -> Vec<Finding> {
        let mut found = self.findings;
        let has_addresses = !outside.layout.brokers.is_empty();
        found.retain(|it| it.kind != Kind::Clock && !(has_addresses && it.kind == Kind::Address));
        addresses::add(outside, &mut found);
        let ahead_ms = match self.finished_ms {
            finished if finished.saturating_add(SHARED_MS) < before => before.saturating_sub(finished),
            finished => after.saturating_sub(finished).min(0),
        };
        found.extend(clocks::judge(&self.clocks, Some(ahead_ms)));
        in_order(found)
    }
}
