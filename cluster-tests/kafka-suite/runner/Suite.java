package runner;

import java.util.List;
import java.util.Locale;
import java.util.stream.Stream;

/** The classes of Kafka's tests that run here. */
enum Suite {
    API("4.4.0", "kafka.api.PlaintextAdminIntegrationTest", "kafka.api.PlaintextProducerSendTest",
            "kafka.api.PlaintextConsumerAssignorsTest"),
    REQUESTS("4.4.0",
            "kafka.server.ConsumerGroupDescribeRequestTest",
            "kafka.server.ConsumerGroupHeartbeatRequestTest",
            "kafka.server.ConsumerProtocolMigrationTest",
            "kafka.server.DeleteGroupsRequestTest",
            "kafka.server.DeleteRecordsRequestTest",
            "kafka.server.DeleteTopicsRequestTest",
            "kafka.server.DescribeGroupsRequestTest",
            "kafka.server.FetchRequestTest",
            "kafka.server.HeartbeatRequestTest",
            "kafka.server.JoinGroupRequestTest",
            "kafka.server.LeaveGroupRequestTest",
            "kafka.server.ListGroupsRequestTest",
            "kafka.server.ListOffsetsRequestTest",
            "kafka.server.OffsetCommitRequestTest",
            "kafka.server.OffsetDeleteRequestTest",
            "kafka.server.OffsetFetchRequestTest",
            "kafka.server.OffsetsForLeaderEpochRequestTest",
            "kafka.server.ShareFetchAcknowledgeRequestTest",
            "kafka.server.ShareGroupDescribeRequestTest",
            "kafka.server.ShareGroupHeartbeatRequestTest",
            "kafka.server.SyncGroupRequestTest",
            "kafka.server.TxnOffsetCommitRequestTest",
            "kafka.server.WriteTxnMarkersRequestTest",
            "org.apache.kafka.server.LogOffsetTest",
            "org.apache.kafka.server.MetadataRequestTest",
            "org.apache.kafka.server.requests.ProduceRequestTest"),
    TOOLS("4.4.0",
            "org.apache.kafka.tools.DeleteRecordsCommandTest",
            "org.apache.kafka.tools.GetOffsetShellTest",
            "org.apache.kafka.tools.LeaderElectionCommandTest",
            "org.apache.kafka.tools.LogDirsCommandTest",
            "org.apache.kafka.tools.TopicCommandTest",
            "org.apache.kafka.tools.consumer.ConsoleConsumerTest",
            "org.apache.kafka.tools.consumer.group.DeleteConsumerGroupsTest",
            "org.apache.kafka.tools.consumer.group.DeleteOffsetsConsumerGroupCommandIntegrationTest",
            "org.apache.kafka.tools.consumer.group.DescribeConsumerGroupTest",
            "org.apache.kafka.tools.consumer.group.ListConsumerGroupTest",
            "org.apache.kafka.tools.consumer.group.ResetConsumerGroupOffsetTest",
            "org.apache.kafka.tools.reassign.ReassignPartitionsCommandTest"),
    /** The jars of 4.4.0 lack this class. */
    TRANSACTIONS("4.1.1", "kafka.api.TransactionsTest"),
    AUTHORIZER("4.4.0", "kafka.api.AuthorizerIntegrationTest");

    final String kafkaVersion;
    final List<String> classes;

    Suite(String kafkaVersion, String... classes) {
        this.kafkaVersion = kafkaVersion;
        this.classes = List.of(classes);
    }

    /** The suite of a test, which is named {@code CLASS.METHOD}, with {@code #N} for one of several invocations. */
    static Suite of(String test) {
        var suffix = "." + test.split("\\.")[0];
        return Stream.of(values())
                .filter(suite -> suite.classes.stream().anyMatch(name -> name.endsWith(suffix)))
                .findFirst()
                .orElseThrow(() -> new IllegalArgumentException("no suite has " + test));
    }

    @Override
    public String toString() {
        return name().toLowerCase(Locale.ROOT);
    }
}
