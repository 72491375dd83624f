package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// member is a member of a group in the consumer protocol. The README describes its arguments and events.
func member(seeds kgo.Opt, topic, group, name, path string) {
	events, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND, 0)
	check(err)
	report := func(event ...any) {
		_, err := fmt.Fprintln(events, append([]any{name}, event...)...)
		check(err)
	}
	on := func(change string) func(context.Context, *kgo.Client, map[string][]int32) {
		return func(ctx context.Context, client *kgo.Client, partitions map[string][]int32) {
			// The callback replaces the default one, which commits.
			if change == "revoked" {
				if err := client.CommitUncommittedOffsets(ctx); err != nil {
					log.Print(err)
				}
			}
			for _, partition := range partitions[topic] {
				report(change, partition)
			}
		}
	}
	client, err := kgo.NewClient(seeds, kgo.ConsumerGroup(group), kgo.ConsumeTopics(topic),
		// Heartbeats go to a dead coordinator until a metadata refresh drops it, with Kafka too.
		kgo.MetadataMinAge(time.Second), kgo.MetadataMaxAge(2*time.Second),
		kgo.WithLogger(kgo.BasicLogger(os.Stderr, kgo.LogLevelInfo, nil)), kgo.ServerSideBalancer(), kgo.BlockRebalanceOnPoll(),
		kgo.OnPartitionsAssigned(on("assigned")), kgo.OnPartitionsRevoked(on("revoked")), kgo.OnPartitionsLost(on("lost")))
	check(err)
	defer client.Close()
	running, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	for running.Err() == nil {
		fetches := client.PollFetches(running)
		fetches.EachError(func(_ string, _ int32, err error) { log.Print(err) })
		fetches.EachRecord(func(record *kgo.Record) { report("read", record.Partition, record.Offset) })
		client.AllowRebalance()
	}
}
