//! The global flags and the top-level commands. A family of subcommands is declared in its own module.

use super::time::StartAt;
use super::units;
use clap::{Args, Parser, Subcommand, ValueEnum};
use imprint_client::ReadFrom;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

/// Imprint, a replicated message log: server and command line.
#[derive(Debug, Parser)]
#[command(
    name = "imprint",
    version,
    propagate_version = true,
    max_term_width = 100
)]
#[command(
    after_help = "Exit status: 0 all done, 1 failed, 2 usage, 3 not found, 4 unavailable, unhealthy or timed out, \
    5 verification found a fault, 6 `apply --dry-run` found a difference, 130 interrupted, 143 terminated by SIGTERM or SIGHUP."
)]
pub struct Cli {
    #[command(flatten)]
    pub global: GlobalArgs,
    #[command(subcommand)]
    pub command: Command,
}

/// Flags that every client command takes, before or after its name.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Connection and output")]
pub struct GlobalArgs {
    /// Bootstrap servers; one reachable server is enough. The port defaults to 7460
    #[arg(
        long,
        global = true,
        value_name = "HOST:PORT,...",
        env = "IMPRINT_SERVER",
        default_value = "127.0.0.1:7460",
        value_delimiter = ','
    )]
    pub server: Vec<String>,
    /// Timeout of each request including retries, such as 500ms or 1m30s; a bare number is seconds. For `produce` it is
    /// the delivery timeout, for `wait-ready` and `verify` the whole wait [default: 10s; produce 30s; wait-ready 60s; verify none]
    #[arg(long, global = true, value_name = "TIME", env = "IMPRINT_TIMEOUT", value_parser = units::timeout)]
    pub timeout: Option<Duration>,
    /// Output format
    #[arg(
        long,
        short = 'o',
        global = true,
        value_name = "FORMAT",
        env = "IMPRINT_OUTPUT",
        value_enum,
        ignore_case = true,
        default_value_t = Format::Table
    )]
    pub output: Format,
    /// Disable colour, as NO_COLOR does; colour is only used on a terminal
    #[arg(long, global = true)]
    pub no_color: bool,
    #[command(flatten)]
    pub connection: super::connection::ConnectionArgs,
}

/// Output format
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Human-readable; `consume` writes the payloads
    Table,
    /// One JSON document, or one object per line for streaming commands
    Json,
    /// YAML; not for streaming commands
    Yaml,
}

