// The responses of node/server/src/listener/console. Offsets and node ids are decimal strings.

/** Exact without `missing`. Otherwise a lower bound, or null. */
export type Figure = { value: number | null; missing: string | null };

export interface Responses {
  session: Session;
  cluster: Cluster;
  health: Report;
  topic: Topic;
  verify: Verification[];
  groups: { groups: GroupSummary[]; next: string };
  group: Group | Queue;
  messages: { topic_id: string; partitions: number; reads: (Read | { error: string })[] };
  message: Message;
  /** A partition has either its offsets or a problem. */
  "search-range": { topic_id: string; ranges: { partition: number; from?: string; until?: string; problem?: string }[] };
  node: { not_ready: string; settings: NodeSetting[] };
  "cluster-config": ClusterConfig & { may_configure: boolean };
  transactions: { transactions: Transaction[]; next: string };
  transaction: Transaction;
  mirrors: Link[];
  clients: Clients;
  access: Access;
  /** The hash is empty if there is nothing to tell by. */
  tenants: Tenant[];
  "key-hash": { key_hash: string; partitions: number; key_subject?: string; value_subject?: string };
  subjects: { subjects: SubjectSummary[]; next: string };
  subject: Subject;
  schema: Schema;
}

/** The responses to requests with a body. */
export interface Posts {
  search: {
    next: string;
    bytes: number;
    messages: number;
    open_transaction: boolean;
    matches: Match[];
    unsure: number;
    unsure_why: string;
  };
  /** A review returns the plan, and its confirmation only the offset. */
  produce: { topic_id: string; partition: number; schemas: (number | null)[]; offset: string };
  review: { plan: string; question: string; facts: Fact[]; warnings: string[]; resets: Reset[] };
  confirm: Reset[];
}

export type Fact = { name: string; count: Figure | null; bytes: Figure | null; text: string };

export interface Session {
  /** Null without authentication. */
  user: string | null;
  node: string;
  messages: boolean;
  actions: boolean;
}

export interface Cluster {
  time_ms: number;
  id: string;
  topic_count: number;
  partition_count: number;
  /** The nodes that the sums include. */
  reporting: string[];
  all_report: boolean;
  topics: TopicSummary[];
  lags: { group: string; topics: string[]; lag: Figure; kept: number }[];
  /** Null without `describe` on the cluster. */
  details: Details | null;
}

export interface Details {
  not_ready: string | null;
  controller: string;
  nodes: ClusterNode[];
  joining: string[];
  messages: Figure;
  bytes: Figure;
  moves: number;
  latency_bounds: number[];
}

export interface Finding extends Record<"code" | "text" | "remedy", string> {
  severity: "problem" | "warning" | "risk";
  more: number;
}

export type Report = { problems: string[]; findings: Finding[] };

/** Numbers of partitions. Null if a live node did not reply. */
export type Tenant = {
  prefix: string;
  is_full: boolean;
  bytes: Figure;
  max_bytes: number | null;
  partitions: number;
  max_partitions: number | null;
};

export type Health = { leaderless: number; under_replicated: number } | null;

export interface ClusterNode {
  id: string;
  address: string;
  /** Advertised addresses by listener name. */
  kafka: Record<string, string>;
  version: string;
  rack: string | null;
  alive: boolean;
  drained: boolean;
  leaving: boolean;
  replicas: number;
  leaders: number;
  disk: { state: "enough" | "low" | "full"; free: number; total: number } | null;
  activity: Activity | null;
}

export interface Activity {
  bytes_in: number;
  bytes_out: number;
  messages_in: number;
  commits: number[];
  syncs: number[];
}

export interface TopicSummary {
  name: string;
  internal: boolean;
  may_write: boolean;
  partitions: number;
  replication: number;
  health: Health;
  /** Why it takes no writes. */
  refusal: string | null;
  bytes_in: number;
  bytes_out: number;
  stored_bytes: Figure;
  stored_messages: Figure;
}

