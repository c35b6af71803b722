//! The command line.

use crate::pre_stop::PreStopFlags;
use clap::{Args, Parser, Subcommand};
use clap_complete::Shell;
use ringlog_commands::acl::AclCommand;
use ringlog_commands::cluster::ClusterCommand;
use ringlog_commands::config::{AlterConfig, DescribeConfig};
use ringlog_commands::consume::Consume;
use ringlog_commands::context::ContextCommand;
use ringlog_commands::group::GroupCommand as AnyGroupCommand;
use ringlog_commands::log::LogCommand;
use ringlog_commands::mirror::MirrorCommand;
use ringlog_commands::pages::PageFlags;
use ringlog_commands::produce::Produce;
use ringlog_commands::quota::QuotaCommand;
use ringlog_commands::top::Top;
use ringlog_commands::topic::TopicCommand;
use ringlog_commands::txn::TxnCommand;
use ringlog_commands::{BrokerFlags, ConfirmFlags};
use std::path::PathBuf;

/// A Kafka-protocol broker: io_uring, one pinned thread per core, direct I/O, durable by default.
///
/// Its commands for topics, records, groups and transactions work with any cluster that speaks the Kafka protocol.
#[derive(Debug, Parser)]
#[command(name = "ringlog", version)]
pub struct Cli {
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Start a broker.
    Start(ConfigFlags),
    /// List, create, change and delete topics.
    Topic {
        #[command(subcommand)]
        command: TopicCommand,
    },
    /// Write the lines of standard input to a topic.
    ///
    /// With --acks all, the producer is idempotent, and has several batches of a partition in flight, which is faster
    /// on a slow link. A line is sent as soon as it arrives. Lines that arrive while the brokers answer share batches
    /// of up to 512 KiB, which are split if the topic's max.message.bytes is lower. With --acks 0 nobody would report
    /// that, so batches have up to 64 KiB.
    ///
    /// At a bad line, the command writes the lines before it, names the line, and fails. If a broker refuses a record,
    /// later lines may have reached other partitions. In both cases the table shows what was written.
    ///
    /// --input json reads what `consume --json` prints, with keys, headers, null values, binary bytes and timestamps.
    /// With a schema registry, it encodes what has a value_schema_id or key_schema_id again.
    ///
    /// With --value-schema, each value is JSON as `consume` prints it. Avro fields with a default may be left out, and
    /// a union's value may name its type, as in {"shop.Refund": {...}}; otherwise the first type that fits is taken.
    Produce(Produce),
    /// Print the records of topics.
    ///
    /// The command waits for a quota or a slow object store. It fails after 30 seconds of errors, or after five minutes
    /// without the records that are due. On a terminal, control characters are escaped; files and pipes get the bytes
    /// unchanged.
    ///
    /// --json prints one object for each record, with the fields topic, partition, offset, timestamp, key, value and
    /// headers. A key or value that isn't UTF-8 is an object such as {"base64":"/w=="}.
    ///
    /// With a schema registry, value has the decoded JSON and value_schema_id its schema, or value_note says why
    /// decoding has failed. value_message has the indexes of a Protobuf message other than the first. Keys have the
    /// same fields. A record that can't be decoded is printed unchanged, with the
    /// reason on standard error, and doesn't change the exit status. In a properties file, the login may have
    /// Confluent's name basic.auth.user.info. The configured login and trust store aren't used if --schema-registry
    /// names another URL.
    ///
    /// --group needs the consumer protocol of KIP-848, as in Ringlog or Apache Kafka 4.0, and commits every five
    /// seconds and at the end. With --share, the group's settings say where it starts, and whether it reads only
    /// committed records.
    Consume(Consume),
    /// Start a cluster on this machine, for trying it out, or inspect any cluster.
    ///
    /// Ctrl-C stops all nodes of the cluster on this machine.
    ///
    /// Each node is a process with its own configuration, data and log. If you kill one, start it again with `ringlog
    /// start --config cluster/broker-2.toml`.
    #[command(args_conflicts_with_subcommands = true)]
    Cluster {
        #[command(subcommand)]
        command: Option<ClusterCommand>,
        #[command(flatten)]
        flags: ClusterFlags,
    },
    /// Look at this machine: whether a broker will start and run well, and what to change.
    ///
    /// The exit status is 0 if all is well, 3 if there are warnings, and 1 if a broker won't start.
    ///
    /// It changes nothing, and also loads the certificates, keys and secrets that the settings name. Where a setting of
    /// the machine helps, it prints the commands for root. With --json, each finding has them in the lists commands and
    /// lasting_commands.
    Check {
        /// Print JSON.
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        flags: ConfigFlags,
    },
    /// Measure the disk of the data directory, so that the broker adapts to it.
    ///
    /// This takes about 20 seconds, in which no broker may use the data directory. The result is stored there, and the
    /// broker reads it at its next start.
    Iotune(ConfigFlags),
    /// Measure this machine, write a configuration file for it, and say what it sustains.
    ///
    /// This takes about 20 seconds for each disk, in which no broker may use the log directories. It changes no setting
    /// of the system; `ringlog check` prints the commands for that.
    ///
    /// It measures in a temporary file of up to 1 GiB. The sustained rate is for batches of 16 KiB: the least of 95 %
    /// of the disks' rate, 90 % of the network card's, and a model of the processors. The plan for --rate fills 70 % of
    /// the brokers' speed, and counts a fifth more space than the records take.
    Tune(TuneFlags),
    /// Wait until the broker on this machine may stop, as the preStop hook of a pod in Kubernetes.
    ///
    /// It doesn't wait for a broker that doesn't answer. The exit status is 1 if the time is over, and 0 otherwise.
    PreStop(PreStopFlags),
    /// Say what is wrong with a cluster or soon will be, what that does to its users, and what to change.
    ///
    /// It changes nothing. The exit status is 0 if nothing is found, 3 if there are warnings, and 1 if there are
    /// errors.
    ///
    /// It gets the findings from the admin port of any one broker, and tests with small and large requests whether this
    /// machine reaches the advertised addresses. If no admin port lets it in, it tries the admin.sock of brokers on
    /// this machine.
    ///
    /// Without either, as with Apache Kafka, it uses only the Kafka protocol. It then can't check certificates, clocks,
    /// damaged files, rejected clients or share groups, and lists the checks for which you lack ACLs. It may take 45 s,
    /// because it watches whether groups with lag still commit. Its last line says that the check is incomplete, which
    /// doesn't change the exit status.
    ///
    /// A bundle has the fields collected (the time), doctor (the version), findings, conditions (each node's history
    /// and warnings), brokers (settings, metrics and slowest requests), health, placement, quorum, groups,
    /// transactions, topics (the first 1,000) and topics_left_out. A part that can't be collected has an error instead,
    /// and parts are skipped after 90 s. The file must be new, and only its owner can read it. Read it before you
    /// publish it: it names hosts, topics, groups, users and clients. Logins and query strings are removed from its
    /// URLs.
    Doctor(ringlog_commands::Doctor),
    /// Show who uses the brokers, live: clients, topics and APIs, and how busy the brokers are.
    ///
    /// It needs Ringlog brokers. Any of them answers for the whole cluster.
    ///
    /// The numbers are averages since the last refresh. Those of clients and topics are summed over the 50 busiest of
    /// each shard. BUSY is the CPU usage of a broker's busiest shard. PER REQ is the number of records in a Produce
    /// request: if it is about 1, the client doesn't batch.
    Top(Top),
    /// Show where a running broker spends its time: the stages of requests, and the slowest requests.
    Slow(TextPageFlags),
    /// Print the metrics of a running broker in the format of Prometheus.
    Metrics(TextPageFlags),
    /// Show and verify the files of a broker that is stopped. Nothing is changed.
    ///
    /// Like kafka-dump-log, these commands read segment files, and also the journal. They read all directories of
    /// log.dirs, or the one that --data-dir names. They refuse the directory of a running broker, and one of another
    /// format.
    Log {
        #[command(subcommand)]
        command: LogCommand,
    },
    /// Give names to clusters, so that their addresses and settings needn't be repeated.
    Context {
        #[command(subcommand)]
        command: ContextCommand,
    },
    /// Balance, drain, cordon or replace the disks of a broker that has several (log.dirs).
    Disk {
        #[command(subcommand)]
        command: DiskCommand,
    },
    /// List and abort transactions.
    Txn {
        #[command(subcommand)]
        command: TxnCommand,
    },
    /// Inspect consumer, share and streams groups, change their offsets, and delete them.
    Group {
        #[command(subcommand)]
        command: GroupCommand,
    },
    /// List, create, change and remove users: in a data directory, even before its first start, or with --bootstrap.
    User {
        #[command(subcommand)]
        command: UserCommand,
    },
    /// List, add and remove ACLs, which say what users may do.
    Acl {
        #[command(subcommand)]
        command: Box<AclCommand>,
    },
    /// List, set and remove quotas, which say how much clients may use.
    Quota {
        #[command(subcommand)]
        command: QuotaCommand,
    },
    /// List, register, compare, delete and import the schemas of a registry.
    ///
    /// All but import work with any registry that speaks Confluent's REST API.
    Schema {
        #[command(subcommand)]
        command: Box<ringlog_commands::schema::SchemaCommand>,
    },
    /// Show how the topics, groups' settings, users, ACLs, quotas and subjects of a cluster differ from a file. Nothing is changed.
    Plan(ringlog_commands::declared::PlanFlags),
    /// Make a cluster's topics, groups' settings, users, ACLs, quotas and subjects those of a file.
    ///
    /// The cluster checks the changes before the first is made. Nothing is deleted without --delete.
    Apply(ringlog_commands::declared::ApplyFlags),
    /// Print a cluster's topics, groups' settings, users, ACLs, quotas and subjects as a file for `plan` and `apply`.
    #[command(mut_arg("json", |json| json.hide(true)))]
    Export(ringlog_commands::schema::RegistryFlags),
    /// List who has changed what in the cluster, the failed logins, and the refused operations.
    Audit(ringlog_commands::audit::ListAudit),
    /// Copy the topics and groups of another cluster with their offsets, and take them over.
    ///
    /// The source is Apache Kafka 2.8 or later, or Ringlog. Nothing is installed on it or written to it.
    Mirror {
        #[command(subcommand)]
        command: Box<MirrorCommand>,
    },
    /// Try the object store of tiered topics, show what it has, and check its objects.
    ///
    /// These commands need no broker. Give them a broker's configuration and environment.
    Store {
        #[command(subcommand)]
        command: crate::store::StoreCommand,
    },
    /// Make a new cluster from the object store alone.
    ///
    /// Run this once, with the configuration of one broker of the new cluster, before any of them has started. It first says how
    /// recent the state is. Then start this broker, and the others.
    Restore(crate::store::Restore),
    /// Show and change the settings of topics and brokers, and check configuration files.
    Config {
        #[command(subcommand)]
        command: ConfigCommand,
    },
    /// Print a script that completes the commands and flags in a shell.
    Completion {
        /// The shell.
        shell: Shell,
    },
    /// Print the manual page of a command, or write all of them to a folder.
    Man {
        /// The command, such as `topic create`. Without it, the page about ringlog.
        command: Vec<String>,
        /// Write the pages of all commands to this folder.
        #[arg(long, value_name = "DIR", conflicts_with = "command")]
        dir: Option<PathBuf>,
    },
}