/// A command.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a node
    Serve(imprint_node_server::serve::ServeArgs),
    /// Run a whole cluster in one process, by default on loopback
    #[command(
        after_help = "With --context NAME, the cluster is saved as that context for as long as it runs. Commands that name the context then reach no other cluster."
    )]
    Dev(imprint_node_server::dev::DevArgs),
    /// Create, list, describe, change, trim and delete topics
    #[command(subcommand)]
    Topic(super::topic::TopicCommand),
    /// Append messages from stdin or a file
    Produce(ProduceArgs),
    /// Read messages
    Consume(ConsumeArgs),
    /// List, describe, reset and delete consumer groups and work queues
    #[command(subcommand)]
    Group(super::group::GroupCommand),
    /// List, show, register, check, delete and import schemas
    #[command(subcommand)]
    Schema(super::schema::SchemaCommand),
    /// List, describe and abort transactions
    #[command(subcommand)]
    Transaction(super::transaction::TransactionCommand),
    /// Show cluster status, health and features
    #[command(subcommand)]
    Cluster(super::cluster::ClusterCommand),
    /// List and close the connections of clients
    #[command(subcommand)]
    Client(super::clients::ClientCommand),
    /// Rank users, clients and topics by what they do now
    Top(super::clients::top::TopArgs),
    /// Manage the nodes of the cluster
    #[command(subcommand)]
    Member(super::member::MemberCommand),
    /// Transfer and balance the leadership of partitions
    #[command(subcommand)]
    Leader(super::leader::LeaderCommand),
    /// Manage users, their passwords, tokens and quotas
    #[command(subcommand)]
    User(super::user::UserCommand),
    /// Grant, revoke and list rights
    #[command(subcommand)]
    Acl(super::acl::AclCommand),
    /// Limit the size, partitions and settings of the topics with a prefix
    #[command(subcommand)]
    Tenant(super::tenant::TenantCommand),
    /// Write the cluster's settings, tenants, topics, queue settings, users, rights and quotas as YAML or JSON, without secrets
    Export(super::cluster_file::ExportArgs),
    /// Show how the cluster differs from such a file, and make it match
    Apply(super::cluster_file::apply::ApplyArgs),
    /// Copy topics from Kafka or another Imprint with the same offsets, and switch over to them
    #[command(subcommand)]
    Mirror(super::mirror::MirrorCommand),
    /// Copy a running cluster to a directory or S3; a repeated run copies only what is missing
    Backup(super::backup::BackupArgs),
    /// Fill an empty cluster or one topic from a backup, or verify one; exit status 5 if it is damaged or incomplete
    Restore(super::backup::restore::RestoreArgs),
    /// Compare replicas byte for byte; exit status 5 if any differ
    ///
    /// It shows its progress, and takes as long as it needs unless --timeout is given. Each node reads at most
    /// storage.verify_bytes_per_second.
    Verify(VerifyArgs),
    /// Write the status, settings, metrics and versions of all nodes to one archive, without secrets or messages
    SupportBundle(super::support_bundle::SupportBundleArgs),
    /// Record a workload under your own faults, then check every replica against it
    #[command(subcommand)]
    Audit(super::audit::AuditCommand),
    /// Inspect, check and repair the files of a stopped node
    Log(super::log::LogArgs),
    /// Benchmark producing or consuming
    #[command(subcommand)]
    Bench(super::bench::BenchCommand),
    /// Create a certificate authority and issue certificates
    #[command(subcommand)]
    Tls(super::tls::TlsCommand),
    /// Save servers and credentials under a name
    #[command(subcommand)]
    Context(super::contexts::ContextCommand),
    /// Explain an error reason, such as NO_LEADER, or a finding of a switch, such as hidden-records
    Explain {
        /// The reason from an error message [default: list all]
        reason: Option<String>,
    },
    /// Print a shell completion script
    #[command(after_help = "For example, add this to ~/.bashrc: source <(imprint completion bash)")]
    Completion {
        /// Shell
        #[arg(ignore_case = true)]
        shell: clap_complete::Shell,
    },
    /// Print the version
    Version,
}

/// Which partitions of a topic a command is about.
#[derive(Debug, Clone, Args)]
pub struct PartitionArgs {
    /// Partitions, such as 0-2,5 [default: all]
    #[arg(
        id = "partition",
        long = "partition",
        short = 'p',
        value_name = "N,...",
        value_parser = units::Partitions::parse,
        allow_negative_numbers = true
    )]
    lists: Vec<units::Partitions>,
}

impl PartitionArgs {
    /// The partitions in the order given, each once; empty means all.
    pub fn numbers(&self) -> Vec<u32> {
        let mut seen = BTreeSet::new();
        let ranges = self.lists.iter().flat_map(|list| list.0.clone());
        ranges
            .flatten()
            .filter(|number| seen.insert(*number))
            .collect()
    }
}

/// `imprint produce`.
#[derive(Debug, Args)]
#[command(after_help = "\
The input is split at the delimiter, and each line is one message. Payloads are stored byte for byte, including the carriage \
return of a Windows line ending (`--delimiter '\\r\\n'` removes it). `consume` writes the delimiter after each payload, so input \
without a final newline gains one. For an exact copy of any input, use `produce --keep-delimiter` and `consume --delimiter ''`.

