package main

import (
	"context"

	"github.com/segmentio/kafka-go"
)

// commitWithKafkaGo commits an offset of partition 0. kafka-go always sends leader epoch 0 with it.
func commitWithKafkaGo(brokers []string, topic, group string, offset int) {
	client := kafka.Client{Addr: kafka.TCP(brokers...)}
	response, err := client.OffsetCommit(context.Background(), &kafka.OffsetCommitRequest{
		GroupID:      group,
		GenerationID: -1,
		Topics:       map[string][]kafka.OffsetCommit{topic: {{Offset: int64(offset)}}},
	})
	check(err)
	check(response.Topics[topic][0].Error)
}
