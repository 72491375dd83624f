package main

import (
	"context"
	"encoding/binary"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// stream is a producer of keyed 1 KiB records, and a consumer on all partitions of their topic.
type stream struct {
	topic          string
	writer, reader *kgo.Client
	values         [][]byte
}

// openStream returns when the consumer has reached the end of every partition.
func (c cluster) openStream(topic string, partitions int, writerOpts ...kgo.Opt) stream {
	s := stream{
		topic:  topic,
		writer: c.client(append([]kgo.Opt{kgo.ProducerLinger(5 * time.Millisecond)}, writerOpts...)...),
		reader: c.client(kgo.ConsumeTopics(topic), kgo.FetchMaxWait(500*time.Millisecond)),
		values: random(1024),
	}
	must(s.writer.ProduceSync(ctx, &kgo.Record{Topic: topic, Value: []byte("x")}).FirstErr())
	for got := 0; got <= partitions; {
		got += poll(s.reader).NumRecords()
	}
	return s
}

func (s stream) close() {
	s.writer.Close()
	s.reader.Close()
}

// send produces n records on a schedule, or fewer if running ends first.
func (s stream) send(running context.Context, began time.Time, n, rate int, delivered func(*kgo.Record, error)) {
	for i := 0; i < n && running.Err() == nil; i++ {
		s.writer.Produce(running, s.recordWhenDue(began, i, rate), delivered)
	}
}

// recordWhenDue waits for the time of record i. Its key is that time since began.
func (s stream) recordWhenDue(began time.Time, i, rate int) *kgo.Record {
	due := time.Duration(i) * time.Second / time.Duration(rate)
	time.Sleep(time.Until(began.Add(due)))
	return &kgo.Record{Topic: s.topic, Key: binary.BigEndian.AppendUint64(nil, uint64(due)), Value: s.values[i%len(s.values)]}
}

// receive polls once, and returns how long after its scheduled time each record arrived.
func (s stream) receive(began time.Time) (latencies []time.Duration) {
	poll(s.reader).EachRecord(func(r *kgo.Record) {
		latencies = append(latencies, time.Since(began)-time.Duration(binary.BigEndian.Uint64(r.Key)))
	})
	return latencies
}

// measureStream adds the figures of an open loop to f. Latency runs from the scheduled time until the consumer has the record.
func (c cluster) measureStream(f figures, s stream, rate int, duration time.Duration) {
	n := int(duration.Seconds()) * rate
	c.measure(f, "", func() int {
		began := time.Now()
		go s.send(ctx, began, n, rate, mustDeliver)
		var latencies []time.Duration
		for len(latencies) < n {
			latencies = append(latencies, s.receive(began)...)
		}
		must(s.writer.Flush(ctx))
		f.addPercentiles("", latencies)
		return n
	}, 0)
}

func steady(partitions, rate int) workload {
	return func(c cluster, _ float64) figures {
		topic, drop := c.topic(partitions)
		defer drop()
		s := c.openStream(topic, partitions)
		defer s.close()
		f := figures{}
		c.measureStream(f, s, rate, 2**length)
		return f
	}
}

// fanOut is light-12 with 16 consumers, each on all partitions. One of them is timed.
func fanOut(c cluster, _ float64) figures {
	topic, drop := c.topic(smallPartitions)
	defer drop()
	for range 15 {
		reader := c.client(kgo.ConsumeTopics(topic), kgo.FetchMaxWait(500*time.Millisecond))
		defer reader.Close()
		poll(reader)
		go func() {
			for fetches := reader.PollFetches(ctx); !fetches.IsClientClosed(); fetches = reader.PollFetches(ctx) {
				must(fetches.Err())
			}
		}()
	}
	s, f := c.openStream(topic, smallPartitions), figures{}
	defer s.close()
	c.measureStream(f, s, 300, 2**length)
	return f
}

// curve is a steady load over 12 partitions at rising rates. A figure starts with its offered rate.
func curve(c cluster, _ float64) figures {
	const partitions = 12
	topic, drop := c.topic(partitions)
	defer drop()
	s := c.openStream(topic, partitions)
	defer s.close()
	all := figures{}
	for _, rate := range []int{500, 2000, 8000, 32000} {
		f := figures{}
		c.measureStream(f, s, rate, *length)
		for name, value := range f {
			all[fmt.Sprint(rate, ": ", name)] = value
		}
	}
	return all
}
