//! `ringlog check`: tells whether a broker with this configuration will start and run well on this machine.

use super::{features, memory, sources};
use crate::args::ConfigFlags;
use ringlog_conf::BrokerConf;
use ringlog_host::{BrokerNeeds, Level, gather, judge, to_json, to_text, worst};
use ringlog_node::{file_problems, owner_count, shard_count};
use ringlog_rt::print_line;

/// Runs the command and returns the exit status: 0 if all is well, 3 with warnings.
///
/// # Errors
/// Why a broker won't start.
pub(super) fn run(as_json: bool, flags: &ConfigFlags) -> Result<u8, Vec<String>> {
    let conf = memory::broker_conf(sources::layers(flags))?;
    features::check(&conf)?;
    let findings = judge(&gather(&needs(&conf)));
    print_line(&if as_json { to_json(&findings) } else { to_text(&findings) });
    match worst(&findings) {
        Level::Ok => Ok(0),
        Level::Warning => Ok(3),
        // The printed findings already explain the failure.
        Level::Error => Err(Vec::new()),
    }
}

/// Returns the resources that a broker with this configuration needs from the machine.
pub(super) fn needs(conf: &BrokerConf) -> BrokerNeeds {
    BrokerNeeds {
        shards: shard_count(conf),
        owners: owner_count(conf),
        log_dirs: conf.log_dirs.len(),
        memory_bytes: conf.memory.sum_of_limits() as u64,
        memory_limit_bytes: memory::ram_bytes(),
        backend: conf.io_backend,
        data_dir: conf.data_dir.clone().into(),
        file_problems: file_problems(conf),
    }
}