/// The flags of a command that prints a broker's page, which has no form in JSON.
#[derive(Clone, Debug, Args)]
#[command(mut_arg("json", |json| json.hide(true)))]
pub struct TextPageFlags {
    #[command(flatten)]
    pub pages: PageFlags,
}

/// Settings of a cluster on this machine.
#[derive(Clone, Debug, Args)]
pub struct ClusterFlags {
    /// Number of brokers.
    #[arg(long, value_name = "N", default_value_t = 3)]
    pub brokers: u16,
    /// Number of coordinators that run as separate processes. Without this flag the brokers are the coordinators.
    #[arg(long, value_name = "N")]
    pub coordinators: Option<u16>,
    /// Let clients go on while all brokers but one are down: three coordinators run as separate processes, every broker
    /// has a replica, and one replica in sync is enough.
    #[arg(long)]
    pub n_minus_one: bool,
    /// Client port of the first broker. The other nodes use the following ports. A node's peer port is 1000 higher than
    /// its client port, and its admin port 552 higher.
    #[arg(long, value_name = "PORT", default_value_t = 9092)]
    pub port: u16,
    /// Give every broker a listener for the schema registry. Its port is 1011 lower than the client port, so 8081 for the
    /// first broker.
    #[arg(long)]
    pub schema_registry: bool,
    /// Security protocol of the brokers' listeners.
    #[arg(
        long,
        value_name = "NAME",
        default_value = "PLAINTEXT",
        value_parser = ["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"]
    )]
    pub protocol: String,
    /// Keep the configurations, data and logs of all nodes in this directory.
    #[arg(long, value_name = "DIR", default_value = "./cluster")]
    pub data_dir: PathBuf,
    /// Number of pinned threads of each node.
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub shards: u16,
    /// Start all nodes from a named profile: balanced, dev, latency, test, throughput.
    #[arg(long, value_name = "NAME")]
    pub profile: Option<String>,
    /// Set any configuration key on all nodes.
    #[arg(long, value_name = "KEY=VALUE")]
    pub set: Vec<String>,
}

