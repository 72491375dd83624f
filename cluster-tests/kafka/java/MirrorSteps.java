import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.Collections;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Random;
import java.util.Set;
import java.util.StringJoiner;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.Collectors;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.GroupListing;
import org.apache.kafka.clients.admin.ListShareGroupOffsetsSpec;
import org.apache.kafka.clients.admin.ListTopicsOptions;
import org.apache.kafka.clients.admin.NewPartitions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.RecordsToDelete;
import org.apache.kafka.clients.admin.RemoveMembersFromConsumerGroupOptions;
import org.apache.kafka.clients.admin.ScramCredentialInfo;
import org.apache.kafka.clients.admin.ScramMechanism;
import org.apache.kafka.clients.admin.UserScramCredentialUpsertion;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.Node;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.acl.AccessControlEntry;
import org.apache.kafka.common.acl.AclBinding;
import org.apache.kafka.common.acl.AclOperation;
import org.apache.kafka.common.acl.AclPermissionType;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.errors.RetriableException;
import org.apache.kafka.common.errors.TimeoutException;
import org.apache.kafka.common.quota.ClientQuotaAlteration;
import org.apache.kafka.common.quota.ClientQuotaEntity;
import org.apache.kafka.common.resource.PatternType;
import org.apache.kafka.common.resource.ResourcePattern;
import org.apache.kafka.common.resource.ResourceType;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Prepares, loads and reads the clusters of a mirror's tests. The README describes its steps. */
record MirrorSteps(String bootstrap, Admin admin) {
    private static final List<String> CODECS = List.of("none", "gzip", "snappy", "lz4", "zstd");
    private static final Set<String> REPEATABLE = Set.of("commit", "forget", "dissolve", "positions", "trim", "settle");
    private static final Duration PATIENCE = Duration.ofMinutes(3);
    /** The producers with an open transaction, by transactional id. */
    private static final Map<String, KafkaProducer<String, String>> OPEN = new HashMap<>();

    public static void main(String[] args) throws Exception {
        try (var admin = Admin.create(Client.config(args[0]))) {
            var steps = new MirrorSteps(args[0], admin);
            var input = new BufferedReader(new InputStreamReader(System.in, UTF_8));
            for (var line = input.readLine(); line != null; line = input.readLine()) {
                steps.runPatiently(line.trim().split(" +"));
            }
        }
    }

    /** Among several brokers, one may not know a new topic yet, or be gone. */
    private void runPatiently(String[] words) throws Exception {
        long deadline = System.nanoTime() + PATIENCE.toNanos();
        while (true) {
            try {
                run(words);
                return;
            } catch (ExecutionException error) {
                if (!REPEATABLE.contains(words[0]) || !(error.getCause() instanceof RetriableException) || System.nanoTime() > deadline) {
                    throw error;
                }
                Thread.sleep(200);
            }
        }
    }

