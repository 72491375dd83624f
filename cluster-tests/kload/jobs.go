package main

import (
	"encoding/binary"
	"fmt"
	"log"
	"math/rand"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	jobKeys = 1000
	// backlogRate is more jobs a second than the workers finish at scale 1.
	backlogRate = 20_000
	// leadIn is how long the workers run before each measurement.
	leadIn = 250 * time.Millisecond
	// patience is how long a worker waits for a job or a confirmation.
	patience = 30 * time.Second
)

// A worker holds one job at a time.
type worker interface {
	// next accepts the job that it holds, if any. Once that is confirmed, it returns the offset of another, or false if none came.
	next() (offset uint64, exists bool)
	// accept confirms the job that it holds, and takes no other.
	accept()
	close()
}

// jobs describes a backlog of keyed JSON events in one partition, and how 16 workers take them.
type jobs struct {
	name       string
	batchBytes int32
	isZstd     bool
	// isPlain has the server store the batches as it stores a native producer's.
	isPlain bool
	// isShare has Imprint's workers use Kafka's protocol instead of gRPC.
	isShare   bool
	isOrdered bool
	// stuckShare is the part of the jobs that has the key whose first job waits for a retry.
	stuckShare float64
	jobTime    time.Duration
	// skipped jobs are accepted in bulk before the workers start.
	skipped int
}

// jobQueue is such a backlog in a cluster.
type jobQueue struct {
	jobs
	cluster cluster
	// group and leader, the index of the partition's node, are set once the queue is open.
	topic, group string
	leader       int
	drop         func()
	workers      [workers]worker
	// previous has, by offset, that of the preceding job with the same key, or 0. Offset 0 is the topic's record without a key.
	previous            []uint32
	isDelivered, isDone []atomic.Bool
	// facts are figures that show whether the load was as intended.
	facts figures
	// finished counts jobs, and separate those whose acceptance Receive did not confirm.
	finished, separate atomic.Int64
}

// jobCost measures jobs that take no time, from producer batches of two sizes. NATS has no batches, so it has only the first figures.
func jobCost(small jobs) workload {
	large := small
	small.name, small.batchBytes = "16 KiB", 16<<10
	large.name, large.batchBytes = "1 MB", fullBatch
	return func(c cluster, scale float64) figures {
		if c.nats != nil {
			return c.compareJobs(scale, small)
		}
		return c.compareJobs(scale, small, large)
	}
}

// warmJobs keeps one queue busy for 40 s, or until half of its jobs are done. jobCost spends most of its time on setting up.
func warmJobs(c cluster, _ float64) (latest figures) {
	const backlog = 200_000
	q := c.writeJobs(jobs{name: "16 KiB", batchBytes: 16 << 10}, backlog)
	q.open()
	defer q.close()
	for turn := 0; turn < 8 && q.finished.Load() < backlog/2; turn++ {
		latest = q.work(5 * time.Second)
	}
	return latest
}

// compareJobs gives each kind a queue. These take turns, forwards and then backwards, so that a drift in the machine's speed cancels out.
func (c cluster) compareJobs(scale float64, kinds ...jobs) figures {
	backlog := int(backlogRate * (*length + 2*leadIn).Seconds() * max(scale, 1))
	queues, f := make([]*jobQueue, len(kinds)), figures{}
	inParallel(len(kinds), func(i int) {
		queues[i] = c.writeJobs(kinds[i], kinds[i].skipped+backlog)
		queues[i].open()
	})
	defer inParallel(len(kinds), func(i int) { queues[i].close() })
	// What the set-up leaves to do must not burden the first queue, which the others are compared with.
	queues[0].work(2 * leadIn)
	backwards := slices.Clone(queues)
	slices.Reverse(backwards)
	for _, q := range slices.Concat(queues, backwards) {
		for figure, value := range q.work(*length / 2) {
			f[figure] += value / 2
		}
	}
	first := kinds[0].name
	for _, q := range queues {
		for figure, value := range q.facts {
			f[q.name+": "+figure] = value
		}
		if q.name != first {
			f[q.name+": rate to "+first] = f[q.name+": records/s"] / f[first+": records/s"]
			f[q.name+": CPU to "+first] = f[q.name+": "+cpuPerRecord] / f[first+": "+cpuPerRecord]
		}
	}
	return f
}

// writeJobs writes n jobs with random keys, from offset 1 on. The first has key 0, which is the one that may be stuck.
func (c cluster) writeJobs(kind jobs, n int) *jobQueue {
	q := &jobQueue{jobs: kind, cluster: c, facts: figures{}}
	q.previous, q.isDelivered, q.isDone = make([]uint32, n+1), make([]atomic.Bool, n+1), make([]atomic.Bool, n+1)
	g := rand.New(rand.NewSource(1))
	// More than a batch holds, so that none repeats a value.
	values := make([][]byte, 8192)
	for i := range values {
		values[i] = event(g, i).Value
	}
	var last [jobKeys]uint32
	records := func(yield func(key, value []byte) bool) {
		for offset := 1; offset <= n; offset++ {
			key := 0
			if offset > 1 && g.Float64() >= max(kind.stuckShare, 1.0/jobKeys) {
				key = 1 + g.Intn(jobKeys-1)
			}
			q.previous[offset], last[key] = last[key], uint32(offset)
			if !yield(binary.BigEndian.AppendUint16(nil, uint16(key)), values[offset%len(values)]) {
				return
			}
		}
	}
	if c.nats != nil {
		q.topic, q.drop = c.writeStream(records)
		return q
	}

	var configs []string
	if kind.isPlain {
		configs = append(configs, "compression.type=uncompressed")
	}
	q.topic, q.drop = c.topic(1, configs...)
	// Only the last batch of a flush is not full.
	const flushed = 200_000
	var sent traffic
	options := []kgo.Opt{kgo.ManualFlushing(), kgo.MaxBufferedRecords(flushed), kgo.ProducerBatchMaxBytes(kind.batchBytes), kgo.WithHooks(&sent)}
	if kind.isZstd {
		options = append(options, kgo.ProducerBatchCompression(kgo.ZstdCompression()))
	}
	writer := c.client(options...)
	defer writer.Close()
	for key, value := range records {
		writer.Produce(ctx, &kgo.Record{Topic: q.topic, Key: key, Value: value}, mustDeliver)
		if writer.BufferedProduceRecords() == flushed {
			must(writer.Flush(ctx))
		}
	}
	must(writer.Flush(ctx))
	q.facts["records/batch"] = float64(n) / float64(sent.batchesSent.Load())
	return q
}