export interface Topic extends Record<"messages" | "bytes" | "remote_bytes", Figure> {
  warning: string | null;
  replication: number;
  settings: Record<string, string>;
  /** Null without the right to see settings. */
  effective: TopicSetting[] | null;
  may_configure: boolean;
  may_delete: boolean;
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
  queue: boolean;
}

export interface Group extends Record<"lag" | "oldest_ms", Figure> {
  problems: string[];
  missing: string | null;
  queue: false;
  generation: number;
  coordinator: string;
  may_reset: boolean;
  may_delete: boolean;
  kafka_state: string;
  members: Member[];
  partitions: GroupPartition[];
}

export interface Member {
  lag: Figure;
  id: string;
  static_name: string;
  client: string;
  /** As Kafka writes it: `/10.0.0.1`. Empty if unknown. */
  host: string;
  last_heartbeat_ms: number | null;
}

export interface GroupPartition {
  topic: string;
  partition: number;
  owner: string;
  rebalancing: boolean;
  committed: string | null;
  /** Null while the partition has no leader. */
  end: string | null;
  lag: Figure;
  lag_ms: number | null;
}

export interface Queue extends Record<"backlog" | "in_flight" | "redeliveries" | "blocked" | "kept" | "not_due", Figure> {
  blockers: number;
  /** Null if no message waits or is delayed. */
  next_due_ms: number | null;
  problems: string[];
  missing: string | null;
  queue: true;
  may_reset: boolean;
  may_delete: boolean;
  coordinator: string;
  members: Member[];
  partitions: QueuePartition[];
  /** Null without the right to see the group's configs. */
  settings: {
    lock_ms: number;
    delivery_limit: number;
    max_in_flight: number;
    dead_letter_topic: string;
    drops_exhausted: boolean;
    keeps_rejected: boolean;
    backoff_ms: number[];
    delay_ms: number;
    ordered: boolean;
  } | null;
}

export interface QueuePartition {
  topic: string;
  partition: number;
  /** Null until a worker has asked for the partition. */
  start: string | null;
  /** Also null while the partition has no leader. */
  backlog: number | null;
  in_flight: number;
  redeliveries: number;
  accepted: number;
  rejected: number;
  exhausted: number;
  kept: number;
  first_kept: string | null;
  waiting: number;
  delayed: number | null;
  ordered: boolean;
  blockers: Blocker[];
}

/** An unfinished message that later ones with its key wait for. */
export interface Blocker {
  offset: string;
  blocked: number;
  state: "AVAILABLE" | "IN_FLIGHT" | "WAITING" | "DEAD_LETTER_PENDING";
}

/** The first bytes of something that has `size` bytes. */
export interface Bytes {
  base64: string;
  size: number;
}

/** A key or value. If it names a schema, it has one of the other fields. */
export interface Part extends Bytes {
  decoded?: { json: Bytes; id: number; format: string };
  /** Why not. */
  undecoded?: string;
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
  key: Part | null;
  value: Part;
  tombstone?: boolean;
}

export interface Message extends Preview {
  producer_time_us: number;
  headers: { name: Bytes; kind: string | null; value: Bytes | null }[];
  header_count: number;
}

export interface Filter {
  field: string;
  header: string;
  path: string;
  text: string;
  whole: boolean;
  side: string | null;
  ignore_case: boolean;
}

export interface Match extends Preview {
  /** The name of the header or field that matched. */
  header: Bytes | null;
  /** The value, or that header's, without the bytes far before the match. Null if the key matched. */
  excerpt: (Bytes & { skipped: number }) | null;
}

export interface Reset {
  partition: number;
  from: string | null;
  to: string;
  replayed: number | null;
  skipped: number | null;
  /** Where a time lies by each clock, if that is known. */
  by_server_time: string | null;
  by_record_time: string | null;
  problem: string;
}

export interface TopicSetting {
  name: string;
  kafka: string | null;
  value: string;
  is_set: boolean;
  meaning: string;
}