    private void run(String[] words) throws Exception {
        var name = words[1];
        switch (words[0]) {
            case "create" -> {
                var topic = new NewTopic(name, Integer.parseInt(words[2]), Short.parseShort(words[3]));
                admin.createTopics(List.of(topic.configs(pairs(words, 4)))).all().get();
            }
            case "place" -> {
                var topic = new NewTopic(name, Map.of(0, brokers(words[2])));
                admin.createTopics(List.of(topic.configs(pairs(words, 3)))).all().get();
            }
            case "settle" -> settle(Set.copyOf(brokers(name)));
            case "delete" -> admin.deleteTopics(List.of(name)).all().get();
            case "grow" -> admin.createPartitions(Map.of(name, NewPartitions.increaseTo(Integer.parseInt(words[2])))).all().get();
            case "set" -> {
                var changes = pairs(words, 2).entrySet().stream()
                        .map(one -> new AlterConfigOp(new ConfigEntry(one.getKey(), one.getValue()), AlterConfigOp.OpType.SET));
                admin.incrementalAlterConfigs(Map.of(new ConfigResource(ConfigResource.Type.TOPIC, name), changes.toList())).all().get();
            }
            case "trim" -> {
                var before = RecordsToDelete.beforeOffset(Long.parseLong(words[2]));
                admin.deleteRecords(Map.of(new TopicPartition(name, 0), before)).all().get();
            }
            case "commit" -> commit(name, new TopicPartition(words[2], words.length > 4 ? Integer.parseInt(words[4]) : 0), Long.parseLong(words[3]));
            case "forget" -> forget(name, words[2]);
            case "dissolve" -> {
                var known = groups(name);
                (isQueue(name) ? admin.deleteShareGroups(known).all() : admin.deleteConsumerGroups(known).all()).get();
            }
            case "positions" -> {
                for (var group : groups(name)) {
                    positions(group).forEach((at, offset) -> System.out.println(group + " " + at.topic() + " " + at.partition() + " " + offset));
                }
            }
            case "batches" -> {
                int count = Integer.parseInt(words[3]);
                // A broker takes a connection's requests one by one, so thousands must not each wait for the followers.
                var acks = count > 1000 ? "1" : "all";
                try (var producer = producer(Map.of("batch.size", "0", "linger.ms", "0", "acks", acks, "delivery.timeout.ms", "600000"))) {
                    send(producer, new TopicPartition(name, Integer.parseInt(words[2])), count);
                }
            }
            case "hurry" -> {
                try (var producer = producer(Map.of("acks", "1", "enable.idempotence", "false"))) {
                    send(producer, new TopicPartition(name, 0), Integer.parseInt(words[2]));
                }
            }
            case "bulk" -> {
                try (var producer = producer(Map.of("linger.ms", "0"))) {
                    for (int left = Integer.parseInt(words[2]); left > 0; left--) {
                        producer.send(new ProducerRecord<>(name, 0, "k", "x".repeat(Integer.parseInt(words[3])))).get();
                    }
                }
            }
            case "begin" -> {
                var id = words.length > 3 ? words[3] : name;
                var producer = producer(Map.of("transactional.id", id, "transaction.timeout.ms", words[2]));
                producer.initTransactions();
                producer.beginTransaction();
                send(producer, new TopicPartition(name, 0), 3);
                OPEN.put(id, producer);
            }
            case "end" -> {
                try (var producer = OPEN.remove(name)) {
                    if (words[2].equals("commit")) {
                        producer.commitTransaction();
                    } else {
                        producer.abortTransaction();
                    }
                }
            }
            case "say" -> System.out.println(name);
            case "evict" -> admin.removeMembersFromConsumerGroup(name, new RemoveMembersFromConsumerGroupOptions()).all().get();
            case "user" -> {
                var mechanism = new ScramCredentialInfo(ScramMechanism.fromMechanismName(words[2]), 4096);
                admin.alterUserScramCredentials(List.of(new UserScramCredentialUpsertion(name, mechanism, words[3]))).all().get();
            }
            case "allow", "deny" -> {
                var entry = new AccessControlEntry(name, "*", AclOperation.fromString(words[2]), AclPermissionType.fromString(words[0]));
                var resource = new ResourcePattern(ResourceType.fromString(words[3]), words[4], PatternType.LITERAL);
                admin.createAcls(List.of(new AclBinding(resource, entry))).all().get();
            }
            case "quota" -> {
                var everyone = new ClientQuotaEntity(Collections.singletonMap(ClientQuotaEntity.USER, null));
                var rate = new ClientQuotaAlteration.Op("consumer_byte_rate", Double.valueOf(name));
                admin.alterClientQuotas(List.of(new ClientQuotaAlteration(everyone, List.of(rate)))).all().get();
            }
            case "write" -> write(name, Integer.parseInt(words[2]));
            case "load" -> load(Arrays.asList(words).subList(1, words.length));
            case "dump" -> dump(bootstrap, Arrays.asList(words).subList(1, words.length));
            case "dump-at" -> dump(name, Arrays.asList(words).subList(2, words.length));
            case "lag" -> lag(name, words[2], Integer.parseInt(words[3]), Integer.parseInt(words[4]));
            default -> throw new IllegalArgumentException(words[0]);
        }
    }

    private static List<Integer> brokers(String ids) {
        return Arrays.stream(ids.split(",")).map(Integer::valueOf).toList();
    }

    private static Set<Integer> ids(Collection<Node> nodes) {
        return nodes.stream().map(Node::id).collect(Collectors.toSet());
    }

