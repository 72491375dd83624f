package main

import (
	"log"
	"syscall"
	"time"
)

const (
	// stuckOffset is the first job of the key that may be stuck.
	stuckOffset = 1
	// skippedJobs leave half of an ordered queue's default window behind a stuck key that has a tenth of the jobs.
	skippedJobs = 45_000
)

// slowJobs take 10 ms each.
func slowJobs(name string, scale float64) jobs {
	return jobs{name: name, batchBytes: 16 << 10, jobTime: 10 * time.Millisecond, skipped: int(skippedJobs * min(scale, 1))}
}

func orderedJobs(name string, scale, stuckShare float64) jobs {
	kind := slowJobs(name, scale)
	kind.isOrdered, kind.stuckShare = true, stuckShare
	return kind
}

// keyOrder compares ordered queues with an unordered one. Only Imprint has them.
func keyOrder(c cluster, scale float64) figures {
	if c.imprint == nil {
		return figures{}
	}
	return c.compareJobs(scale, slowJobs("unordered", scale), orderedJobs("ordered", scale, 0),
		orderedJobs("stuck key", scale, 1.0/jobKeys), orderedJobs("stuck tenth", scale, 0.1))
}

// keyOrderMemory is the peak resident memory of the nodes while an ordered queue works on a small backlog, and on a large one.
func keyOrderMemory(c cluster, scale float64) figures {
	if c.imprint == nil {
		return figures{}
	}
	peakMiB := func(backlog int) (peak float64) {
		kind := orderedJobs("stuck tenth", scale, 0.1)
		// These are quicker to write.
		kind.batchBytes = fullBatch
		q := c.writeJobs(kind, backlog)
		// Without what the writes took.
		c.stopNodes(syscall.SIGKILL)
		c.startNodes()
		sampleDuring(func() { q.open(); q.work(*length) }, 100*time.Millisecond, func(time.Time) { peak = max(peak, c.residentMiB()) })
		q.close()
		return peak
	}
	backlog := 2*slowJobs("", scale).skipped + 10_000
	small, large := peakMiB(backlog), peakMiB(20*backlog)
	return figures{"small backlog: peak MiB": small, "large backlog: peak MiB": large, "large to small": large / small}
}

// skip accepts the first jobs in bulk, so that many are blocked when the workers start. The stuck job gets a pause that outlasts the run.
func (q *jobQueue) skip() {
	w := q.newGRPCWorker("skipper")
	defer w.close()
	isStuckDue := q.stuckShare > 0
	for left := q.skipped; left > 0 || isStuckDue; left -= len(w.held) {
		offsets := w.receive(500)
		if len(offsets) == 0 {
			if offsets = w.receiveWithin(500, patience); len(offsets) == 0 {
				log.Fatalf("%s delivered no job for %s, with %d left to skip", q.cluster.name, patience, left)
			}
		}
		for _, offset := range offsets {
			q.checkDelivery(offset)
		}
		for _, offset := range offsets {
			if isStuckDue && offset == stuckOffset {
				w.release(offset, time.Hour)
				isStuckDue = false
			} else {
				q.isDone[offset].Store(true)
				w.held = append(w.held, offset)
			}
		}
	}
	w.accept()
}

// behindStuckJob counts the later jobs of the stuck key that the workers have passed.
func (q *jobQueue) behindStuckJob() (behind int) {
	last, seen := uint32(stuckOffset), 0
	for offset, previous := range q.previous {
		if previous == last {
			last, seen = uint32(offset), seen+1
		} else if q.isDone[offset].Load() {
			behind = seen
		}
	}
	return behind
}