`--input json` reads `payload` (or `value`), `key` and `headers` as `consume -o json` and `kcat -J` write them. A null payload is a Kafka \
tombstone; an object, array, number or boolean is stored as its JSON text. `headers` is an object, an array of alternating names \
and values, or an array of objects, each with a `key` and either a `value`, or a `value_kind` such as uint32 and a `value_text`. \
An empty key is no key. Other fields are ignored, so the copy gets its own partition, offset and ID. \
To preserve partitions, copy one at a time with `-p` on both sides. JSON and keyed input skip blank lines and stop at the first invalid line.

`--keep-timestamps` takes the producer time from the first of `origin_timestamp_us`, `timestamp_us`, `timestamp_ms`, `ts` and \
`timestamp`. The last three are Unix milliseconds, and any may be an RFC 3339 string. The server time is always that of the append.

The producer is idempotent: a batch whose acknowledgement was lost is retried and stored once. If some node does not support that \
yet, choose `--at-least-once` or `--at-most-once`.

  echo 'user-7:signed in' | imprint produce events -K :
  echo 'user-7:' | imprint produce accounts -K : --tombstones
  echo '{\"id\": 7}' | imprint produce orders --value-subject orders-value
  imprint consume a -e -o json | imprint produce b --input json")]
pub struct ProduceArgs {
    /// Topic
    pub topic: String,
    /// Partition [default: by key, or round-robin per batch without a key]
    #[arg(long, short = 'p', value_name = "N", allow_negative_numbers = true)]
    pub partition: Option<u32>,
    /// Key for messages that have none in the input; stored as the header `imprint.key`
    #[arg(long, short = 'k', value_name = "KEY", value_parser = units::key, allow_hyphen_values = true)]
    pub key: Option<String>,
    /// Split each line into key and payload at the first occurrence of this text; an empty key means no key
    #[arg(long, short = 'K', value_name = "TEXT", value_parser = units::Delimiter::parse)]
    pub key_delimiter: Option<units::Delimiter>,
    /// Send each empty payload as a tombstone, which deletes its key; the topic must be compacted
    #[arg(long, short = 'Z')]
    pub tombstones: bool,
    /// How keys map to partitions [default: the topic's partitioner]
    #[arg(long, value_name = "HASH", value_enum, ignore_case = true)]
    pub partitioner: Option<KeyHash>,
    /// Input format
    #[arg(long, value_name = "FORMAT", value_enum, ignore_case = true, default_value_t = InputFormat::Lines)]
    pub input: InputFormat,
    /// With --input json, keep each message's producer time
    #[arg(long)]
    pub keep_timestamps: bool,
    /// Header to add to every message; may be repeated
    #[arg(long, short = 'H', value_name = "KEY=VALUE", value_parser = units::header, allow_hyphen_values = true)]
    pub header: Vec<(String, String)>,
    /// Input file, or - for stdin [default: stdin]
    #[arg(long, value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// Message delimiter, with the escapes \n \r \t \0 \\ \xHH; '' makes the whole input one message
    #[arg(long, default_value = "\\n", value_name = "TEXT", value_parser = units::Delimiter::parse)]
    pub delimiter: units::Delimiter,
    /// Keep the delimiter as the end of each payload
    #[arg(long)]
    pub keep_delimiter: bool,
    /// Maximum messages per batch
    #[arg(long, default_value_t = 100_000, value_name = "N", value_parser = units::count::<{ u32::MAX }>)]
    pub batch: u32,
    /// Maximum wait for a batch to fill; a bare number is milliseconds
    #[arg(long, default_value = "5", value_name = "MS", value_parser = units::millis)]
    pub linger_ms: Duration,
    /// Producer name; fences any earlier producer with the same name
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new(), conflicts_with_all = ["at_least_once", "at_most_once"])]
    pub name: Option<String>,
    /// Retry when an acknowledgement is lost, which may store duplicates
    #[arg(long, conflicts_with = "at_most_once")]
    pub at_least_once: bool,
    /// Fail instead of retrying when an acknowledgement is lost
    #[arg(long)]
    pub at_most_once: bool,
    /// Write the whole input in one transaction, which an error or a signal aborts; fences any earlier producer with this ID
    #[arg(long, value_name = "ID", conflicts_with_all = ["name", "at_least_once", "at_most_once"])]
    pub transactional_id: Option<String>,
    /// Time after which the cluster aborts the transaction; at most 15m [default: 1m]
    #[arg(long, value_name = "TIME", value_parser = units::timeout, requires = "transactional_id")]
    pub transaction_timeout: Option<Duration>,
    /// Take each payload as JSON, and encode it with the latest schema of this subject
    #[arg(long, value_name = "SUBJECT", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub value_subject: Option<String>,
    /// The same for each key
    #[arg(long, value_name = "SUBJECT", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub key_subject: Option<String>,
    /// Protobuf message type of the payloads [default: the schema's first]
    #[arg(long, value_name = "NAME", requires = "value_subject")]
    pub value_message: Option<String>,
    /// The same for the keys
    #[arg(long, value_name = "NAME", requires = "key_subject")]
    pub key_message: Option<String>,
    #[command(flatten)]
    pub registry: super::schema::RegistryArgs,
}

