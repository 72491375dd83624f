package main

import (
	"fmt"
	"math/rand"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// A workload runs once on a topic of its own. Those that run for a fixed time ignore scale.
type workload func(c cluster, scale float64) figures

// standard are the workloads that run when none is named.
var standard = []string{"single", "singles-1", "singles-16", "small", "large", "json-zstd", "steady-100", "steady-1000"}

var workloads = map[string]workload{
	"single":     singles(1, 1),
	"singles-1":  singles(16, 1),
	"singles-16": singles(16, 16),
	"small":      bulk(1e6, func() [][]byte { return random(100) }, kgo.NoCompression()),
	"large":      bulk(2e5, func() [][]byte { return random(1024) }, kgo.NoCompression()),
	// Enough for each partition to seal a segment of 128 MiB, so that the CPU time includes that.
	"json-zstd":   bulk(8e6, events, kgo.ZstdCompression()),
	"steady-100":  steady(100, 5000),
	"steady-1000": steady(1000, 500),
	"curve":       curve,

	"slow-12":         steady(12, 6),
	"fan-out":         fanOut,
	"batches-16k":     fixedBatches(1e5, 16<<10),
	"closing":         fixedBatches(3e5, fullBatch, "segment_bytes=16MiB"),
	"closing-history": fixedBatches(3e5, fullBatch, "segment_bytes=16MiB", "cleanup_policy=compact", "min_compaction_lag_ms=1d"),
	"light-12":        steady(12, 300),
	"light-100":       steady(100, 1000),
	"closed-events":   closedEvents,
	"used-replicas":   usedReplicas,
	"java-defaults":   javaDefaults,
	"java-steady":     javaTimed("steady", 100),
	"java-commits":    javaTimed("commit", 1),
	"transactions":    transactions,
	"commits":         commits,
	"native":          native,

	"tls-light-12":      overTLS(steady(12, 300)),
	"tls-batches-16k":   overTLS(fixedBatches(1e5, 16<<10)),
	"tls-java-defaults": overTLS(javaDefaults),

	"many":   many,
	"memory": memory,

	"queue":         queue(2e6, cluster.measureWithMemory),
	"queue-singles": queue(1e4, cluster.measureWithMemory, kgo.ShareMaxRecords(1), kgo.ShareMaxRecordsStrict()),

	"jobs":             jobCost(jobs{}),
	"jobs-zstd":        jobCost(jobs{isZstd: true}),
	"jobs-plain":       jobCost(jobs{isPlain: true}),
	"jobs-share":       jobCost(jobs{isShare: true}),
	"jobs-share-zstd":  jobCost(jobs{isShare: true, isZstd: true}),
	"jobs-warm-up":     warmJobs,
	"key-order":        keyOrder,
	"key-order-memory": keyOrderMemory,

	"beside-nothing": besideNothing,
	"beside-1":       besideBacklog(1, oneRecordBatch, (*replayer).replay),
	"beside-30":      besideBacklog(30, oneRecordBatch, (*replayer).replay),
	"beside-200":     besideBacklog(200, oneRecordBatch, (*replayer).replay),
	"beside-stalled": besideBacklog(200, fullBatch, (*replayer).stall),
	"beside-writer":  besideWriter,
	"beside-queue":   queue(2e6, cluster.measureBeside),
	"beside-mirror":  besideMirror,

	"compact-large":   keyedLog{records: 2e6, keys: 1e6, valueBytes: 1024}.compaction,
	"compact-small":   keyedLog{records: 16e6, keys: 1e6, valueBytes: 100}.compaction,
	"compact-singles": keyedLog{records: 4e4, keys: 2e4, valueBytes: 100, oneRecordBatches: true}.compaction,
	"compact-keys":    keyedLog{records: 12e6, keys: 1e7, valueBytes: 16}.compaction,
}

// random returns incompressible values, the same in every run.
func random(size int) [][]byte {
	g := rand.New(rand.NewSource(int64(size)))
	pool := make([][]byte, 8192)
	for i := range pool {
		pool[i] = make([]byte, size)
		g.Read(pool[i])
	}
	return pool
}

// events returns synthetic web-request records of about 330 bytes.
func events() [][]byte {
	const format = `{"time":"2026-01-05T10:%02d:%02d.%03dZ","level":"%s","service":"%s","region":"%s","trace_id":"%016x","user_id":%d,` +
		`"http":{"method":"%s","path":"/api/v2/%s/%d","status":%s,"duration_ms":%d,"user_agent":"%s"},"message":"request completed"}`
	g := rand.New(rand.NewSource(1))
	pick := func(s ...string) string { return s[g.Intn(len(s))] }
	pool := make([][]byte, 200000)
	for i := range pool {
		pool[i] = fmt.Appendf(nil, format, i/60000, i/1000%60, i%1000,
			pick("info", "info", "warn"), pick("checkout", "catalog", "search"), pick("eu-west", "us-east"), g.Uint64(), g.Intn(1e6),
			pick("GET", "GET", "POST"), pick("orders", "items", "carts"), g.Intn(1e5), pick("200", "200", "404"), g.Intn(900),
			pick("Mozilla/5.0 (X11; Linux x86_64) Gecko/20100101 Firefox/140.0", "Mozilla/5.0 (iPhone; CPU iPhone OS 18_0) Mobile Safari/604.1"))
	}
	return pool
}

func mustDeliver(_ *kgo.Record, err error) { must(err) }

func poll(reader *kgo.Client) kgo.Fetches {
	fetches := reader.PollFetches(ctx)
	must(fetches.Err())
	return fetches
}

func (f figures) addPercentiles(prefix string, latencies []time.Duration) {
	slices.Sort(latencies)
	for _, p := range []int{50, 99} {
		f[fmt.Sprintf("%sp%d ms", prefix, p)] = latencies[len(latencies)*p/100].Seconds() * 1e3
	}
}

// singles has producers that wait for the acknowledgement of each 1 KiB record.
func singles(producers, partitions int) workload {
	return func(c cluster, _ float64) figures {
		topic, drop := c.topic(partitions)
		defer drop()
		value := random(1024)[0]
		var sends []func()
		for p := range producers {
			client := c.client(kgo.ProducerLinger(0), kgo.RecordPartitioner(kgo.ManualPartitioner()))
			defer client.Close()
			sends = append(sends, func() {
				must(client.ProduceSync(ctx, &kgo.Record{Topic: topic, Partition: int32(p % partitions), Value: value}).FirstErr())
			})
			sends[p]()
		}
		f := figures{}
		c.measure(f, "", func() int {
			latencies := make([][]time.Duration, producers)
			inParallel(producers, func(p int) { latencies[p] = timeRepeatedly(sends[p]) })
			all := slices.Concat(latencies...)
			f.addPercentiles("", all)
			return len(all)
		}, 0)
		return f
	}
}

// traffic counts what a client sends and receives.
type traffic struct{ batchesSent, bytesSent, bytesRead atomic.Int64 }

func (t *traffic) OnProduceBatchWritten(kgo.BrokerMetadata, string, int32, kgo.ProduceBatchMetrics) {
	t.batchesSent.Add(1)
}

func (t *traffic) OnBrokerWrite(_ kgo.BrokerMetadata, _ int16, n int, _, _ time.Duration, _ error) {
	t.bytesSent.Add(int64(n))
}

func (t *traffic) OnBrokerRead(_ kgo.BrokerMetadata, _ int16, n int, _, _ time.Duration, _ error) {
	t.bytesRead.Add(int64(n))
}

// bulk writes keyed records to three partitions as fast as it can, then reads them back, repeatedly if that is quick.
func bulk(records float64, values func() [][]byte, codec kgo.CompressionCodec) workload {
	const partitions = 3
	return func(c cluster, scale float64) figures {
		n, keys, pool := max(int(records*scale), 1), random(8), values()
		empty := allocated(c.dir)
		topic, drop := c.topic(partitions)
		defer drop()
		f := figures{}

		var sent traffic
		writer := c.client(kgo.ProducerLinger(5*time.Millisecond), kgo.ProducerBatchCompression(codec),
			kgo.MaxBufferedRecords(1e5), kgo.MaxBufferedBytes(16<<20), kgo.WithHooks(&sent))
		defer writer.Close()
		// A majority acknowledges, so the last replica gets a second to finish.
		c.measure(f, "write: ", func() int {
			for i := range n {
				writer.Produce(ctx, &kgo.Record{Topic: topic, Key: keys[i%len(keys)], Value: pool[i%len(pool)]}, mustDeliver)
			}
			must(writer.Flush(ctx))
			return n
		}, time.Second)
		f["write: records/batch"] = float64(n) / float64(sent.batchesSent.Load())
		f["write: sent bytes/record"] = float64(sent.bytesSent.Load()) / float64(n)

		syscall.Sync()
		all, written := allocated(c.dir).since(empty)
		f["disk: allocated bytes/record"] = float64(all) / float64(replicas*n)
		f["disk: written bytes/record"] = float64(written) / float64(replicas*n)

		var fetched traffic
		total := c.readRepeatedly(f, "read: ", topic, n+partitions, kgo.WithHooks(&fetched))
		f["read: fetched bytes/record"] = float64(fetched.bytesRead.Load()) / float64(total)
		return f
	}
}

// fixedBatches writes 1 KiB records to three partitions, one full batch in each request, and reads them back. A slower server gets
// the same requests. The settings apply only to Imprint.
func fixedBatches(records float64, batchBytes int, settings ...string) workload {
	return func(c cluster, scale float64) figures {
		topic, drop := c.topic(replicas)
		defer drop()
		for _, setting := range settings {
			if c.imprint != nil {
				c.imprint.run("topic", "alter", topic, "--set", setting)
			}
		}
		perBatch, keys, values, f := batchBytes/1060, random(8), random(1024), figures{}
		batches := max(int(records*scale)/perBatch/replicas, 1)
		n := batches * perBatch * replicas
		// Closed segments are checked, and adopted, in the background.
		c.measure(f, "write: ", func() int {
			inParallel(replicas, func(p int) {
				writer := c.client(kgo.ManualFlushing(), kgo.RecordPartitioner(kgo.ManualPartitioner()))
				defer writer.Close()
				for i := range batches * perBatch {
					writer.Produce(ctx, &kgo.Record{Topic: topic, Partition: int32(p), Key: keys[i%len(keys)], Value: values[i%len(values)]}, mustDeliver)
					if (i+1)%perBatch == 0 {
						must(writer.Flush(ctx))
					}
				}
			})
			return n
		}, time.Duration(1+2*len(settings))*time.Second)
		c.readRepeatedly(f, "read: ", topic, n+replicas)
		f["both: "+cpuPerRecord] = f["write: "+cpuPerRecord] + f["read: "+cpuPerRecord]
		return f
	}
}