#[derive(Debug, Subcommand)]
pub enum GroupCommand {
    #[command(flatten)]
    Any(AnyGroupCommand),
    /// Show how far the group is behind.
    ///
    /// With --admin or --data-dir, a Ringlog broker also shows the lag as a time, and when the group will have caught
    /// up.
    ///
    /// If the lag of a partition is unknown, the sum is a lower bound, and the command fails. Where an open transaction
    /// blocks the group, it also shows the last stable offset.
    Lag {
        /// Name of the group.
        group: String,
        #[command(flatten)]
        flags: PageFlags,
    },
    /// Show the last rebalances: their causes, the partitions that moved, and how long consumption stopped.
    Why {
        /// Name of the group.
        group: String,
        #[command(flatten)]
        flags: TextPageFlags,
    },
}

#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// List the users of a running cluster that have a password.
    List(BrokerFlags),
    /// Create a user, or change the user's password.
    Add {
        /// Name of the user.
        name: String,
        /// Read the password from this file. Only its owner may have access to it.
        #[arg(long, value_name = "FILE")]
        password_file: PathBuf,
        /// Let the user authenticate by this SCRAM mechanism, and by PLAIN. Without this flag, all mechanisms.
        #[arg(long = "mechanism", value_name = "NAME")]
        mechanisms: Vec<String>,
        #[command(flatten)]
        brokers: BrokerFlags,
        #[command(flatten)]
        flags: ConfigFlags,
    },
    /// Remove a user. This closes the user's connections, and removes the user's delegation tokens.
    Remove {
        /// Name of the user.
        name: String,
        #[command(flatten)]
        confirm: ConfirmFlags,
        #[command(flatten)]
        brokers: BrokerFlags,
        #[command(flatten)]
        flags: ConfigFlags,
    },
}

