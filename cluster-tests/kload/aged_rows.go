package main

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	// javaRecordBytes is the key and the value of a record of DefaultClients.java.
	javaRecordBytes = 8 + 1024
	pauseFigure     = "pause, ms"
	// longestReplay ends a replay that reads many times what it sends.
	longestReplay = 30 * time.Second
)

// produce fills the topic with Java's default producer. The first half warms the JVMs, and its log shows how far they got.
func (t *turn) produce(records int) figures {
	const warmingParts = 3
	part := records / 2 / warmingParts
	for range warmingParts {
		t.writeWithJava(part).log(t.cluster, "warming")
	}
	return t.writeWithJava(records - warmingParts*part)
}

// writeWithJava measures until every replica has the records on its device.
func (t *turn) writeWithJava(records int) figures {
	t.watchdog.Reset(stepLimit)
	java := t.java()
	meter, cpu, syncs := t.volumes.meter(), t.cpu(), readSyncs()
	mostThreads := t.countThreads()
	f, write := figures{}, func() { java.run(t.cluster, t.verb, t.topic, records) }
	if *probeWrites {
		f.addPercentiles("probe: ", t.probe(t.topic, write))
	} else {
		write()
	}
	acknowledged, threads := meter().seconds, mostThreads()
	t.awaitInSync()
	t.volumes.each(volume.flush)
	u, sentMB := meter(), megabytes(int64(records)*javaRecordBytes)
	syncsAfter := readSyncs()
	maps.Copy(f, figures{
		"device bytes per byte":  u.mean.writtenMB / sentMB,
		"device writes/s":        u.mean.writes / u.seconds,
		"device writes per MB":   u.mean.writes / sentMB,
		"syncs/s":                float64(syncsAfter.Count-syncs.Count) / replicas / u.seconds,
		"mean sync, ms":          float64(syncsAfter.Nanoseconds-syncs.Nanoseconds) / float64(max(syncsAfter.Count-syncs.Count, 1)) / 1e6,
		"threads of a server":    float64(threads),
		"acknowledged, MB/s":     sentMB / acknowledged,
		"sustained, MB/s":        sentMB / u.seconds,
		"share of the volume, %": 100 * u.mean.writtenMB / u.seconds / *volumeRate,
		cpuPerRecord:             (t.cpu() - cpu).Seconds() * 1e6 / float64(records),
	})
	return f
}

// countThreads samples the servers' threads until the function that it returns is called, which gives the most that one had.
func (t *turn) countThreads() func() int {
	result := make(chan int)
	go func() {
		for most := 0; ; {
			for _, pid := range t.pids {
				tasks, err := os.ReadDir(fmt.Sprintf("/proc/%d/task", pid))
				must(err)
				most = max(most, len(tasks))
			}
			select {
			case result <- most:
				return
			case <-time.After(500 * time.Millisecond):
			}
		}
	}()
	return func() int { return <-result }
}

// restart stops all servers with the signal, mounts the volumes anew, and measures the start.
func (t *turn) restart(signal syscall.Signal) figures {
	t.stop(signal)
	if t.imprint == nil && signal == syscall.SIGKILL {
		time.Sleep(kafkaSession + time.Second)
	}
	t.volumes.each(volume.unmount)
	t.volumes.each(volume.mount)
	u := t.volumes.during(func() {
		t.start()
		t.awaitReady()
	})
	f := figures{"until ready, s": u.seconds, "device MB read": u.mean.readMB, "device reads": u.mean.reads, "server CPU, s": t.cpu().Seconds()}
	for _, pid := range t.pids {
		const name = "peak memory of a server, MiB"
		f[name] = max(f[name], float64(statusBytes(pid, "VmHWM"))/(1<<20))
	}
	t.settle()
	return f
}

