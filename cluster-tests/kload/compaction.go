package main

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"log"
	"maps"
	"math/rand"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

// keyedLog is the input of a compaction: each key once, then random ones. Keys have 16 bytes, and values begin with their
// record's number.
type keyedLog struct {
	records, keys, valueBytes int
	// oneRecordBatches is the worst case for the size, since batches are not merged.
	oneRecordBatches bool
}

// compaction writes the log to a topic that keeps everything, closes its segments and sets cleanup.policy=compact, with a minimum lag
// that holds the cleaner back. Imprint then adopts the segments as history, as a compacted topic does when each one closes. The
// pass runs from the request that removes the lag until all replicas have compacted them. The probe runs during both.
func (l keyedLog) compaction(c cluster, scale float64) figures {
	l.records, l.keys = max(int(float64(l.records)*scale), 1), max(int(float64(l.keys)*scale), 1)
	other, dropOther := c.topic(replicas)
	defer dropOther()
	before := allocated(c.dir)
	topic, drop := c.topic(*partitions)
	defer drop()
	last := l.write(c, topic)
	ends := c.closeSegments(topic, *partitions)
	syscall.Sync()
	f := figures{"input: MB": megabytes(allocated(c.dir).inNewDirectories(before).bytes() / replicas)}

	usual := c.probe(other, func() { time.Sleep(*length) })
	during := c.probe(other, func() {
		began := time.Now()
		c.adopt(topic, ends)
		f["adoption: s"] = time.Since(began).Seconds()
		cpu, began := c.cpu(), time.Now()
		f["pass: memory growth MB"] = megabytes(c.memoryGrowth(func() { c.compact(topic, ends, before) }))
		f["pass: s"], f["pass: server CPU s"] = time.Since(began).Seconds(), (c.cpu() - cpu).Seconds()
	})
	f.addPercentiles("probe before: ", usual)
	f.addPercentiles("probe during: ", during)
	f["probe: p99 during/before"] = f["probe during: p99 ms"] / f["probe before: p99 ms"]

	c.checkTable(topic, ends, last)
	// Kafka deletes the replaced segments after a delay.
	time.Sleep(time.Second)
	syscall.Sync()
	size := allocated(c.dir).inNewDirectories(before).bytes() / replicas
	f["output: MB"], f["output: bytes/key"] = megabytes(size), float64(size)/float64(l.keys)
	return f
}

func megabytes(bytes int64) float64 { return float64(bytes) / 1e6 }

// write returns the number of each key's last record.
func (l keyedLog) write(c cluster, topic string) (last []uint64) {
	opts := []kgo.Opt{kgo.ProducerLinger(5 * time.Millisecond), kgo.MaxBufferedRecords(1e5), kgo.MaxBufferedBytes(16 << 20)}
	writers := 1
	if l.oneRecordBatches {
		// Each has one record in flight, and all records of its keys.
		opts, writers = []kgo.Opt{kgo.ProducerLinger(0), kgo.MaxBufferedRecords(1)}, 16
	}
	last, pool := make([]uint64, l.keys), random(l.valueBytes-8)
	inParallel(writers, func(own int) {
		writer, g := c.client(opts...), rand.New(rand.NewSource(1))
		defer writer.Close()
		for n := range l.records {
			key := n
			if n >= l.keys {
				key = g.Intn(l.keys)
			}
			if key%writers != own {
				continue
			}
			last[key] = uint64(n)
			value := append(binary.BigEndian.AppendUint64(make([]byte, 0, l.valueBytes), last[key]), pool[n%len(pool)]...)
			writer.Produce(ctx, &kgo.Record{Topic: topic, Key: fmt.Appendf(nil, "%016d", key), Value: value}, mustDeliver)
		}
		must(writer.Flush(ctx))
	})
	return last
}

// closeSegments begins a new segment in each partition with one more record, and returns the offsets of those.
func (c cluster) closeSegments(topic string, partitions int) (ends []int64) {
	c.configure(topic, map[string]string{"segment.ms": "1000"})
	time.Sleep(2 * time.Second)
	client := c.client(kgo.RecordPartitioner(kgo.ManualPartitioner()))
	defer client.Close()
	for p := range int32(partitions) {
		record := &kgo.Record{Topic: topic, Partition: p, Key: []byte("end"), Value: []byte("x")}
		must(client.ProduceSync(ctx, record).FirstErr())
		ends = append(ends, record.Offset)
	}
	// A follower rolls only once it has the record.
	time.Sleep(time.Second)
	c.configure(topic, map[string]string{"segment.ms": "604800000"})
	return ends
}

func (c cluster) configure(topic string, configs map[string]string) {
	var changes []kadm.AlterConfig
	for name, value := range configs {
		changes = append(changes, kadm.AlterConfig{Name: name, Value: &value})
	}
	client := c.client()
	defer client.Close()
	replies, err := kadm.NewClient(client).AlterTopicConfigs(ctx, changes, topic)
	must(err)
	must(replies[0].Err)
}