#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Show the settings of a topic or a running broker.
    Describe(DescribeConfig),
    /// Change settings of a topic or a running broker.
    Alter(AlterConfig),
    /// Print one configuration key, or all of them, with value, source and description.
    Explain {
        /// The key; all keys if omitted.
        key: Option<String>,
        #[command(flatten)]
        flags: ConfigFlags,
    },
    /// Convert Apache Kafka's server.properties. Prints the configuration, and reports the differences on standard
    /// error.
    ///
    /// The result never allows clients more than Kafka did. An authorizer stays on, even without logins. If Kafka used
    /// a Java plugin for authentication or authorization, only super.users may do anything until you create ACLs.
    /// Cipher suites and policy classes are left out, and the report says so.
    ///
    /// The import fails if Ringlog can't enforce a setting that restricts clients, or if a needed setting refers to a
    /// config provider. Change those settings in a copy of the file, and import the copy.
    Import {
        /// The file to read.
        file: PathBuf,
    },
}

#[derive(Clone, Debug, Args)]
pub struct TuneFlags {
    /// Write the configuration to this file.
    #[arg(long, value_name = "FILE", default_value = "ringlog-tuned.toml")]
    pub out: PathBuf,
    /// Say how many such brokers take this rate from producers, after compression. For example 500MB/s.
    #[arg(long, value_name = "BYTES/s", value_parser = bytes_per_second)]
    pub rate: Option<u64>,
    /// For --rate: how long records stay on the disks.
    #[arg(long, value_name = "TIME", default_value = "7d", requires = "rate", value_parser = ringlog_admin::units::parse_duration)]
    pub retention: std::time::Duration,
    /// For --rate: the replication factor.
    #[arg(long, value_name = "N", default_value = "3", requires = "rate", value_parser = clap::value_parser!(u64).range(1..))]
    pub replicas: u64,
    #[command(flatten)]
    pub config: ConfigFlags,
}

