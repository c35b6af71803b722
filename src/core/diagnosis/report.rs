//! What a broker tells `ringlog doctor`, and how `doctor` adds what only a client can see.

use crate::clocks::{self, Clocks};
use crate::disk_use::DiskUse;
use crate::facts::Facts;
use crate::finding::{Finding, Kind};
use crate::storage_work::StorageWork;
use crate::{addresses, in_order, judge, nodes};
use ringlog_base::SortedMap;
use ringlog_metrics::condition::Condition;
use serde::{Deserialize, Serialize};

/// The path of the page with the report.
pub const FINDINGS_PAGE: &str = "/findings";

/// The path of the page with the conditions of all nodes, for a support bundle.
pub const CONDITIONS_PAGE: &str = "/conditions";

/// The path of the page with `NodeWarnings`.
pub const WARNINGS_PAGE: &str = "/warnings";

/// What one node has recently logged. The node asks no other node for that, so it answers although it is cut off.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeWarnings {
    pub cluster: String,
    pub node: i32,
    pub warnings: Vec<String>,
}

/// A broker may answer with a report that it has finished this long before the request, in ms.
const SHARED_MS: i64 = 1000;

/// The findings about a whole cluster, as one node sees it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Report {
    pub findings: Vec<Finding>,
    pub cluster: String,
    /// The addresses that the brokers advertise.
    pub addresses: Vec<String>,
    /// The disks of the nodes that have answered.
    pub disks: Vec<DiskUse>,
    /// An entry for each registered broker, whether it has answered or not.
    pub storage: SortedMap<i32, StorageWork>,
    /// The brokers that haven't answered, each with the addresses that it advertises.
    pub silent: SortedMap<i32, Vec<String>>,
    /// The setting `doctor.silence`.
    silence: String,
    clocks: Clocks,
    /// Whether the node that has made the report is demoted.
    is_demoted: bool,
    /// The number of running brokers that haven't answered.
    unheard: usize,
    /// The node's wall clock when it finished the report.
    finished_ms: i64,
}

impl Report {
    #[must_use]
    pub fn new(facts: &Facts, finished_ms: i64) -> Self {
        let addresses = facts.layout.brokers.iter().flat_map(|broker| broker.addresses.clone()).collect();
        let cluster = facts.layout.cluster.clone();
        let disks = facts.nodes.keys().flat_map(|id| DiskUse::all_of(facts, *id)).collect();
        let work = |id| StorageWork::of(facts.nodes.get(&id).map_or(&[], Vec::as_slice));
        let storage = facts.layout.brokers.iter().map(|broker| (broker.id, work(broker.id))).collect();
        let silent = facts.layout.brokers.iter().filter(|broker| !facts.nodes.contains_key(&broker.id));
        let silent = silent.map(|broker| (broker.id, broker.addresses.clone())).collect();
        let (silence, clocks) = (facts.silence_setting().to_owned(), Clocks::of(facts));
        let is_demoted = facts
            .conditions()
            .any(|(_, it)| matches!(it, Condition::Demoted { broker, .. } if *broker == facts.layout.node));
        let (findings, unheard) = (judge(facts), facts.unheard().len());
        Report {
            findings,
            cluster,
            addresses,
            disks,
            storage,
            silent,
            silence,
            clocks,
            is_demoted,
            unheard,
            finished_ms,
        }
    }

    /// Adds that a silent broker has answered a client, so that it is neither down nor frozen.
    pub fn add_running(&mut self, own: &NodeWarnings) {
        for finding in
            self.findings.iter_mut().filter(|it| it.kind == Kind::NodeDown && it.brokers == [own.node])
        {
            finding.problem =
                finding.problem.replace(nodes::DOWN_OR_CUT_OFF, "runs, but is cut off from the other nodes");
            finding.advice = finding.advice.replace(
                &nodes::start_advice(&format!("broker {}", own.node)),
                "Repair the network between it and the other nodes, or correct its peer.listen, peer.advertised and \
                 coordinator.voters.",
            );
            finding.evidence.extend(own.warnings.iter().cloned());
        }
    }

    /// How much speaks for the node being cut off, so that another node may know better. 0 if nothing does. A node that
    /// is demoted or knows no active controller is more doubtful than any node that only misses some answers.
    #[must_use]
    pub fn doubt(&self) -> usize {
        let lacks_controller = self.findings.iter().any(|finding| finding.kind == Kind::NoController);
        if self.is_demoted || lacks_controller { usize::MAX } else { self.unheard }
    }

    /// The findings, with the view of a client that has tried the brokers' addresses. `asked_ms` is the client's wall
    /// clock before and after its request for this report.
    #[must_use]
    pub fn with_outside_view(self, outside: &Facts, (before, after): (i64, i64)) -> Vec<Finding> {
        let mut found = self.findings;
        let has_addresses = !outside.layout.brokers.is_empty();
        found.retain(|it| it.kind != Kind::Clock && !(has_addresses && it.kind == Kind::Address));
        // Clients that reject a wrong certificate aren't to blame.
        if outside.unreachable.values().any(|why| addresses::concerns_certificate(why)) {
            found.retain(|it| it.kind != Kind::ClientTls);
        }
        addresses::add(outside, &mut found);
        let ahead_ms = match self.finished_ms {
            finished if finished.saturating_add(SHARED_MS) < before => before.saturating_sub(finished),
            finished => after.saturating_sub(finished).min(0),
        };
        found.extend(clocks::judge(&self.clocks, Some(ahead_ms)));
        in_order(found, &self.silence)
    }
}