// open creates the queue and its workers, and returns when each has finished a job.
func (q *jobQueue) open() {
	if q.cluster.nats != nil {
		q.startNATSWorkers()
	} else {
		q.startWorkers()
	}
	inParallel(workers, func(i int) {
		q.takeOne(q.workers[i])
		q.workers[i].accept()
	})
}

func (q *jobQueue) startWorkers() {
	c, client := q.cluster, q.cluster.client()
	defer client.Close()
	q.group = q.topic
	if c.imprint != nil {
		q.placeCoordinator(client.SeedBrokers()[0])
	}
	startAtEarliest(client, q.group)
	if q.isOrdered {
		configureGroup(client, q.group, "imprint.share.order", "key")
	}
	if c.imprint == nil || q.isShare {
		for i := range q.workers {
			q.workers[i] = shareWorker{c.shareMember(q.group, q.topic, kgo.ShareMaxRecords(1), kgo.ShareMaxRecordsStrict())}
		}
		awaitAssignments(client, q.group)
		return
	}
	for i := range q.workers {
		q.workers[i] = q.newGRPCWorker(fmt.Sprint("worker-", i))
	}
	q.skip()
}

// placeCoordinator names the group so that its state is not led by the partition's leader. That is the usual case and the dearer one,
// and left to chance it would decide the ratios.
func (q *jobQueue) placeCoordinator(broker *kgo.Broker) {
	const shareKey = 2
	attempt := 0
	q.cluster.await("placed a queue for", q.topic, 10*time.Millisecond, func() bool {
		attempt++
		led := leaderCounts(broker, q.topic)
		q.leader, q.group = slices.Index(led[:], 1), fmt.Sprint(q.topic, "-", attempt)
		request := kmsg.NewPtrFindCoordinatorRequest()
		// Imprint reads only the group from GROUP:TOPIC_ID:PARTITION.
		request.CoordinatorType, request.CoordinatorKeys = shareKey, []string{q.group + "::0"}
		response, err := request.RequestWith(ctx, broker)
		must(err)
		found := response.Coordinators[0]
		return q.leader >= 0 && found.ErrorCode == 0 && int(found.NodeID) != q.leader+1
	})
}

func (q *jobQueue) close() {
	inParallel(workers, func(i int) { q.workers[i].close() })
	q.drop()
}

// work runs the workers, and measures them for the given time while all are busy.
func (q *jobQueue) work(duration time.Duration) figures {
	var isOver atomic.Bool
	var running sync.WaitGroup
	for _, w := range q.workers {
		running.Go(func() {
			for q.takeOne(w); !isOver.Load(); {
				q.takeOne(w)
			}
			w.accept()
		})
	}
	time.Sleep(leadIn)
	f, prefix := figures{}, q.name+": "
	q.cluster.measure(f, prefix, func() int {
		finished, separate := q.finished.Load(), q.separate.Load()
		time.Sleep(duration)
		finished, separate = q.finished.Load()-finished, q.separate.Load()-separate
		if finished == 0 {
			log.Fatalf("%s finished no job in %s", q.cluster.name, duration)
		}
		if _, isGRPC := q.workers[0].(*grpcWorker); isGRPC {
			f[prefix+"Acknowledge calls/record"] = float64(separate) / float64(finished)
		}
		return int(finished)
	}, 0)
	isOver.Store(true)
	running.Wait()
	if q.stuckShare > 0 {
		q.facts["behind the stuck job"] = float64(q.behindStuckJob())
	}
	return f
}

func (q *jobQueue) takeOne(w worker) {
	for end := time.Now().Add(patience); time.Now().Before(end); {
		if offset, exists := w.next(); exists {
			q.checkDelivery(offset)
			time.Sleep(q.jobTime)
			q.isDone[offset].Store(true)
			q.finished.Add(1)
			return
		}
	}
	log.Fatalf("%s delivered no job for %s, after %d of %d; if those are all, raise -scale",
		q.cluster.name, patience, q.finished.Load(), len(q.previous))
}

// checkDelivery ends the run if a job comes twice, or out of order where order is promised.
func (q *jobQueue) checkDelivery(offset uint64) {
	if q.isDelivered[offset].Swap(true) {
		log.Fatalf("offset %d came again", offset)
	}
	if previous := q.previous[offset]; q.isOrdered && previous > 0 && !q.isDone[previous].Load() {
		log.Fatalf("offset %d came before %d was done", offset, previous)
	}
}