export interface NodeSetting {
  name: string;
  value: string;
  /** Empty for a default. */
  origin: string;
  meaning: string;
}

export interface ClusterConfig {
  settings: ClusterSetting[];
  may_be_stale: boolean;
}

export interface ClusterSetting {
  name: string;
  kafka: string | null;
  value: string;
  source: "command" | "nodes" | "default" | "earlier" | "highest" | "node";
  /** By node id; empty if all have `value`. */
  node_values: Record<string, string>;
  meaning: string;
}

export interface Transaction {
  id: string;
  state: "EMPTY" | "OPEN" | "COMMITTING" | "ABORTING" | "COMMITTED" | "ABORTED";
  producer_id: string;
  epoch: number;
  timeout_ms: number;
  /** Null once it is complete. */
  open_ms: number | null;
  coordinator: string;
  /** Empty in a list. */
  partitions: { topic: string; partition: number }[];
}

export interface Link {
  name: string;
  source: string;
  topics: string[];
  /** Null before the first checkpoint. */
  checkpoint_age_ms: number | null;
  mirrors: Mirror[];
  hidden_mirrors: number;
  verdict: { findings: Finding[]; omitted: number; lag: Figure | null; lag_age_ms: number | null };
}

export interface Finding {
  code: string;
  subject: string;
  name: string;
  effect: string;
  text: string;
  way_on: string;
  stops: { step: string; waits: boolean; flag: string }[];
}

export interface Mirror {
  topic: string;
  state: "copying" | "mirroring" | "halted" | "sealing" | "promoted";
  partitions: number;
  /** Null once it is promoted. */
  lag: Figure | null;
  lag_ms: number;
  problem: string;
  skipped_records: number;
}

export interface Access {
  superuser: boolean;
  own: Right[];
  /** These two are null without the right to see them. */
  users: User[] | null;
  rights: Right[] | null;
}

export interface User {
  name: string;
  has_password: boolean;
  /** Bytes per second; 0 is unlimited. */
  write_quota: number;
  read_quota: number;
  tokens: { label: string; expires_at_us: number | null }[];
}

/** A grant, or a Kafka ACL. */
export interface Right {
  who: string;
  deny: boolean;
  right: string;
  resource: string;
  name: string;
  prefix: boolean;
  host: string;
  kafka: boolean;
}

export interface SubjectSummary {
  name: string;
  /** The one whose rights it has. */
  topic: string;
  format: string;
  compatibility: string;
  mode: string;
  /** These two leave out soft-deleted versions. */
  count: number;
  latest: SchemaVersion | null;
}

export interface Subject extends SubjectSummary {
  versions: SchemaVersion[];
}

export interface SchemaVersion {
  version: number;
  id: number;
  deleted: boolean;
}

export interface Schema {
  id: number;
  text: string;
  references: { name: string; subject: string; version: number }[];
}

export interface Clients {
  rows: ClientRow[];
  omitted_rows: number;
  total: Record<keyof ClientUsage, Figure>;
  /** The counts are those of this time; with 0, since each connection began. */
  window_ms: number;
  unanswered: { node: number; reason: string; message: string }[];
}

export interface ClientUsage {
  connections: number;
  opened: number;
  requests: number;
  errors: number;
  failed_logins: number;
  throttled: number;
  bytes_in: number;
  bytes_out: number;
  produced_bytes: number;
  consumed_bytes: number;
}

/** What a row sums over is null. */
export interface ClientRow extends ClientUsage {
  node: number | null;
  protocol: string | null;
  user: string | null;
  /** The name of a login that failed. */
  claimed_user: string | null;
  address: string | null;
  client_id: string | null;
  software: string | null;
  topic: string | null;
  ended: boolean;
  age_ms: number;
  idle_ms: number;
  topics_written: string[];
  topics_read: string[];
  groups: string[];
  has_more_names: boolean;
}