fn bytes_per_second(text: &str) -> Result<u64, String> {
    text.trim_end_matches("/s").parse::<bytesize::ByteSize>().map(|size| size.as_u64())
}

/// The sources of configuration values. Later sources win: defaults, the results of `ringlog iotune`, the profile, the
/// file, environment variables, flags.
#[derive(Clone, Debug, Default, Args)]
pub struct ConfigFlags {
    /// Read this TOML file.
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Start from a named profile: balanced, dev, latency, test, throughput.
    #[arg(long, value_name = "NAME")]
    pub profile: Option<String>,
    /// Keep all files in this directory.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Keep nothing: start empty, and delete the data at the end.
    #[arg(long)]
    pub temporary: bool,
    /// Accept clients on this address.
    #[arg(long, value_name = "HOST:PORT")]
    pub listen: Option<String>,
    /// Tell clients to connect to this address.
    #[arg(long, value_name = "HOST:PORT")]
    pub advertise: Option<String>,
    /// ID of this node.
    #[arg(long, value_name = "N")]
    pub node_id: Option<i32>,
    /// Roles of the process: broker, coordinator, or both.
    #[arg(long, value_name = "ROLES")]
    pub role: Option<String>,
    /// Number of pinned threads. 0 means one per core.
    #[arg(long, value_name = "N")]
    pub shards: Option<u16>,
    /// Set any configuration key.
    #[arg(long, value_name = "KEY=VALUE")]
    pub set: Vec<String>,
}

impl ConfigFlags {
    /// Whether any flag that locates a broker was given.
    #[must_use]
    pub fn are_given(&self) -> bool {
        self.config.is_some() || self.data_dir.is_some() || !self.set.is_empty()
    }
}

#[derive(Debug, Subcommand)]
pub enum DiskCommand {
    /// Confirm that an empty directory is on a new disk. Run it on the broker's machine, with the disk mounted.
    ///
    /// While one of its disks is missing, a broker uses no empty directory without this confirmation, because it may be a bare
    /// mount point. The command deletes nothing.
    Format {
        /// An entry of log.dirs.
        dir: PathBuf,
    },
    #[command(flatten)]
    Any(ringlog_commands::disk::DiskCommand),
}
