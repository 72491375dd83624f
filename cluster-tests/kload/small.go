package main

import (
	"fmt"
	"math/rand"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

const smallPartitions = 12

// event returns a keyed JSON record of about 138 bytes, as one of 300 a second.
func event(g *rand.Rand, n int) *kgo.Record {
	const format = `{"order_id":%d,"customer":"c-%06d","status":"%s","amount":%d.%02d,"currency":"EUR","items":%d,"updated_at":"%s"}`
	at, customer := time.Unix(1767600000, 0).Add(time.Duration(n)*time.Second/300).UTC(), g.Intn(1e5)
	status := []string{"created", "paid", "shipped", "delivered"}[g.Intn(4)]
	return &kgo.Record{
		Key:       fmt.Appendf(nil, "c-%06d", customer),
		Value:     fmt.Appendf(nil, format, 1e7+n, customer, status, g.Intn(500), g.Intn(100), 1+g.Intn(9), at.Format("2006-01-02T15:04:05.000Z")),
		Timestamp: at,
	}
}

// writeEvents sends n events, each in a batch of its own, to the partitions in turn.
func (c cluster) writeEvents(topic string, partitions, n int) {
	const writers = 12
	inParallel(writers, func(own int) {
		writer := c.client(kgo.ProducerLinger(0), kgo.RecordPartitioner(kgo.ManualPartitioner()))
		defer writer.Close()
		g := rand.New(rand.NewSource(int64(own)))
		for i := own; i < n; i += writers {
			record := event(g, i)
			record.Topic, record.Partition = topic, int32(i%partitions)
			must(writer.ProduceSync(ctx, record).FirstErr())
		}
	})
}

// readRepeatedly reads the topic's first n records, again and again for the length of a workload, and returns how many it read.
func (c cluster) readRepeatedly(f figures, prefix, topic string, n int, opts ...kgo.Opt) (total int) {
	return c.measureRepeatedly(f, prefix, n, func() {
		reader := c.client(append(opts, kgo.ConsumeTopics(topic))...)
		defer reader.Close()
		for got := 0; got < n; {
			got += poll(reader).NumRecords()
		}
	})
}

// closedEvents measures closed files of one-record batches. Imprint reads them back before and after it has compressed them.
func closedEvents(c cluster, scale float64) figures {
	n, before, f := max(int(9e4*scale), smallPartitions), allocated(c.dir), figures{}
	topic, drop := c.topic(smallPartitions)
	defer drop()
	c.writeEvents(topic, smallPartitions, n)
	ends := c.closeSegments(topic, smallPartitions)
	isClosed := func(path string) bool { return strings.HasPrefix(filepath.Base(path), "00000000000000000000.") }
	if c.imprint != nil {
		c.readRepeatedly(f, "read plain: ", topic, n)
		c.imprint.run("topic", "alter", topic, "--set", "compress_history=true")
		c.await("adopted", topic, 200*time.Millisecond, func() bool { return c.hasHistoryUpTo(topic, ends) })
		c.await("compressed", topic, 200*time.Millisecond, func() bool { return c.hasCompressedHistory(topic) })
		// The replicas delete the plain files.
		time.Sleep(time.Second)
		isClosed = func(path string) bool { return filepath.Base(filepath.Dir(path)) == "history" }
	}
	c.readRepeatedly(f, "read: ", topic, n)
	if plain, exists := f["read plain: records/s"]; exists {
		f["read: rate compressed/plain"] = f["read: records/s"] / plain
	}
	syscall.Sync()
	for path, size := range allocated(c.dir).inNewDirectories(before) {
		if isClosed(path) {
			f["disk: allocated bytes/record"] += float64(size) / float64(replicas*n)
		}
	}
	return f
}

// usedReplicas measures what a replica of new Imprint nodes takes after 540 small batches, which its tail cache still holds.
func usedReplicas(c cluster, _ float64) figures {
	const partitions = 100
	if c.imprint == nil {
		return figures{}
	}
	c.replaceNodes()
	topic, drop := c.topic(partitions)
	defer drop()
	perReplica := func() float64 { return (c.residentMiB() - c.imprint.idleMiB) * 1024 / (replicas * partitions) }
	f := figures{"memory: KiB/new replica": perReplica()}
	c.writeEvents(topic, partitions, 540*partitions)
	f["memory: KiB/used replica"] = perReplica()
	return f
}