    /** Fails with a retriable error unless just these brokers run, and just their replicas are in sync. */
    private void settle(Set<Integer> running) throws Exception {
        var brokers = ids(admin.describeCluster().nodes().get());
        var problem = brokers.equals(running) ? null : "the brokers are " + brokers;
        var names = admin.listTopics(new ListTopicsOptions().listInternal(true)).names().get();
        for (var topic : admin.describeTopics(names).allTopicNames().get().values()) {
            for (var partition : topic.partitions()) {
                var due = new HashSet<>(ids(partition.replicas()));
                due.retainAll(running);
                var leader = partition.leader();
                if (!due.isEmpty() && (!due.equals(ids(partition.isr())) || leader == null || !due.contains(leader.id()))) {
                    problem = topic.name() + " has " + partition;
                }
            }
        }
        if (problem != null) {
            throw new ExecutionException(new TimeoutException(problem));
        }
    }

    private static boolean isQueue(String group) {
        return group.endsWith("queue");
    }

    private List<String> groups(String prefix) throws Exception {
        return admin.listGroups().all().get().stream().map(GroupListing::groupId).filter(group -> group.startsWith(prefix)).toList();
    }

    private Map<TopicPartition, Long> positions(String group) throws Exception {
        var positions = new HashMap<TopicPartition, Long>();
        if (isQueue(group)) {
            admin.listShareGroupOffsets(Map.of(group, new ListShareGroupOffsetsSpec())).all().get().get(group)
                    .forEach((at, info) -> positions.put(at, info == null ? -1 : info.startOffset()));
        } else {
            admin.listConsumerGroupOffsets(group).all().get().get(group).forEach((at, info) -> positions.put(at, info.offset()));
        }
        positions.values().removeIf(offset -> offset < 0);
        return positions;
    }

    private void commit(String group, TopicPartition partition, long offset) throws Exception {
        if (isQueue(group)) {
            admin.alterShareGroupOffsets(group, Map.of(partition, offset)).all().get();
        } else {
            admin.alterConsumerGroupOffsets(group, Map.of(partition, new OffsetAndMetadata(offset, "from the source"))).all().get();
        }
    }

    private void forget(String group, String topic) throws Exception {
        for (var known : groups(group)) {
            var partitions = positions(known).keySet();
            partitions.removeIf(at -> !at.topic().equals(topic));
            if (!partitions.isEmpty()) {
                (isQueue(known) ? admin.deleteShareGroupOffsets(known, Set.of(topic)).all() : admin.deleteConsumerGroupOffsets(known, partitions).all()).get();
            }
        }
    }

    /** Records of ten keys, each of which takes 80 bytes in a batch of its own. */
    private static void send(KafkaProducer<String, String> producer, TopicPartition to, int count) throws Exception {
        var sent = new ArrayList<Future<?>>();
        for (int number = 0; number < count; number++) {
            sent.add(producer.send(new ProducerRecord<>(to.topic(), to.partition(), "k" + number % 10, "%010d".formatted(number))));
            // A new partition may refuse the first batch, and then accept a later one before it.
            sent.get(0).get();
        }
        for (var result : sent) {
            result.get();
        }
    }

    private static Map<String, String> pairs(String[] words, int from) {
        var pairs = new HashMap<String, String>();
        Arrays.stream(words).skip(from).map(word -> word.split("=")).forEach(pair -> pairs.put(pair[0], pair[1]));
        return pairs;
    }

    private KafkaProducer<String, String> producer(Map<String, String> configs) {
        var config = Client.config(bootstrap);
        config.putAll(configs);
        return new KafkaProducer<>(config, new StringSerializer(), new StringSerializer());
    }

