package main

import (
	"context"
	"strconv"

	"github.com/twmb/franz-go/pkg/kgo"
)

// produceAroundPurge sends 2*count numbered records, one at a time. Half-way it purges the topic, which restarts its sequences.
func produceAroundPurge(seeds kgo.Opt, topic string, count int) {
	client, err := kgo.NewClient(seeds)
	check(err)
	defer client.Close()
	for number := 0; number < 2*count; number++ {
		if number == count {
			client.PurgeTopicsFromClient(topic)
		}
		record := kgo.KeyStringRecord("k", strconv.Itoa(number))
		record.Topic = topic
		check(client.ProduceSync(context.Background(), record).FirstErr())
	}
}