// restartInTurn drains, restarts and refills each of Imprint's nodes, while a few of the partitions are written to.
func (t *turn) restartInTurn() figures {
	const busyPartitions = 6
	timeouts := func() (count int) {
		for i := range replicas {
			text, err := os.ReadFile(filepath.Join(*workDir, fmt.Sprint(t.name, "-", i+1, ".log")))
			must(err)
			count += strings.Count(string(text), "the leadership transfer timed out")
		}
		return count
	}
	busy, writer := *t, t.eagerWriter(10*time.Millisecond)
	defer writer.Close()
	busy.partitions = min(busyPartitions, t.partitions)
	busy.writeToAll(writer)
	done, longest := make(chan struct{}), make(chan time.Duration)
	go func() {
		for wait := time.Duration(0); ; {
			select {
			case <-done:
				longest <- wait
				return
			case <-time.After(20 * time.Millisecond):
				wait = max(wait, busy.writeToAll(writer))
			}
		}
	}()
	before, began := timeouts(), time.Now()
	for i := range replicas {
		id := fmt.Sprint(i + 1)
		t.imprint.run("member", "drain", id, "--wait", "--timeout", stepLimit.String())
		t.servers[i].stop(syscall.SIGTERM)
		t.start()
		t.imprint.run("member", "undrain", id)
		t.settle()
	}
	close(done)
	return figures{
		"longest write, ms":        (<-longest).Seconds() * 1e3,
		"transfers that timed out": float64(timeouts() - before),
		"all nodes, s":             time.Since(began).Seconds(),
	}
}

// idle covers one retention check. Imprint is restarted without its scrub, and afterwards with it.
func (t *turn) idle() figures {
	if t.imprint != nil {
		t.environment = []string{"IMPRINT_STORAGE_SCRUB_BYTES_PER_SECOND=0"}
		t.restart(syscall.SIGTERM)
		t.environment = nil
		defer t.restart(syscall.SIGTERM)
	}
	t.volumes.each(volume.evict)
	u := t.volumes.during(func() { time.Sleep(retentionCheck + 3*time.Second) })
	return figures{
		"reads, % of the busiest volume": 100 * u.busiest.readMB / u.seconds / *volumeRate,
		"device MB read":                 u.mean.readMB,
		"device reads":                   u.mean.reads,
	}
}

// replay has one consumer read the topic from its start.
func (t *turn) replay(records int) figures {
	t.volumes.each(volume.evict)
	var fetched traffic
	got, meter := 0, t.volumes.meter()
	reader := t.client(kgo.ConsumeTopics(t.topic), kgo.WithHooks(&fetched))
	defer reader.Close()
	for end := time.Now().Add(longestReplay); got < records && time.Now().Before(end); {
		got += poll(reader).NumRecords()
	}
	u, sentMB := meter(), megabytes(fetched.bytesRead.Load())
	return figures{
		"device bytes per byte sent": replicas * u.mean.readMB / sentMB,
		"device reads per MB sent":   replicas * u.mean.reads / sentMB,
		"rate, MB/s":                 megabytes(int64(got)*javaRecordBytes) / u.seconds,
	}
}

// failOver kills a server just after a write to every partition, while followers may still lack it. The pause is the longest time that
// such a write takes from then on, until two seconds after the first has succeeded. The server stays down.
func (t *turn) failOver(victim int) figures {
	// Imprint lets one follower lag only in a steady stream.
	const interval = 5 * time.Millisecond
	writer := t.eagerWriter(10 * time.Millisecond)
	defer writer.Close()
	keepWriting := func() (longest time.Duration) {
		for end := time.Now().Add(2 * time.Second); time.Now().Before(end); {
			time.Sleep(interval)
			longest = max(longest, t.writeToAll(writer))
		}
		return longest
	}
	t.volumes.each(volume.evict)
	keepWriting()
	meter, began := t.volumes.meter(), time.Now()
	t.servers[victim].stop(syscall.SIGKILL)
	t.writeToAll(writer)
	first := time.Since(began)
	pause := max(first, keepWriting())
	return figures{pauseFigure: pause.Seconds() * 1e3, "device MB read, all nodes": replicas * meter().mean.readMB}
}

// revive brings back the victim of a failover.
func (t *turn) revive() {
	t.start()
	t.awaitReady()
	t.settle()
}
