package main

import (
	"context"
	"log"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const workers = 16

// queue writes a backlog of 100-byte records to one partition, in batches of Java's default size. The members of a share group
// then accept them all. The time runs from their first poll until the last acceptance is confirmed.
func queue(records float64, measure func(cluster, figures, func() int), opts ...kgo.Opt) workload {
	return func(c cluster, scale float64) figures {
		n, pool := max(int(records*scale), 1), random(100)
		topic, drop := c.topic(1)
		defer drop()
		writer := c.client(kgo.ProducerLinger(5*time.Millisecond), kgo.ProducerBatchMaxBytes(16<<10))
		defer writer.Close()
		// The topic has one record already.
		for i := range n - 1 {
			writer.Produce(ctx, &kgo.Record{Topic: topic, Value: pool[i%len(pool)]}, mustDeliver)
		}
		must(writer.Flush(ctx))
		startAtEarliest(writer, topic)

		var members [workers]*kgo.Client
		for i := range members {
			members[i] = c.shareMember(topic, topic, opts...)
		}
		defer inParallel(workers, func(i int) { members[i].Close() })
		awaitAssignments(writer, topic)

		f := figures{}
		measure(c, f, func() int { acceptAll(members, n); return n })
		return f
	}
}

// shareMember fetches only when it polls, like Java's consumer. An acknowledgement that fails ends the run.
func (c cluster) shareMember(group, topic string, opts ...kgo.Opt) *kgo.Client {
	common := []kgo.Opt{kgo.ShareGroup(group), kgo.ConsumeTopics(topic), kgo.MaxConcurrentFetches(0), kgo.FetchMaxWait(100 * time.Millisecond),
		kgo.ShareAckCallback(func(_ *kgo.Client, results kgo.ShareAckResults) { must(results.Error()) })}
	return c.client(append(common, opts...)...)
}

// shareWorker is a member that gets one record in each fetch. The next fetch carries its acceptance.
type shareWorker struct{ member *kgo.Client }

func (w shareWorker) next() (uint64, bool) {
	w.member.MarkAcks(kgo.AckAccept)
	limited, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	fetches := w.member.PollFetches(limited)
	if limited.Err() != nil {
		return 0, false
	}
	must(fetches.Err())
	records := fetches.Records()
	if len(records) > 1 {
		log.Fatalf("a fetch of one record got %d", len(records))
	}
	if len(records) == 0 {
		return 0, false
	}
	return uint64(records[0].Offset), true
}

func (w shareWorker) accept() {
	w.member.MarkAcks(kgo.AckAccept)
	must(w.member.FlushAcks(ctx))
}

func (w shareWorker) close() { w.member.Close() }

func (c cluster) measureWithMemory(f figures, work func() int) {
	f["server memory growth MiB"] = float64(c.memoryGrowth(func() { c.measure(f, "", work, 0) })) / (1 << 20)
}

// acceptAll fails if a record is delivered twice.
func acceptAll(members [workers]*kgo.Client, n int) {
	running, stop := context.WithCancel(ctx)
	defer stop()
	delivered := make([]atomic.Bool, n)
	var count atomic.Int64
	inParallel(workers, func(i int) {
		for running.Err() == nil {
			fetches := members[i].PollFetches(running)
			if running.Err() == nil {
				must(fetches.Err())
			}
			fetches.EachRecord(func(r *kgo.Record) {
				if delivered[r.Offset].Swap(true) {
					log.Fatalf("offset %d came again", r.Offset)
				}
			})
			members[i].MarkAcks(kgo.AckAccept)
			if count.Add(int64(fetches.NumRecords())) == int64(n) {
				stop()
			}
		}
		must(members[i].FlushAcks(ctx))
	})
}

func startAtEarliest(client *kgo.Client, group string) {
	configureGroup(client, group, "share.auto.offset.reset", "earliest")
}

func configureGroup(client *kgo.Client, group, name, value string) {
	request := kmsg.NewPtrIncrementalAlterConfigsRequest()
	request.Resources = []kmsg.IncrementalAlterConfigsRequestResource{{
		ResourceType: kmsg.ConfigResourceTypeGroupConfig,
		ResourceName: group,
		Configs:      []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: name, Value: &value}},
	}}
	response, err := request.RequestWith(ctx, client)
	must(err)
	if code := response.Resources[0].ErrorCode; code != 0 {
		log.Fatalf("setting %s: error %d", name, code)
	}
}

func awaitAssignments(client *kgo.Client, group string) {
	for end := time.Now().Add(2 * time.Minute); ; time.Sleep(200 * time.Millisecond) {
		groups, err := kadm.NewClient(client).DescribeShareGroups(ctx, group)
		assigned := 0
		for _, member := range groups[group].Members {
			assigned += len(member.Assignment)
		}
		if assigned == workers {
			return
		}
		if time.Now().After(end) {
			log.Fatalf("%d of %d members have the partition; last error: %v", assigned, workers, err)
		}
	}
}
