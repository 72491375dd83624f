package main

import (
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

func inParallel(count int, work func(n int)) {
	var wg sync.WaitGroup
	for n := range count {
		wg.Go(func() { work(n) })
	}
	wg.Wait()
}

// sampleDuring calls sample on a schedule while work runs. A late call does not move the later ones.
func sampleDuring(work func(), every time.Duration, sample func(due time.Time)) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		work()
	}()
	for due := time.Now(); ; due = due.Add(every) {
		select {
		case <-done:
			return
		case <-time.After(time.Until(due)):
			sample(due)
		}
	}
}

// probe sends 200 records of 1 KiB a second to the topic's three partitions in turn while work runs. It returns their
// latencies, from the scheduled time to the acknowledgement.
func (c cluster) probe(topic string, work func()) (latencies []time.Duration) {
	writer := c.client(kgo.ProducerLinger(0), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	defer writer.Close()
	value, sent := random(1024)[0], int32(0)
	next := func() *kgo.Record {
		sent++
		return &kgo.Record{Topic: topic, Partition: sent % replicas, Value: value}
	}
	must(writer.ProduceSync(ctx, next(), next(), next()).FirstErr())
	sampleDuring(work, 5*time.Millisecond, func(due time.Time) {
		// The client makes these calls one at a time.
		writer.Produce(ctx, next(), func(_ *kgo.Record, err error) {
			must(err)
			latencies = append(latencies, time.Since(due))
		})
	})
	must(writer.Flush(ctx))
	return latencies
}

// memoryGrowth returns by how many bytes the anonymous resident memory of any one server rose at most while work ran.
func (c cluster) memoryGrowth(work func()) (growth int64) {
	before := map[int]int64{}
	for _, pid := range c.pids {
		before[pid] = statusBytes(pid, "RssAnon")
	}
	sampleDuring(work, 100*time.Millisecond, func(time.Time) {
		for pid, bytes := range before {
			growth = max(growth, statusBytes(pid, "RssAnon")-bytes)
		}
	})
	return growth
}

// residentMiB is the resident memory of all servers together.
func (c cluster) residentMiB() (total float64) {
	for _, pid := range c.pids {
		total += float64(statusBytes(pid, "VmRSS")) / (1 << 20)
	}
	return total
}

func statusBytes(pid int, field string) int64 {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	must(err)
	_, rest, _ := strings.Cut(string(status), field+":")
	var kibibytes int64
	_, err = fmt.Sscan(rest, &kibibytes)
	must(err)
	return kibibytes << 10
}
