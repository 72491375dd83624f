// The responses of node/src/listener/console. Offsets and node ids are decimal strings.

export interface Responses {
  session: Session;
  cluster: Cluster;
  topic: Topic;
  verify: Verification[];
  groups: { groups: GroupSummary[]; next: string };
  group: Group;
  messages: { partitions: number; reads: (Read | { error: string })[] };
  message: Message;
}

export interface Session {
  /** Null without authentication. */
  user: string | null;
  node: string;
  messages: boolean;
}

export interface Cluster {
  time_ms: number;
  id: string;
  topic_count: number;
  partition_count: number;
  /** The nodes that the sums include. */
  reporting: string[];
  topics: TopicSummary[];
  lags: { group: string; topic: string; lag: number }[];
  /** Null without `describe` on the cluster. */
  details: Details | null;
}

export interface Details {
  not_ready: string | null;
  controller: string;
  nodes: ClusterNode[];
  joining: string[];
  health: Health;
  moves: number;
  latency_bounds: number[];
}

/** Numbers of partitions. Null if a live node did not reply. */
export type Health = { leaderless: number; under_replicated: number } | null;

export interface ClusterNode {
  id: string;
  address: string;
  version: string;
  rack: string | null;
  alive: boolean;
  drained: boolean;
  leaving: boolean;
  replicas: number;
  leaders: number;
  disk: { state: "enough" | "low" | "full"; free: number; total: number; slow: boolean } | null;
  activity: Activity | null;
}

export interface Activity {
  bytes_in: number;
  bytes_out: number;
  messages_in: number;
  commits: number[];
  syncs: number[];
  problems: string[];
}

export interface TopicSummary {
  name: string;
  internal: boolean;
  partitions: number;
  replication: number;
  health: Health;
  bytes_in: number;
  bytes_out: number;
  stored_bytes: number;
  stored_messages: number;
}

export interface Topic {
  replication: number;
  settings: Record<string, string>;
  may_verify: boolean;
  partitions: Partition[];
  moves: Move[];
}

export interface Partition {
  index: number;
  leader: string | null;
  /** Null if no replica is reachable. */
  log: { start: string; end: string; bytes: number } | null;
  /** Null without a leader, or without history. */
  tier: { remote_bytes: number; upload_lag_bytes: number; problem: string } | null;
  replicas: Replica[];
}

export interface Replica {
  node: string;
  /** Null if it is unreachable. */
  lag: string | null;
  in_sync: boolean;
  damaged: boolean;
  error: string;
}

export interface Move {
  partition: number;
  from: string[];
  to: string[];
  state: string;
  blocked_by: string;
  copied_bytes: number;
  total_bytes: number;
}

export interface Verification {
  partition: number;
  equal: boolean;
  incomplete: boolean;
  problem: string;
  bytes: number;
}

export interface GroupSummary {
  name: string;
  members: number;
}

export interface Group {
  generation: number;
  coordinator: string;
  kafka_state: string;
  members: Member[];
  partitions: GroupPartition[];
}

export interface Member {
  id: string;
  static_name: string;
  client: string;
  last_heartbeat_ms: number | null;
}

export interface GroupPartition {
  topic: string;
  partition: number;
  owner: string;
  rebalancing: boolean;
  committed: string | null;
  /** This and the lags are null while the partition has no leader. */
  end: string | null;
  lag: number | null;
  lag_ms: number | null;
}

/** The first bytes of something that has `size` bytes. */
export interface Bytes {
  base64: string;
  size: number;
}

/** Every visible message between `from` and `next`, in a log that is readable between `start` and `end`. */
export interface Read {
  from: string;
  next: string;
  start: string;
  end: string;
  open_transaction: boolean;
  messages: Preview[];
}

export interface Preview {
  offset: string;
  time_us: number;
  key: Bytes | null;
  value: Bytes;
  /** Absent from nodes of earlier releases. */
  tombstone?: boolean;
}

export interface Message extends Preview {
  producer_time_us: number;
  headers: { name: Bytes; kind: string | null; value: Bytes }[];
  header_count: number;
}
