//! Every key but the `[[listener]]` tables: its constant and type, name, kind with its range, default and meaning, and its scope unless
//! that is the node alone.

use super::scope::{CLUSTER, COMPARED};
use super::typed::{
    ADDRESS, ADDRESSES, BOOLEAN, Shape, TEXT, choice, duration, integer, keys, optional_duration,
    optional_size, size,
};
use crate::config::HostPort;
use std::time::Duration;

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
const MS: u64 = 1_000;
const SECOND: u64 = 1_000_000;

const MODES: Shape<Option<String>> = choice(&["off", "optional", "required"]);

pub(crate) const LEAST_MEMORY_BYTES: u64 = 128 * MIB;
pub(crate) const MOST_MEMORY_BYTES: u64 = 16 * 1024 * GIB;

keys! {
    // Replica ids below 1024 are the controller's own, one for each node.
    NODE_ID: u64 = "node_id", integer(1, 1023), "1",
        "ID of this node: unique in the cluster, and permanent.";
    DATA_DIR: Option<String> = "data_dir", TEXT, "./imprint-data",
        "Data directory; created if missing, and locked by one process. ~ and variables are not expanded.";
    SEEDS: Vec<String> = "seeds", ADDRESSES, "",
        "Peer addresses of the nodes that form the cluster, the same list on each. For a node that joins after `imprint member add`: of any members. Default: this node's advertise.peer, which makes a cluster of one.";
    RACK: Option<String> = "rack", TEXT, "",
        "Rack or availability zone of this node, at most 255 bytes without control characters. The replicas of a partition are spread over racks.";
    WORKER_THREADS: u64 = "worker_threads", integer(0, 1024), "0",
        "Threads of `imprint serve` for requests and replication; disk I/O has its own. 0: half of the available cores.";
    LOG_FORMAT: Option<String> = "log_format", choice(&["text", "json"]), "text",
        "Format of the log on standard error.";
    LOG_LEVEL: Option<String> = "log_level", TEXT, "info",
        "error, warn, info, debug or trace, or directives such as info,imprint_raft=debug. Aliases such as warning and verbose work; an unknown level gives a warning and info.";

    LISTEN_CLIENT: Option<HostPort> = "listen.client", ADDRESS, "",
        "Listen address for gRPC clients. Default: port 7460 on loopback and the addresses of advertise.client; on all addresses if that names a host beyond loopback and none of this machine's, as behind NAT. Any listener on 0.0.0.0 takes IPv6 too if the machine or its advertised host has only IPv6 addresses.";
    LISTEN_PEER: Option<HostPort> = "listen.peer", ADDRESS, "",
        "Listen address for other nodes. Default: port 7461, on a host that follows advertise.peer in the same way.";
    LISTEN_HTTP: Option<HostPort> = "listen.http", ADDRESS, "",
        "Listen address for the console, /metrics, /livez and /readyz. Default: port 7462 on the host of listen.client. Port 0 chooses a free one.";
    LISTEN_REGISTRY: Option<HostPort> = "listen.registry", ADDRESS, "",
        "Listen address for the schema registry's HTTP API, usually port 8081. It has the TLS and logins of listen.http. Default: none.",
        COMPARED;

    ADVERTISE_CLIENT: Option<HostPort> = "advertise.client", ADDRESS, "",
        "Address advertised to clients. Default: listen.client; a wildcard such as 0.0.0.0 is refused.";
    ADVERTISE_PEER: Option<HostPort> = "advertise.peer", ADDRESS, "",
        "Address advertised to other nodes. Default: listen.peer; a wildcard is refused.";

    RAFT_HEARTBEAT_INTERVAL: Duration = "raft.heartbeat_interval", duration(10 * MS, 10 * SECOND), "100ms",
        "Interval between a leader's heartbeats.";
    RAFT_ELECTION_TIMEOUT_MIN: Duration = "raft.election_timeout_min", duration(50 * MS, 60 * SECOND), "500ms",
        "Minimum time without a heartbeat before a follower starts an election, and the timeout of heartbeats and votes. Use at least 2.5 times the round trip between nodes.";
    RAFT_ELECTION_TIMEOUT_MAX: Duration = "raft.election_timeout_max", duration(50 * MS, 120 * SECOND), "1000ms",
        "Maximum election timeout; the random spread avoids split votes. Also the leader lease and, from 1s, the silence after which a peer counts as dead.";
    RAFT_MAX_AWAKE_LEADERS: u64 = "raft.max_awake_leaders", integer(0, 1_000_000), "32",
        "A node is crowded while it leads more awake partitions than this, or over a sixteenth as many busy ones. It then sends fewer heartbeats, delays requests that no commit needs by up to 100 ms, and puts idle partitions to sleep after 300 ms.";

    PEER_PING_INTERVAL: Duration = "peer.ping_interval", duration(10 * MS, 10 * SECOND), "100ms",
        "Interval between liveness pings to each peer.";

    STORAGE_SEGMENT_BYTES: u64 = "storage.segment_bytes", size(64 * KIB, 16 * GIB), "128MiB",
        "Default size at which a partition rolls to a new segment; a topic may set its own. Copied into a topic at creation, so a change does not affect existing topics.",
        CLUSTER.in_kafka("log.segment.bytes");
    STORAGE_RETENTION_CHECK: Duration = "storage.retention_check", duration(100 * MS, 3600 * SECOND), "30s",
        "Interval between retention checks of the partitions that this node leads. A new segment triggers a check within a second, a settings change immediately.";
    STORAGE_PAUSE_CLEANUP: bool = "storage.pause_cleanup", BOOLEAN, "false",
        "Whether retention and compaction delete nothing in the partitions that this node leads. Set it on all nodes of a cluster that is started only to save its records.";
    STORAGE_TAIL_CACHE_BYTES: u64 = "storage.tail_cache_bytes", size(64 * KIB, GIB), "4MiB",
        "Newest bytes of each partition kept in memory for followers and tailing readers.";
    STORAGE_TAIL_CACHE_TOTAL_BYTES: u64 = "storage.tail_cache_total_bytes", size(64 * KIB, 1024 * GIB), "256MiB",
        "Memory for the tail caches of all partitions together, and for batches that their segments have yet to get; idle partitions are evicted first. Raised to storage.tail_cache_bytes if that is larger.";
    STORAGE_WAL_BYTES: u64 = "storage.wal_bytes", size(0, 256 * MIB), "16MiB",
        "Size of the write-ahead log, through which all partitions share syncs. Unless this is set, the log grows up to 256 MiB once 64 or more partitions use it. Less than 16 KiB turns it off.";
    STORAGE_DISK_RESERVE: Option<u64> = "storage.disk_reserve", optional_size(0, 1024 * GIB), "",
        "Size of a reserve file that is released when the disk is full; 0 for none. Default: 1% of the disk, at most 256 MiB.";
    STORAGE_DISK_SOFT_FLOOR: Option<u64> = "storage.disk_soft_floor", optional_size(0, 16 * 1024 * GIB), "",
        "Free disk space below which this node transfers leadership; if too few replicas are above their floor, writes are refused with DISK_LOW. Clears 10% above the floor. Default: 5% of the disk, between 64 MiB and 2 GiB, at most a quarter of the disk.";
    STORAGE_DISK_HARD_FLOOR: Option<u64> = "storage.disk_hard_floor", optional_size(0, 16 * 1024 * GIB), "",
        "Free disk space below which this node appends no new messages; reads, consumer groups, trims and deletes continue. Must be below storage.disk_soft_floor. Clears 10% above the floor. Default: 2% of the disk, between 32 MiB and 1 GiB, at most an eighth of the disk.";
    STORAGE_SLOW_SYNC: Duration = "storage.slow_sync", duration(100 * MS, 60 * SECOND), "1s",
        "A read, write or sync that takes this long moves leadership to nodes whose disks are not slow.";
    STORAGE_STUCK_SYNC: Duration = "storage.stuck_sync", duration(SECOND, 3600 * SECOND), "20s",
        "A write or sync that takes this long ends the process with exit code 13.";
    STORAGE_SCRUB_BYTES_PER_SECOND: u64 = "storage.scrub_bytes_per_second", size(0, 10 * GIB), "16MiB",
        "Read rate limit of the background scrub, which checks sealed segments for corruption, and after a start the active ones; 0 disables both.";
    STORAGE_CATCH_UP_BYTES_PER_SECOND: u64 = "storage.catch_up_bytes_per_second", size(0, 100 * GIB), "64MiB",
        "Disk read rate limit for the backlog of followers that lag by more than 16 times the tail cache, which protects other traffic; 0 sets no limit. New writes are sent on top of it. It is lifted while the quorum needs that follower. Repairs share it.";
    STORAGE_VERIFY_BYTES_PER_SECOND: u64 = "storage.verify_bytes_per_second", size(0, 100 * GIB), "64MiB",
        "Rate limit of what this node reads for `imprint verify` and `imprint mirror verify`; 0 sets no limit.";
    STORAGE_SCRUB_INTERVAL: Duration = "storage.scrub_interval", duration(SECOND, 90 * 24 * 3600 * SECOND), "7d",
        "Every sealed segment is scrubbed within this interval, if the rate limit allows.";

    COMPACTION_MAP_BYTES: u64 = "compaction.map_bytes", size(256, 64 * GIB), "128MiB",
        "Memory for the keys of a compaction pass, about 28 bytes each. A node runs one pass at a time; more keys take several passes.";
    COMPACTION_BYTES_PER_SECOND: u64 = "compaction.bytes_per_second", size(0, 100 * GIB), "0",
        "Read rate limit of compaction passes, and separately of history compression; 0 sets no limit.";

    TIER_S3_ENDPOINT: Option<String> = "tier.s3_endpoint", TEXT, "",
        "URL of the S3-compatible server for tiered storage. Default: AWS_ENDPOINT_URL, or Amazon S3.";
    TIER_S3_REGION: Option<String> = "tier.s3_region", TEXT, "",
        "Region of the bucket. Default: AWS_REGION, or us-east-1.";
    TIER_S3_CREDENTIALS_FILE: Option<String> = "tier.s3_credentials_file", TEXT, "",
        "File with aws_access_key_id, aws_secret_access_key and optionally aws_session_token; read again when requests fail. Default: the variables of those names, in capitals.";
    TIER_S3_ROLE: bool = "tier.s3_role", BOOLEAN, "false",
        "Whether a node without an access key uses the role of its EC2 instance, ECS task or Kubernetes pod.";
    TIER_S3_CA_FILE: Option<String> = "tier.s3_ca_file", TEXT, "",
        "PEM file with CA certificates for the S3 server, trusted besides the system's.";
    TIER_AZURE_ENDPOINT: Option<String> = "tier.azure_endpoint", TEXT, "",
        "URL of the Azure storage account. Default: that of the connection string, or https://ACCOUNT.blob.core.windows.net.";
    TIER_AZURE_CREDENTIALS_FILE: Option<String> = "tier.azure_credentials_file", TEXT, "",
        "File with a connection string, or with variables such as AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY; read again when requests fail. Default: the node's variables.";
    TIER_AZURE_ROLE: bool = "tier.azure_role", BOOLEAN, "false",
        "Whether a node without a key or token uses its managed or workload identity.";
    TIER_GCS_ENDPOINT: Option<String> = "tier.gcs_endpoint", TEXT, "",
        "URL of Google Cloud Storage. Default: https://storage.googleapis.com.";
    TIER_GCS_CREDENTIALS_FILE: Option<String> = "tier.gcs_credentials_file", TEXT, "",
        "File with a service account's JSON key; read again when requests fail. Default: GOOGLE_APPLICATION_CREDENTIALS.";
    TIER_GCS_ROLE: bool = "tier.gcs_role", BOOLEAN, "false",
        "Whether a node without a key uses the service account of its instance or pod.";
    TIER_CACHE_BYTES: u64 = "tier.cache_bytes", size(16 * KIB, 1024 * GIB), "128MiB",
        "Memory for the ranges of objects that readers need, including those being downloaded.";
    TIER_UPLOAD_BYTES_PER_SECOND: u64 = "tier.upload_bytes_per_second", size(0, 100 * GIB), "0",
        "Rate limit of this node's uploads; 0 sets no limit.";
    TIER_TIMEOUT: Duration = "tier.timeout", duration(SECOND, 120 * SECOND), "30s",
        "Timeout of a request to the bucket, or of an upload that makes no progress.";
    TIER_SWEEP_INTERVAL: Duration = "tier.sweep_interval", duration(100 * MS, 7 * 24 * 3600 * SECOND), "1h",
        "Interval between searches for objects that no partition needs. An object is deleted by the second search that finds it.";

    LIMITS_MAX_BATCH_BYTES: u64 = "limits.max_batch_bytes", size(256, 64 * MIB), "4190208",
        "Largest batch of a topic that sets no max_batch_bytes; at most a node's limits.max_topic_batch_bytes. The default is 4 MiB less 4 KiB, so that a batch and its envelope fit gRPC's default message limit.",
        CLUSTER.in_kafka("message.max.bytes").limit();
    LIMITS_MAX_TOPIC_BATCH_BYTES: u64 = "limits.max_topic_batch_bytes", size(256, 64 * MIB), "",
        "Largest batch that a topic's max_batch_bytes can allow; never below limits.max_batch_bytes. Default: 16MiB, or limits.max_batch_bytes if the node's own configuration changes that.",
        COMPARED;
    LIMITS_MAX_INFLATED_BYTES: u64 = "limits.max_inflated_bytes", size(MIB, GIB), "128MiB",
        "Largest Kafka batch once it is decompressed, if it is stored compressed. Also the memory that the decoders of all incoming batches share.";
    LIMITS_MAX_POLL_BYTES: u64 = "limits.max_poll_bytes", size(64 * KIB, 64 * MIB), "16MiB",
        "Maximum bytes of batches in one poll reply; a larger max_bytes is clamped to it.";
    LIMITS_DEFAULT_POLL_BYTES: u64 = "limits.default_poll_bytes", size(KIB, 64 * MIB), "1MiB",
        "Bytes of batches in a poll reply when the request sets no limit.";
    LIMITS_MAX_WAIT: Duration = "limits.max_wait", duration(0, 300 * SECOND), "30s",
        "Longest wait of a long poll; a longer one is clamped to it.";
    LIMITS_DEFAULT_DEADLINE: Duration = "limits.default_deadline", duration(100 * MS, 300 * SECOND), "5s",
        "Deadline of a call that sets none, except long polls.";
    LIMITS_MAX_DEADLINE: Duration = "limits.max_deadline", duration(100 * MS, 600 * SECOND), "30s",
        "Maximum deadline of a call, except long polls; a longer one is clamped to it.";
    LIMITS_MEMORY_BYTES: Option<u64> = "limits.memory_bytes", optional_size(LEAST_MEMORY_BYTES, MOST_MEMORY_BYTES), "",
        "The memory that this node may use. Below 2GiB, the defaults of the memory budgets shrink in proportion. Default: the limit of the process's cgroup.";
    LIMITS_NODE_BYTES: u64 = "limits.node_bytes", size(MIB, 64 * GIB), "128MiB",
        "Produce bytes in flight through this node; above it, sends are refused with RESOURCE_EXHAUSTED.";
    LIMITS_PARTITION_BYTES: u64 = "limits.partition_bytes", size(MIB, 16 * GIB), "16MiB",
        "Produce bytes in flight to one partition through this node.";
    LIMITS_CONNECTION_BYTES: u64 = "limits.connection_bytes", size(MIB, 16 * GIB), "32MiB",
        "Produce bytes in flight on one client connection.";
    LIMITS_STREAM_WINDOW: u64 = "limits.stream_window", size(64 * KIB, GIB), "8MiB",
        "Produce bytes in flight on one SendStream; at the limit the node stops reading the stream.";
    LIMITS_READ_BYTES: u64 = "limits.read_bytes", size(MIB, 64 * GIB), "128MiB",
        "Memory for poll replies that are being built.";
    LIMITS_MAX_CONNECTIONS: u64 = "limits.max_connections", integer(1, 1_000_000), "10000",
        "Client connections on all listeners; more are closed at once. One user, or without logins one address, gets three quarters, and up to 32 are kept for administrators. Lowered at start-up if the open-file limit is too small.";
    LIMITS_USER_CONNECTIONS: Option<String> = "limits.user_connections", TEXT, "",
        "Connections that a user may have to each node, such as `billing:100,*:1000`, where `*` is every user who is not listed. It needs auth.required, and does not bind administrators. Open connections stay.",
        CLUSTER;
    LIMITS_ADDRESS_CONNECTIONS: Option<String> = "limits.address_connections", TEXT, "",
        "Connections that an IP address may have to each node, such as `10.0.0.7:0,10.0.0.8:100`; more are closed before they log in. The HTTP port, and gRPC from loopback, are exempt. Open connections stay.",
        CLUSTER;
    LIMITS_MAX_PRODUCERS: u64 = "limits.max_producers", integer(2, 170_000), "100000",
        "Idempotent producers that a partition remembers, in at most 48 MiB; beyond that the longest idle are evicted.",
        CLUSTER.lowering("forgets idle producers, whose retries may then be stored twice");
    LIMITS_MAX_STREAMS: u64 = "limits.max_streams", integer(1, 100_000), "3072",
        "Concurrent calls on one client connection. Keep it above limits.send_streams plus limits.read_streams, so that open streams cannot block other calls.";
    LIMITS_MAX_CALLS: u64 = "limits.max_calls", integer(1, 1_000_000), "4096",
        "Concurrent calls on this node; more are refused with RESOURCE_EXHAUSTED.";
    LIMITS_SEND_STREAMS: u64 = "limits.send_streams", integer(1, 1_000_000), "1024",
        "Open SendStreams on this node; more are refused with RESOURCE_EXHAUSTED.";
    LIMITS_READ_STREAMS: u64 = "limits.read_streams", integer(1, 1_000_000), "1024",
        "Open Subscribe and PollStream calls on this node; more are refused with RESOURCE_EXHAUSTED.";
    LIMITS_SLOW_READER: Duration = "limits.slow_reader", duration(100 * MS, 3600 * SECOND), "10s",
        "A Subscribe or PollStream whose client reads nothing for this long is ended with SLOW_CONSUMER. A Kafka connection is closed then, if over half of limits.read_bytes is in use. While other readers wait for memory, a tenth of this time applies.";

    KAFKA_LISTENERS: Option<String> = "kafka.listeners", TEXT, "",
        "Listeners for Kafka clients, separated by commas, each `[NAME=]LISTEN[@ADVERTISE]`, for example `0.0.0.0:9092@node-1:9092`. A node that lacks a name which half of the nodes have gives up its leaderships. Default: none.",
        COMPARED;
    KAFKA_AUTO_CREATE_TOPICS: bool = "kafka.auto_create_topics", BOOLEAN, "false",
        "Whether a Kafka client creates a topic by asking for its metadata.",
        CLUSTER.in_kafka("auto.create.topics.enable");
    KAFKA_DEFAULT_PARTITIONS: u64 = "kafka.default_partitions", integer(1, imprint_proto::limits::MAX_PARTITIONS_PER_TOPIC as u64), "1",
        "Partitions of a topic that a Kafka client creates without giving a count.",
        CLUSTER.in_kafka("num.partitions");
    KAFKA_DEFAULT_REPLICATION: u64 = "kafka.default_replication", integer(0, i16::MAX as u64), "0",
        "Replicas of a topic that a Kafka client creates without giving a factor; 0 is three, or one per node.",
        CLUSTER.in_kafka("default.replication.factor");
    KAFKA_MAX_REQUEST_BYTES: u64 = "kafka.max_request_bytes", size(MIB, 256 * MIB), "16MiB",
        "Largest Kafka request; a larger one closes the connection. Raised to limits.max_batch_bytes or limits.max_topic_batch_bytes if one is set higher.",
        COMPARED;
    KAFKA_MAX_DECOMPRESSED_RECORD_BYTES: u64 = "kafka.max_decompressed_record_bytes", integer(1, 2_147_483_639), "2147483639",
        "The default of the Kafka config max.decompressed.message.bytes.",
        CLUSTER.limit();
    KAFKA_INITIAL_REBALANCE_DELAY: Duration = "kafka.initial_rebalance_delay", duration(0, 60 * SECOND), "0s",
        "How long an empty Kafka consumer group waits for more members before its first assignment, and again if any joined; at most half the first member's rebalance timeout in all.",
        CLUSTER.in_kafka("group.initial.rebalance.delay.ms");
    KAFKA_MAX_SESSION_TIMEOUT: Duration = "kafka.max_session_timeout", duration(SECOND, 24 * 24 * 3600 * SECOND), "1800s",
        "Longest session.timeout.ms of a member of a classic Kafka group.",
        CLUSTER.in_kafka("group.max.session.timeout.ms").limit();
    KAFKA_CONSUMER_PROTOCOL: bool = "kafka.consumer_protocol", BOOLEAN, "true",
        "Whether Kafka clients may use group.protocol=consumer.",
        CLUSTER;
    KAFKA_CONSUMER_MIGRATION_POLICY: Option<String> = "kafka.consumer_migration_policy", choice(&["bidirectional", "upgrade", "downgrade", "disabled"]), "bidirectional",
        "Whether a group with members may upgrade to that protocol, and downgrade to the classic one.",
        CLUSTER.in_kafka("group.consumer.migration.policy");
    KAFKA_CONSUMER_SESSION_TIMEOUT: Duration = "kafka.consumer_session_timeout", duration(SECOND, 1800 * SECOND), "45s",
        "A member of a Kafka group with group.protocol=consumer is removed after this long without a heartbeat.",
        CLUSTER.in_kafka("group.consumer.session.timeout.ms").limit();
    KAFKA_CONSUMER_MIN_SESSION_TIMEOUT: Duration = "kafka.consumer_min_session_timeout", duration(SECOND, 1800 * SECOND), "1s",
        "Lowest consumer.session.timeout.ms that can be set on a group.",
        CLUSTER.in_kafka("group.consumer.min.session.timeout.ms");
    KAFKA_CONSUMER_MAX_SESSION_TIMEOUT: Duration = "kafka.consumer_max_session_timeout", duration(SECOND, 1800 * SECOND), "1800s",
        "Highest consumer.session.timeout.ms that can be set on a group.",
        CLUSTER.in_kafka("group.consumer.max.session.timeout.ms").limit();
    KAFKA_CONSUMER_HEARTBEAT_INTERVAL: Duration = "kafka.consumer_heartbeat_interval", duration(100 * MS, 60 * SECOND), "5s",
        "How often such a member sends a heartbeat; at most half its session timeout. A partition changes hands within about two intervals.",
        CLUSTER.in_kafka("group.consumer.heartbeat.interval.ms");
    KAFKA_FETCH_SESSION_BYTES: u64 = "kafka.fetch_session_bytes", size(0, 4096 * MIB), "64MiB",
        "Memory for fetch sessions, at about 720 bytes per partition of each consumer. A consumer that finds no room sends full fetch requests; 0 turns sessions off.";
    KAFKA_SHARE_SESSION_BYTES: u64 = "kafka.share_session_bytes", size(0, 4096 * MIB), "64MiB",
        "Memory for share sessions, at 1 KiB for each share consumer and 128 bytes for each of its partitions. New sessions are refused above three quarters of it.";
    KAFKA_MAX_SHARE_SESSIONS: u64 = "kafka.max_share_sessions", integer(0, 10_000_000), "0",
        "Share sessions of one node; with 0, only their memory is limited.";
    KAFKA_IDLE_TIMEOUT: Duration = "kafka.idle_timeout", duration(100 * MS, 24 * 3600 * SECOND), "600s",
        "A Kafka connection without a request for this long is closed.";

    GROUPS_FORGET_AFTER: Option<Duration> = "groups.forget_after", optional_duration(60 * SECOND, 3650 * 24 * 3600 * SECOND), "",
        "A consumer group that has had no member and no commit for this long is deleted with its offsets. A queue is not. Unset, offsets stay until abandoned groups crowd groups.max_state_bytes.",
        CLUSTER.in_kafka("offsets.retention.minutes").lowering("deletes the consumer groups that have been idle for longer, with their offsets");
    GROUPS_MAX_STATE_BYTES: u64 = "groups.max_state_bytes", size(64 * KIB, 48 * MIB), "32MiB",
        "Size of each of the 8 partitions of @groups above which new consumer groups are refused; existing ones continue.",
        CLUSTER.lowering("may delete abandoned consumer groups, with their offsets");
    GROUPS_MAX_MEMBERS: u64 = "groups.max_members", integer(1, 10_000), "1000",
        "Members of one consumer group.",
        CLUSTER.in_kafka("group.max.size").limit();
    GROUPS_MAX_PARTITIONS: u64 = "groups.max_partitions", integer(10_000, 100_000), "10000",
        "Partitions in the topics of one consumer group, and subscriptions summed over its native members.",
        CLUSTER.limit();
    GROUPS_MAX_SERIES: u64 = "groups.max_series", integer(0, 1_000_000), "10000",
        "Series of each consumer group metric, per partition of @groups. Groups with members come first, then the most recently active.";

    QUEUES_LOCK_DURATION: Duration = "queues.lock_duration", duration(SECOND, 3600 * SECOND), "30s",
        "How long a member of a share group holds a message before it is delivered again. This and the next four are defaults, which a group's configs override.",
        CLUSTER.in_kafka("group.share.record.lock.duration.ms").limit();
    QUEUES_DELIVERY_LIMIT: u64 = "queues.delivery_limit", integer(2, 25), "5",
        "Deliveries of one message to a share group.",
        CLUSTER.in_kafka("group.share.delivery.count.limit").lowering("gives up on messages that have had more deliveries, which drops them in a queue that does not keep them");
    QUEUES_MAX_IN_FLIGHT: u64 = "queues.max_in_flight", integer(100, 10_000), "2000",
        "Messages of one partition that a share group has in flight.",
        CLUSTER.in_kafka("group.share.partition.max.record.locks").limit();
    QUEUES_SESSION_TIMEOUT: Duration = "queues.session_timeout", duration(SECOND, 1800 * SECOND), "45s",
        "A member of a share group is removed after this long without a heartbeat.",
        CLUSTER.in_kafka("group.share.session.timeout.ms").limit();
    QUEUES_HEARTBEAT_INTERVAL: Duration = "queues.heartbeat_interval", duration(100 * MS, 60 * SECOND), "5s",
        "How often such a member sends a heartbeat; at most half its session timeout.",
        CLUSTER.in_kafka("group.share.heartbeat.interval.ms");
    QUEUES_MAX_MEMBERS: u64 = "queues.max_members", integer(1, 1000), "200",
        "Members of one share group. groups.max_members applies too.",
        CLUSTER.in_kafka("group.share.max.size").limit();
    QUEUES_MAX_STATE_BYTES: u64 = "queues.max_state_bytes", size(4 * KIB, 24 * MIB), "16MiB",
        "Size of each of the 8 partitions of @queues above which no share group can start on a further partition. The ranges of messages in flight may take as much again.",
        CLUSTER.limit();

    TRANSACTIONS_MAX_TIMEOUT: Duration = "transactions.max_timeout", duration(60 * SECOND, 7 * 24 * 3600 * SECOND), "1h",
        "Longest transaction timeout that a producer may ask for.",
        CLUSTER.in_kafka("transaction.max.timeout.ms").limit();
    TRANSACTIONS_FORGET_AFTER: Duration = "transactions.forget_after", duration(60 * SECOND, 3650 * 24 * 3600 * SECOND), "7d",
        "A transactional id that has not been used for this long is deleted.",
        CLUSTER.in_kafka("transactional.id.expiration.ms").lowering("deletes the transactional ids that have been idle for longer");
    TRANSACTIONS_MAX_STATE_BYTES: u64 = "transactions.max_state_bytes", size(4 * KIB, 48 * MIB), "24MiB",
        "Size of each of the 8 partitions of @transactions above which a new transactional id evicts finished single-use ids, or is refused if there are none.",
        CLUSTER.lowering("may delete finished single-use transactional ids");

    CLUSTER_MAX_VERSION: u64 = "cluster.max_version", integer(0, 1_000_000), "0",
        "Highest logical version that this node accepts, at least 7; 0 is the newest that its binary supports. The cluster stays at the lowest limit of its nodes, which keeps a rollback possible.";

    TOPICS_RAISE_TWO_REPLICAS: bool = "topics.raise_two_replicas", BOOLEAN, "false",
        "Whether a new topic that asks for two replicas, which survive no failure, gets three if the cluster has three nodes. Unless this is set, only a topic that is created through Kafka does, since its client gets no warning.",
        CLUSTER;
    TOPICS_MIN_REPLICATION: u64 = "topics.min_replication", integer(1, 1023), "1",
        "Fewest replicas with which a client can create a topic, or to which it can reduce one.",
        CLUSTER.limit();
    TOPICS_DEFAULT_RETENTION: Option<Duration> = "topics.default_retention", optional_duration(SECOND, 36_500 * 24 * 3600 * SECOND), "",
        "The retention_ms of a new topic that sets none. Copied into a topic at creation, as are the next two, so a change deletes nothing. Default: unlimited.",
        CLUSTER.in_kafka("log.retention.ms").limit();
    TOPICS_DEFAULT_RETENTION_BYTES: Option<u64> = "topics.default_retention_bytes", optional_size(64 * KIB, 1 << 60), "",
        "The retention_bytes of a new topic that sets none. Default: unlimited.",
        CLUSTER.in_kafka("log.retention.bytes").limit();
    TOPICS_DEFAULT_CLEANUP_POLICY: Option<String> = "topics.default_cleanup_policy", choice(&["delete", "compact", "compact,delete"]), "delete",
        "The cleanup_policy of a new topic that sets none.",
        CLUSTER.in_kafka("log.cleanup.policy");

    BALANCE_LEADERS: bool = "balance.leaders", BOOLEAN, "true",
        "Whether this node transfers leadership to even out the number of partitions that each node leads.";
    BALANCE_INTERVAL: Duration = "balance.interval", duration(100 * MS, 3600 * SECOND), "10s",
        "Interval between leader balance checks. A node receives leaders once it has been healthy for two checks in a row.";

    TLS_CERT: Option<String> = "tls.cert", TEXT, "",
        "PEM file with this node's certificate, followed by any intermediates. Turns TLS on. All TLS files are reloaded when they change.";
    TLS_KEY: Option<String> = "tls.key", TEXT, "",
        "PEM file with the unencrypted private key of tls.cert.";
    TLS_CA: Option<String> = "tls.ca", TEXT, "",
        "PEM file with the CA certificates that sign those of clients, and of nodes unless tls.peer_ca is set.",
        COMPARED;
    TLS_CRL: Option<String> = "tls.crl", TEXT, "",
        "File with the revocation lists of the CAs in tls.ca, in PEM or DER.";
    TLS_PEER_CERT: Option<String> = "tls.peer_cert", TEXT, "",
        "Replaces tls.cert between nodes.";
    TLS_PEER_KEY: Option<String> = "tls.peer_key", TEXT, "",
        "PEM file with the unencrypted private key of tls.peer_cert.";
    TLS_PEER_CA: Option<String> = "tls.peer_ca", TEXT, "",
        "Replaces tls.ca between nodes. tls.ca is then needed only for client certificates.",
        COMPARED;
    TLS_PEER_CRL: Option<String> = "tls.peer_crl", TEXT, "",
        "Replaces tls.crl between nodes.";
    TLS_PEER_NAME: Option<String> = "tls.peer_name", TEXT, "",
        "Lets nodes share a certificate: one that lists exactly this DNS name, which may be a wildcard, can act as any node. Default: each node's certificate names its id.";
    TLS_MODE: Option<String> = "tls.mode", MODES, "",
        "TLS on all ports; optional accepts plaintext too, for a rolling move. Default: required if tls.cert is set.",
        COMPARED;
    TLS_CLIENT: Option<String> = "tls.client", MODES, "",
        "Overrides tls.mode for the gRPC listeners.",
        COMPARED;
    TLS_KAFKA: Option<String> = "tls.kafka", MODES, "",
        "Overrides tls.mode for the Kafka listeners.",
        COMPARED;
    TLS_HTTP: Option<String> = "tls.http", MODES, "",
        "Overrides tls.mode for the console, metrics and health checks.",
        COMPARED;
    TLS_PEER: Option<String> = "tls.peer", MODES, "",
        "Overrides tls.mode between nodes. With logins and without tls.cert, a peer port beyond loopback needs off here.",
        COMPARED;

    AUTH_REQUIRED: bool = "auth.required", BOOLEAN, "false",
        "Whether clients must authenticate. Rights and quotas apply only then, except for Kafka ACLs that deny. A node that listens beyond loopback must set it, to true or false.",
        CLUSTER;
    AUTH_ADMINS: Option<String> = "auth.admins", TEXT, "admin",
        "Comma-separated users who have every right and need no user record.",
        CLUSTER;
    AUTH_ADMIN_PASSWORD_FILE: Option<String> = "auth.admin_password_file", TEXT, "",
        "File with the password of the first of this node's own auth.admins, read at start. Not needed if that user has a client certificate.";
    AUTH_MAX_STALENESS: Duration = "auth.max_staleness", duration(2 * SECOND, 86_400 * SECOND), "",
        "How long a node that can't reach the controller goes on serving stored users, whose rights may have been revoked. Default: without limit.",
        COMPARED;
    AUTH_OIDC_ISSUER: Option<String> = "auth.oidc_issuer", TEXT, "",
        "URL of an OpenID Connect provider, exactly as in the iss claim of its tokens. Turns single sign-on on.",
        COMPARED;
    AUTH_OIDC_AUDIENCE: Option<String> = "auth.oidc_audience", TEXT, "",
        "Comma-separated names, one of which must be in a token's audience claim. Required with auth.oidc_issuer.",
        COMPARED;
    AUTH_OIDC_AUDIENCE_CLAIM: Option<String> = "auth.oidc_audience_claim", TEXT, "aud",
        "The claim that names a token's audience. Cognito's access tokens have client_id instead.",
        COMPARED;
    AUTH_OIDC_USER_CLAIM: Option<String> = "auth.oidc_user_claim", TEXT, "sub",
        "The claim that names a token's user, who is oidc: followed by its value.",
        COMPARED;
    AUTH_OIDC_USERS: Option<String> = "auth.oidc_users", TEXT, "",
        "Comma-separated values of that claim, each with at most one *, whose users get what ACLs allow User:*. A lone * is everyone who has a token. Default: only those with a user record.",
        CLUSTER;
    AUTH_OIDC_JWKS_URL: Option<String> = "auth.oidc_jwks_url", TEXT, "",
        "URL of the provider's keys. Default: the one that the issuer's discovery document names.";
    AUTH_OIDC_JWKS_FILE: Option<String> = "auth.oidc_jwks_file", TEXT, "",
        "File with the provider's keys as a JWK set, instead of a URL. It is read again as they would be fetched.";
    AUTH_OIDC_BEARER_FILE: Option<String> = "auth.oidc_bearer_file", TEXT, "",
        "File with a bearer token for the provider's discovery document and keys, as Kubernetes requires. It is read for each request.";
    AUTH_OIDC_CA: Option<String> = "auth.oidc_ca", TEXT, "",
        "PEM file with the CAs of the provider's HTTPS certificate. Default: the system's.";
    AUTH_OIDC_REFRESH: Duration = "auth.oidc_refresh", duration(2 * SECOND, 86_400 * SECOND), "5m",
        "Interval between fetches of the provider's keys, and so how long a withdrawn key is still accepted. A new key is fetched on first use.";

    MIRROR_SOURCES_DIR: Option<String> = "mirror.sources_dir", TEXT, "",
        "Directory with a file NAME.toml for each source of a link that needs TLS or a login. Every node needs the same files.",
        COMPARED;
    MIRROR_INTERVAL: Duration = "mirror.interval", duration(SECOND / 10, 3600 * SECOND), "10s",
        "How often a link looks for new topics, partitions and configs at its source, and copies group offsets.";

    CONSOLE_ENABLED: bool = "console.enabled", BOOLEAN, "true",
        "Whether the HTTP port serves the web console.";
    CONSOLE_MESSAGES: bool = "console.messages", BOOLEAN, "false",
        "Whether the console shows messages. Without auth.required, anyone who reaches the HTTP port can then read them.";
    CONSOLE_ACTIONS: bool = "console.actions", BOOLEAN, "false",
        "Whether the console produces messages, and changes topics, consumer groups and rights. Without auth.required, anyone who reaches the HTTP port can then do so.";
    CONSOLE_HOSTS: Option<String> = "console.hosts", TEXT, "",
        "Comma-separated host names, without ports, at which the console and the schema registry answer besides localhost and IP addresses. Guards against DNS rebinding; ignored with auth.required.";
    CONSOLE_REGISTRY_URL: Option<String> = "console.registry_url", TEXT, "",
        "URL of another schema registry, with which the console decodes and encodes records. Default: the cluster's own.";
    CONSOLE_REGISTRY_CREDENTIALS_FILE: Option<String> = "console.registry_credentials_file", TEXT, "",
        "File with USER:PASSWORD or a bearer token for console.registry_url.";
    CONSOLE_REGISTRY_CA: Option<String> = "console.registry_ca", TEXT, "",
        "PEM file with the CAs of the HTTPS certificate of console.registry_url. Default: the system's.";

    SHUTDOWN_GRACE: Duration = "shutdown.grace", duration(0, 600 * SECOND), "10s",
        "How long calls in flight may take to finish at shutdown.";
}
