package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sys/unix"
)

const (
	replicas     = 3
	cpuPerRecord = "server µs/record"
	topicPrefix  = "kload-"
	baselineName = "Baseline"
	deletionTime = 2 * time.Second
)

var ctx = context.Background()

type cluster struct {
	name                string
	brokers, tlsBrokers []string
	// options are those of all its clients.
	options []kgo.Opt
	// caFile is set if its clients use TLS.
	caFile string
	// pids changes in place when Imprint's nodes are replaced.
	pids []int
	// dir holds the data directories of all servers, and nothing else.
	dir string
	// imprint is nil for Kafka and NATS.
	imprint *nodes
	// nats has the addresses of NATS's servers, which have no brokers.
	nats []string
}

func parseKafka(text string) (cluster, error) {
	fields := strings.SplitN(text, " ", 4)
	if len(fields) != 4 {
		return cluster{}, errors.New("needs four fields")
	}
	c := cluster{name: "Kafka", brokers: strings.Split(fields[0], ","), tlsBrokers: strings.Split(fields[1], ","), dir: fields[3]}
	for field := range strings.SplitSeq(fields[2], ",") {
		pid, err := strconv.Atoi(field)
		if err != nil {
			return cluster{}, err
		}
		c.pids = append(c.pids, pid)
	}
	return c, nil
}

func (c cluster) client(opts ...kgo.Opt) *kgo.Client {
	base := []kgo.Opt{
		kgo.SeedBrokers(c.brokers...),
		kgo.ProducerBatchCompression(kgo.NoCompression()),
		kgo.MetadataMinAge(200 * time.Millisecond),
	}
	client, err := kgo.NewClient(slices.Concat(base, c.options, opts)...)
	must(err)
	return client
}

func (c cluster) awaitBrokers() {
	for end := time.Now().Add(3 * time.Minute); ; time.Sleep(200 * time.Millisecond) {
		client := c.client()
		m, err := kadm.NewClient(client).BrokerMetadata(ctx)
		client.Close()
		if len(m.Brokers) >= replicas {
			return
		}
		if time.Now().After(end) {
			log.Fatalf("%s has %d of %d brokers; last error: %v", c.name, len(m.Brokers), replicas, err)
		}
	}
}

// deleteLeftovers deletes the topics of an interrupted run from a cluster that outlived it.
func (c cluster) deleteLeftovers() {
	client := c.client()
	defer client.Close()
	topics, err := admin(client).ListTopics(ctx)
	must(err)
	for name := range topics {
		if strings.HasPrefix(name, topicPrefix) {
			deleteTopic(client, name)
		}
	}
}

// admin waits long enough for thousands of partitions.
func admin(client *kgo.Client) *kadm.Client {
	admin := kadm.NewClient(client)
	admin.SetTimeoutMillis(120_000)
	return admin
}

func deleteTopic(client *kgo.Client, name string) {
	_, err := admin(client).DeleteTopic(ctx, name)
	must(err)
	// Deleting the files must not fall into the next measurement.
	time.Sleep(deletionTime)
	syscall.Sync()
}

// topic creates a topic with one record in each partition, so that all have leaders. Settings are NAME=VALUE.
func (c cluster) topic(partitions int, settings ...string) (name string, drop func()) {
	name = fmt.Sprint(topicPrefix, time.Now().UnixNano())
	client := c.client(kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.UnknownTopicRetries(100))
	configs := map[string]*string{}
	for _, setting := range settings {
		name, value, _ := strings.Cut(setting, "=")
		configs[name] = &value
	}
	if *synced {
		configs["flush.messages"] = kadm.StringPtr("1")
	}
	if reply, err := admin(client).CreateTopic(ctx, int32(partitions), replicas, configs, name); err != nil {
		log.Fatalf("%s did not create %d partitions: %v %s", c.name, partitions, err, reply.ErrMessage)
	}
	var first []*kgo.Record
	for p := range partitions {
		first = append(first, &kgo.Record{Topic: name, Partition: int32(p), Value: []byte("x")})
	}
	must(client.ProduceSync(ctx, first...).FirstErr())
	time.Sleep(time.Second)
	return name, func() {
		deleteTopic(client, name)
		client.Close()
	}
}

// cpu is the servers' user and system time. It comes from their CPU clocks, since /proc counts in ticks of 10 ms.
func (c cluster) cpu() (total time.Duration) {
	for _, pid := range c.pids {
		// What clock_getcpuclockid(3) returns.
		clock := int32(^pid<<3 | 2)
		var t unix.Timespec
		if err := unix.ClockGettime(clock, &t); err != nil {
			log.Fatalf("process %d of %s: %v", pid, c.name, err)
		}
		total += time.Duration(t.Nano())
	}
	return total
}

var meeting = make(chan struct{})

// meet waits for the other cluster's workload under -together.
func meet() {
	if *together {
		select {
		case meeting <- struct{}{}:
		case <-meeting:
		}
	}
}

// measure adds the rate and the servers' CPU time of work, which returns its number of records, to f.
// The CPU time per record also covers settle.
func (c cluster) measure(f figures, prefix string, work func() int, settle time.Duration) {
	meet()
	defer meet()
	defer c.startProfiler(cmp.Or(strings.ReplaceAll(strings.TrimSuffix(prefix, ": "), " ", "-"), "load"))()
	before, began := c.cpu(), time.Now()
	records := float64(work())
	took := time.Since(began).Seconds()
	f[prefix+"records/s"], f[prefix+"server cores"] = records/took, (c.cpu()-before).Seconds()/took
	time.Sleep(settle)
	if records > 0 {
		f[prefix+cpuPerRecord] = (c.cpu() - before).Seconds() * 1e6 / records
	}
}

// measureRepeatedly measures work on n records, again and again for the length of a workload, and returns the records of all passes.
func (c cluster) measureRepeatedly(f figures, prefix string, n int, work func()) (total int) {
	c.measure(f, prefix, func() int {
		total = n * len(timeRepeatedly(work))
		return total
	}, 0)
	return total
}

// timeRepeatedly calls work for the length of a workload, and returns how long each call took.
func timeRepeatedly(work func()) (times []time.Duration) {
	for end := time.Now().Add(*length); time.Now().Before(end); {
		at := time.Now()
		work()
		times = append(times, time.Since(at))
	}
	return times
}
