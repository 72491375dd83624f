package main

import (
	"context"
	"errors"
	"fmt"
	"log"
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
)

var ctx = context.Background()

type cluster struct {
	name    string
	brokers []string
	pids    []int
	// dir holds the data directories of all servers, and nothing else.
	dir string
}

func parseCluster(text string) (cluster, error) {
	fields := strings.SplitN(text, " ", 4)
	if len(fields) != 4 {
		return cluster{}, errors.New("needs four fields")
	}
	c := cluster{name: fields[0], brokers: strings.Split(fields[1], ","), dir: fields[3]}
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
	client, err := kgo.NewClient(append(base, opts...)...)
	must(err)
	return client
}

func (c cluster) awaitBrokers() {
	for end := time.Now().Add(3 * time.Minute); ; time.Sleep(time.Second) {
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

// topic creates a topic with one record in each partition, so that all have leaders.
func (c cluster) topic(partitions int) (name string, drop func()) {
	name = fmt.Sprint("kload-", time.Now().UnixNano())
	client := c.client(kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.UnknownTopicRetries(100))
	configs := map[string]*string{}
	if *synced {
		configs["flush.messages"] = kadm.StringPtr("1")
	}
	_, err := kadm.NewClient(client).CreateTopic(ctx, int32(partitions), replicas, configs, name)
	must(err)
	var first []*kgo.Record
	for p := range partitions {
		first = append(first, &kgo.Record{Topic: name, Partition: int32(p), Value: []byte("x")})
	}
	must(client.ProduceSync(ctx, first...).FirstErr())
	time.Sleep(time.Second)
	return name, func() {
		_, err := kadm.NewClient(client).DeleteTopic(ctx, name)
		must(err)
		client.Close()
		// Deleting the files must not fall into the next measurement.
		time.Sleep(2 * time.Second)
		syscall.Sync()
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

// measure adds the rate and the servers' CPU time of work, which returns its number of records, to f.
// The CPU time also covers settle.
func (c cluster) measure(f figures, prefix string, work func() int, settle time.Duration) {
	before, began := c.cpu(), time.Now()
	records := float64(work())
	f[prefix+"records/s"] = records / time.Since(began).Seconds()
	time.Sleep(settle)
	f[prefix+cpuPerRecord] = (c.cpu() - before).Seconds() * 1e6 / records
}
