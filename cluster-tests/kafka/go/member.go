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
	"github.com/twmb/franz-go/pkg/kmsg"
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
		kgo.WithLogger(kgo.BasicLogger(os.Stderr, kgo.LogLevelInfo, nil)), kgo.ServerSideBalancer(), kgo.BlockRebalanceOnPoll(),
		kgo.OnPartitionsAssigned(on("assigned")), kgo.OnPartitionsRevoked(on("revoked")), kgo.OnPartitionsLost(on("lost")))
	check(err)
	defer client.Close()
	running, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	go followCoordinator(running, client, group)
	for running.Err() == nil {
		fetches := client.PollFetches(running)
		fetches.EachError(func(_ string, _ int32, err error) { log.Print(err) })
		fetches.EachRecord(func(record *kgo.Record) { report("read", record.Partition, record.Offset) })
		client.AllowRebalance()
	}
}

// followCoordinator keeps asking for the group's offsets. franz-go's heartbeats dial a dead coordinator until another request
// fails there, and a member with nothing to commit sends none.
func followCoordinator(ctx context.Context, client *kgo.Client, group string) {
	for range time.Tick(time.Second) {
		request := kmsg.NewPtrOffsetFetchRequest()
		request.Group = group
		if _, err := request.RequestWith(ctx, client); err != nil {
			log.Print(err)
		}
	}
}
