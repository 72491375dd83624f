package main

import "github.com/twmb/franz-go/pkg/kgo"

// commits has the one member of a consumer group commit one offset after another.
func commits(c cluster, _ float64) figures {
	topic, drop := c.topic(1)
	defer drop()
	member := c.client(kgo.ConsumerGroup(topic), kgo.ConsumeTopics(topic), kgo.DisableAutoCommit())
	defer member.Close()
	record, f := poll(member).Records()[0], figures{}
	c.measureRepeatedly(f, "", 1, func() {
		must(member.CommitRecords(ctx, record))
		record.Offset++
	})
	return f
}