    private static KafkaConsumer<String, String> reader(String bootstrap, List<String> topics) {
        var config = Client.config(bootstrap);
        config.putAll(Map.of("isolation.level", "read_committed", "auto.offset.reset", "earliest"));
        var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer());
        var partitions = topics.stream().flatMap(topic -> consumer.partitionsFor(topic).stream());
        consumer.assign(partitions.map(one -> new TopicPartition(one.topic(), one.partition())).toList());
        return consumer;
    }

    private void write(String topic, int count) throws Exception {
        try (var producer = producer(Map.of())) {
            var sent = new ArrayList<Future<?>>();
            for (int number = 0; number < count; number++) {
                sent.add(producer.send(new ProducerRecord<>(topic, "k" + number, "word" + number % 7)));
            }
            for (var result : sent) {
                result.get();
            }
        }
    }

    /** Until SIGTERM. A topic whose name has "transaction" gets committed and aborted transactions, and one that begins with "comp" all codecs. */
    private void load(List<String> topics) throws Exception {
        var stopping = new CompletableFuture<Void>();
        var writers = new ArrayList<Thread>();
        for (var topic : topics) {
            for (var codec : topic.contains("transaction") ? List.of("none", "lz4") : topic.startsWith("comp") ? CODECS : List.of("none")) {
                writers.add(new Thread(() -> {
                    while (!stopping.isDone()) {
                        try {
                            load(topic, codec, stopping);
                        } catch (KafkaException error) {
                            error.printStackTrace();
                        }
                    }
                }));
            }
        }
        writers.forEach(Thread::start);
        var stopped = new CompletableFuture<Void>();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            stopping.complete(null);
            stopped.join();
        }));
        for (var writer : writers) {
            writer.join();
        }
        stopped.complete(null);
    }

    private void load(String topic, String codec, Future<?> stopping) {
        var configs = new HashMap<>(Map.of("compression.type", codec));
        var isTransactional = topic.contains("transaction");
        if (isTransactional) {
            configs.put("transactional.id", topic + "-" + codec);
        }
        var random = new Random();
        try (var producer = producer(configs)) {
            if (isTransactional) {
                producer.initTransactions();
            }
            while (!stopping.isDone()) {
                if (isTransactional) {
                    producer.beginTransaction();
                }
                for (int left = 1 + random.nextInt(20); left > 0; left--) {
                    var value = random.nextInt(10) == 0 ? null : "value ".repeat(random.nextInt(10)) + random.nextInt();
                    var key = "k" + (random.nextBoolean() ? random.nextInt(20) : random.nextInt(2000));
                    var record = new ProducerRecord<>(topic, null, System.currentTimeMillis() - random.nextInt(100_000), key, value);
                    if (random.nextInt(3) == 0) {
                        record.headers().add("codec", codec.getBytes(UTF_8)).add("null", null).add("codec", new byte[0]);
                    }
                    producer.send(record);
                }
                producer.flush();
                if (isTransactional && random.nextInt(3) == 0) {
                    producer.abortTransaction();
                } else if (isTransactional) {
                    producer.commitTransaction();
                }
                LockSupport.parkNanos(100_000_000);
            }
        }
    }

    private static void dump(String bootstrap, List<String> topics) {
        try (var consumer = reader(bootstrap, topics)) {
            var ends = consumer.endOffsets(consumer.assignment());
            while (ends.entrySet().stream().anyMatch(end -> consumer.position(end.getKey()) < end.getValue())) {
                for (var record : consumer.poll(Duration.ofMillis(200))) {
                    var line = new StringJoiner("\t").add(record.topic()).add("" + record.partition()).add("" + record.offset());
                    line.add(record.key()).add(record.value()).add(record.timestampType() + " " + record.timestamp());
                    record.headers().forEach(one -> line.add(one.key() + "=" + Arrays.toString(one.value())));
                    System.out.println(line);
                }
            }
        }
    }

    /** Prints percentiles of the milliseconds from a send here to its delivery from the mirror. The first five seconds warm up. */
    private void lag(String topic, String mirror, int perSecond, int seconds) {
        int total = perSecond * (seconds + 5);
        var lags = new ArrayList<Long>();
        try (var producer = producer(Map.of()); var consumer = reader(mirror, List.of(topic))) {
            var sender = new Thread(() -> {
                long began = System.nanoTime();
                for (long number = 0; number < total; number++) {
                    LockSupport.parkNanos(began + number * 1_000_000_000 / perSecond - System.nanoTime());
                    producer.send(new ProducerRecord<>(topic, "k" + number, "x".repeat(100)));
                }
            });
            sender.start();
            while (lags.size() < total) {
                consumer.poll(Duration.ofMillis(100)).forEach(record -> lags.add(System.currentTimeMillis() - record.timestamp()));
            }
        }
        var sorted = lags.stream().skip(perSecond * 5L).sorted().toList();
        System.out.printf(Locale.ROOT, "p50 %d ms, p99 %d ms%n", sorted.get(sorted.size() / 2), sorted.get(sorted.size() * 99 / 100));
    }
}