/// The partitioners of `produce`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum KeyHash {
    /// The hash of older Imprint clients
    Xxh3,
    /// The default of new topics, and of Kafka's Java client
    Murmur2,
    /// The default of librdkafka and kcat
    Crc32,
    /// The default of Sarama
    Fnv1a,
}

/// What `produce` reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum InputFormat {
    /// One payload per line
    Lines,
    /// One JSON object per line, as written by `consume -o json`
    Json,
}

/// `imprint consume`.
#[derive(Debug, Args)]
#[command(after_help = "\
A position is `start` (or `earliest`), `end` (or `latest`), an offset, `-N` for the last N offsets, a time ago such as `-1h30m`, \
or `@TIME`. TIME is RFC 3339, a date (midnight UTC), `now`, or a Unix time with its unit (s, ms or us), such as `1700000000s`.

Template fields: %s or %v payload, %S or %V payload length, %o offset, %p partition, %t topic, %T server time in milliseconds, \
%U server time as text, %P producer time in milliseconds, %i ID, %k key, %K key length, %h headers, %% a percent \
sign. Escapes: \\n \\r \\t \\0 \\\\ \\xHH. No newline is added after a template.

`-o json` writes one object per line. Bytes that are not UTF-8 appear as `payload_base64`, `key_base64` or `value_base64`. Each \
header has a `value_kind`; numbers and booleans also have a readable `value_text`. A tombstone has an empty payload and `\"tombstone\": true`. \
With `--decode`, a decoded `key` or `payload` is JSON, with `key_schema_id` or `payload_schema_id`. One that cannot be decoded keeps its \
bytes, and has `key_error` or `payload_error`.

With `--group`, partitions are assigned among the members of the consumer group, and `--from` applies only to partitions without a \
committed offset; one that is newer than the group's commits starts at its beginning. A message is processed once it is written to \
stdout and, if that is a pipe or socket, read from it (a stdout closed from the start acts like /dev/null). With `--exec`, the command must exit \
with 0, and the same applies to its output. After a crash, uncommitted messages are redelivered.

