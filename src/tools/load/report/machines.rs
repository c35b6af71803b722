//! The machines of a merged run, and how far their clocks may differ.

use super::outcome::GeneratorHost;
use super::summary::Facts;
use super::units::format_ms;
use ringlog_base::Order;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct MachinesOutcome {
    /// The machines that have left a result.
    pub hosts: Vec<GeneratorHost>,
    /// The longest time by which a record seemed to arrive before it was due.
    pub early_ns: u64,
    /// Why the run is incomplete.
    pub problems: Vec<String>,
}

impl MachinesOutcome {
    pub(super) fn facts(&self) -> Facts {
        let names = Vec::from_iter(self.hosts.iter().map(|host| host.host.as_str()));
        let known = [("machines", names.join(", ")), ("clocks", self.clocks())].into_iter();
        let problems = self.problems.iter().map(|problem| ("INCOMPLETE", problem.clone()));
        known.chain(problems).map(|(name, text)| (name.to_owned(), text)).collect()
    }

    fn clocks(&self) -> String {
        if self.hosts.iter().all(|host| !host.boot_id.is_empty() && host.boot_id == self.hosts[0].boot_id) {
            return "all machines share one kernel's clock, which adds no uncertainty to e2e".to_owned();
        }
        let mut errors = Vec::from_iter(self.hosts.iter().filter_map(|host| host.clock_error_ns));
        errors.order();
        let bound = match self.hosts.iter().find(|host| host.clock_error_ns.is_none()) {
            Some(host) => format!("e2e is off by an unknown time, because {} isn't synchronized", host.host),
            None => {
                let worst_two = errors.iter().rev().take(2).sum::<u64>();
                format!("e2e is off by up to {}, by the kernels' bounds", format_ms(worst_two as f64))
            }
        };
        match self.early_ns {
            0 => bound,
            early => {
                format!("{bound}; records arrived up to {} before they were due", format_ms(early as f64))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_uncertainty_is_that_of_the_two_worst_clocks_or_unknown() {
        let clocks = |errors: [(&str, Option<u64>); 3], early_ns| {
            let host = |(name, clock_error_ns): (&str, _)| GeneratorHost {
                host: name.to_owned(),
                boot_id: name.to_owned(),
                clock_error_ns,
                ..GeneratorHost::default()
            };
            MachinesOutcome { hosts: errors.map(host).into(), early_ns, problems: Vec::new() }.clocks()
        };
        let [one, two, four] = [1, 2, 4].map(|ms| Some(ms * 1_000_000));
        assert!(clocks([("a", four), ("b", one), ("c", two)], 0).contains("up to 6.00 ms"));
        let unknown = clocks([("a", one), ("b", None), ("c", one)], 3_000_000);
        assert!(unknown.contains("b isn't synchronized") && unknown.contains("3.00 ms before"), "{unknown}");
        assert!(clocks([("a", None); 3], 0).contains("no uncertainty"));
    }
}
