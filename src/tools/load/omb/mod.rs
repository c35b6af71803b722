//! The formats of OpenMessaging Benchmark (github.com/openmessaging/benchmark): its workloads, the files of its Kafka
//! driver, and its results.

mod result;
mod workload;

pub use result::{Periods, result_json};
pub use workload::{Translation, is_workload, translate};