With `--queue`, any number of workers share the partitions, and each processed message is accepted. An `--exec` command that exits \
with 65 rejects its message, if the queue has a dead-letter topic or `--on-exhausted drop`. After any other failure the message is \
redelivered, up to the queue's limit. `--count` counts accepted and rejected messages. \
The start position, isolation level, delivery limit and dead-letter topic belong to the queue: set them with \
`imprint group configure`.")]
#[command(group = clap::ArgGroup::new("membership").args(["group", "queue"]))]
pub struct ConsumeArgs {
    /// Topics; --partition, --from and --to apply to each, --count to the total
    #[arg(required = true, value_name = "TOPIC")]
    pub topics: Vec<String>,
    #[command(flatten)]
    pub partitions: PartitionArgs,
    /// Start position in each partition
    #[arg(
        long,
        default_value = "start",
        value_name = "POSITION",
        allow_hyphen_values = true,
        value_parser = StartAt::parse
    )]
    pub from: StartAt,
    /// End position in each partition, exclusive
    #[arg(
        long,
        value_name = "POSITION",
        allow_hyphen_values = true,
        value_parser = StartAt::parse,
        conflicts_with = "group"
    )]
    pub to: Option<StartAt>,
    /// Stop after this many messages
    #[arg(long, short = 'n', value_name = "N", allow_negative_numbers = true)]
    pub count: Option<u64>,
    /// Stop after the messages acknowledged before the command started; with --group or --queue, once the whole group has
    /// finished them
    #[arg(long, short = 'e')]
    pub exit_at_end: bool,
    /// Replica to read from: a node ID, leader, or nearest for the shortest round trip [default: any]
    #[arg(long, value_name = "NODE", value_parser = units::read_from, default_value = "any", hide_default_value = true)]
    pub at: ReadFrom,
    /// Whether to read the messages of open and aborted transactions
    #[arg(long, value_name = "LEVEL", value_enum, ignore_case = true, default_value_t = Isolation::Committed)]
    pub isolation: Isolation,
    /// Consume as a member of this consumer group
    #[arg(long, short = 'g', value_name = "NAME", conflicts_with = "partition")]
    pub group: Option<String>,
    /// Consume as a worker of this work queue (a Kafka share group)
    #[arg(
        long,
        value_name = "NAME",
        conflicts_with_all = ["partition", "from", "to", "at", "isolation", "static_name", "max_deliveries", "dead_letter"]
    )]
    pub queue: Option<String>,
    /// Static member name, which keeps the assignment across restarts
    // Named beside what it requires: clap drops a requirement that conflicts with something given.
    #[arg(long, value_name = "NAME", requires = "group", conflicts_with_all = ["partition", "to"])]
    pub static_name: Option<String>,
    /// Run this shell command for each message, with the payload on stdin and the variables IMPRINT_TOPIC, _PARTITION,
    /// _OFFSET, _TIME_MS, _KEY, _DELIVERIES and (of a dead letter) _DEAD_TOPIC and _DEAD_PARTITION; if it fails, the message is redelivered
    #[arg(
        long,
        value_name = "COMMAND",
        requires = "membership",
        conflicts_with_all = ["partition", "to", "format", "registry_url"]
    )]
    pub exec: Option<String>,
    /// Stop an --exec command that runs longer than this, and count a failed delivery
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = units::timeout, requires = "exec", conflicts_with_all = ["partition", "to", "format"])]
    pub exec_timeout: Duration,
    /// With --queue: retry a message this long after its --exec command failed; by default after the queue's backoff, or else 1s
    #[arg(long, value_name = "TIME", value_parser = units::duration, requires = "exec", conflicts_with_all = ["group", "partition", "to", "format"])]
    pub retry_after: Option<Duration>,
    /// Dead-letter a message after this many deliveries that failed or crashed the consumer
    #[arg(long, value_name = "N", requires = "dead_letter", conflicts_with_all = ["partition", "to"], value_parser = units::count::<{ u32::MAX }>)]
    pub max_deliveries: Option<u32>,
    /// Dead-letter topic; added headers record each message's origin and the failure
    #[arg(
        long,
        value_name = "TOPIC",
        requires = "max_deliveries",
        requires = "group",
        conflicts_with_all = ["partition", "to"]
    )]
    pub dead_letter: Option<String>,
    /// If retention or a trim removed the next messages: fail, or skip to the log start or end with a warning
    #[arg(long, value_name = "ACTION", value_enum, ignore_case = true, default_value_t = OnTrimmed::Fail)]
    pub on_trimmed: OnTrimmed,
    /// Also read from a node that is cut off from the controller, which may lack messages or serve a deleted topic; with
    /// --exit-at-end, name the node with --at
    #[arg(long)]
    pub allow_stale: bool,
    /// Output template for each message
    #[arg(long, short = 'f', value_name = "TEMPLATE")]
    pub format: Option<String>,
    /// Text after each payload, with the escapes \n \r \t \0 \\ \xHH; '' writes nothing
    #[arg(long, default_value = "\\n", value_name = "TEXT", value_parser = units::Delimiter::parse)]
    pub delimiter: units::Delimiter,
    /// Write keys and payloads that name a schema as JSON; --registry-url implies it
    #[arg(long, conflicts_with = "exec")]
    pub decode: bool,
    /// For decoding, how the writers counted nested Protobuf messages; see `schema ambiguous` [default: text]
    #[arg(long, value_name = "HOW")]
    pub message_indexes: Option<super::schema::MessageIndexes>,
    #[command(flatten)]
    pub registry: super::schema::RegistryArgs,
}