// adopt returns when the topic's policy is compact, and all of Imprint's replicas have history up to ends.
func (c cluster) adopt(topic string, ends []int64) {
	c.configure(topic, map[string]string{"cleanup.policy": "compact", "min.compaction.lag.ms": "86400000"})
	if c.imprint != nil {
		c.await("adopted", topic, 200*time.Millisecond, func() bool { return c.hasHistoryUpTo(topic, ends) })
	}
}

type history struct {
	End        int64 `json:"end_offset"`
	Bytes      int64 `json:"bytes"`
	PlainBytes int64 `json:"plain_bytes"`
}

// allHistories tells whether the history of each of Imprint's replicas passes the test.
func (c cluster) allHistories(topic string, passes func(partition int, h history) bool) bool {
	var described struct {
		Partitions []struct{ Replicas []struct{ History history } }
	}
	must(json.Unmarshal(c.imprint.run("topic", "describe", topic, "-o", "json"), &described))
	done := 0
	for p, partition := range described.Partitions {
		for _, replica := range partition.Replicas {
			if passes(p, replica.History) {
				done++
			}
		}
	}
	return done == replicas*len(described.Partitions)
}

func (c cluster) hasHistoryUpTo(topic string, ends []int64) bool {
	return c.allHistories(topic, func(p int, h history) bool { return h.End == ends[p] })
}

func (c cluster) hasCompressedHistory(topic string) bool {
	return c.allHistories(topic, func(_ int, h history) bool { return h.Bytes < h.PlainBytes })
}

func (c cluster) await(what, topic string, every time.Duration, isDone func() bool) {
	for end := time.Now().Add(10 * time.Minute); !isDone(); time.Sleep(every) {
		if time.Now().After(end) {
			log.Fatalf("%s has not %s all replicas of %s", c.name, what, topic)
		}
	}
}

// compact returns when all replicas are compacted up to ends. The ratio makes Kafka continue if the keys need several passes.
func (c cluster) compact(topic string, ends []int64, before allocation) {
	c.configure(topic, map[string]string{"min.compaction.lag.ms": "0", "min.cleanable.dirty.ratio": "0"})
	isDone := func() bool { return c.hasCleanerCheckpoints(topic, ends) }
	if c.imprint != nil {
		c.imprint.run("topic", "compact", topic, "--wait")
		isDone = func() bool { return hasEqualHistory(allocated(c.dir).inNewDirectories(before)) }
	}
	c.await("compacted", topic, 50*time.Millisecond, isDone)
}

// hasCleanerCheckpoints reads the file in which each Kafka broker records how far its cleaner has got.
func (c cluster) hasCleanerCheckpoints(topic string, ends []int64) bool {
	paths, err := filepath.Glob(filepath.Join(c.dir, "*", "cleaner-offset-checkpoint"))
	must(err)
	done := 0
	for _, path := range paths {
		text, err := os.ReadFile(path)
		must(err)
		for p, end := range ends {
			done += strings.Count(string(text), fmt.Sprintf("\n%s %d %d\n", topic, p, end))
		}
	}
	return done == replicas*len(ends)
}

// hasEqualHistory tells whether every history file is on all of Imprint's replicas. A name includes the file's hash.
func hasEqualHistory(files allocation) bool {
	copies := map[string]int{}
	for path := range files {
		if filepath.Base(filepath.Dir(path)) == "history" {
			copies[filepath.Base(path)]++
		}
	}
	isPartial := func(count int) bool { return count%replicas != 0 }
	return len(copies) > 0 && !slices.ContainsFunc(slices.Collect(maps.Values(copies)), isPartial)
}

// checkTable ends the run unless the topic has the last record of each key, and no other.
func (c cluster) checkTable(topic string, ends []int64, last []uint64) {
	reader := c.client(kgo.ConsumeTopics(topic))
	defer reader.Close()
	seen := make([]bool, len(last))
	for unfinished := len(ends); unfinished > 0; {
		poll(reader).EachRecord(func(r *kgo.Record) {
			if r.Offset == ends[r.Partition] {
				unfinished--
				return
			}
			// The record with which cluster.topic found the leader has no key.
			if r.Offset == 0 {
				return
			}
			key, err := strconv.Atoi(string(r.Key))
			must(err)
			if n := binary.BigEndian.Uint64(r.Value); seen[key] || n != last[key] {
				log.Fatalf("%s kept record %d of key %d at offset %d, and should keep only record %d", c.name, n, key, r.Offset, last[key])
			}
			seen[key] = true
		})
	}
	if key := slices.Index(seen, false); key >= 0 {
		log.Fatalf("%s lost key %d", c.name, key)
	}
}
