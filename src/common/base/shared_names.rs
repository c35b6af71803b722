//! Names that brokers and the commands for operators have in common, although neither may import the other.

/// The dynamic setting that puts a broker into maintenance: it leads only the partitions that no other broker can lead.
/// Apache Kafka has none like it.
pub const MAINTENANCE_KEY: &str = "broker.maintenance";

/// Stands for the address of a client ID that several programs use.
pub const SEVERAL_HOSTS: &str = "several addresses";