/// What `consume` shows of transactions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Isolation {
    #[value(aliases = ["read_committed", "read-committed"])]
    Committed,
    #[value(aliases = ["read_uncommitted", "read-uncommitted"])]
    Uncommitted,
}

/// What `consume` does about messages that are gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum OnTrimmed {
    #[value(alias = "earliest")]
    Start,
    #[value(alias = "latest")]
    End,
    Fail,
}

/// `imprint verify`.
#[derive(Debug, Args)]
pub struct VerifyArgs {
    /// Topic [default: all]
    pub topic: Option<String>,
    /// Also read every object of a tiered topic from the bucket, and check its hash
    #[arg(long)]
    pub remote: bool,
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    fn parse(line: &str) -> Result<Cli, clap::Error> {
        Cli::try_parse_from(std::iter::once("imprint").chain(line.split_whitespace()))
    }

    #[test]
    fn the_definition_is_sound() {
        Cli::command().debug_assert();
    }

    #[test]
    fn servers_may_be_several_and_stand_anywhere() {
        for line in [
            "--server a:1,b:2 topic list",
            "topic list --server a:1 --server b:2",
        ] {
            let cli = parse(line).unwrap();
            assert_eq!(cli.global.server, ["a:1", "b:2"], "{line}");
        }
    }

    #[test]
    fn consume_takes_positions_that_begin_with_a_hyphen() {
        let cli = parse("consume t --from -5 -p 1,2").unwrap();
        let Command::Consume(args) = cli.command else {
            panic!("consume");
        };
        assert_eq!(args.from, StartAt::Last(5));
        assert_eq!(args.partitions.numbers(), [1, 2]);
        assert_eq!(args.delimiter, units::Delimiter(b"\n".to_vec()));
    }

    #[test]
    fn contradictions_are_refused() {
        for line in [
            "consume t -p 2-1",
            "consume t -p 0-4000000000",
            "consume t -p ,",
            "topic create t -p 0",
            "topic delete",
            "topic alter t",
            "topic trim t",
            "topic trim t --before start",
            "topic trim t --before -5",
            "topic create t --set novalue",
            "consume t --timeout soon",
            "consume t --group g -p 1",
            "consume t --group g --to 5",
            "consume t --exec true",
            "consume t -p 0 --exec true",
            "consume t --to end --exec true",
            "consume t -p 0 --static-name a",
            "consume t -p 0 --max-deliveries 3 --dead-letter d",
            "consume t --group g --max-deliveries 3",
            "consume t --max-deliveries 3 --dead-letter d",
            "consume t --at 0",
            "consume t --queue q --group g",
            "consume t --queue q -p 1",
            "consume t --queue q --from end",
            "consume t --queue q --max-deliveries 3 --dead-letter d",
            "consume t --queue q --retry-after 1s",
            "consume t --group g --exec true --retry-after 1s",
            "group configure q --from 5",
            "group seek g t",
            "group delete",
            "bench produce --producers 0",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
    }
}
