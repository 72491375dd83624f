package main

import (
	"bufio"
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	tailRate          = 200
	backlogPartitions = 16
	backlogRecords    = 20_000
	// oneRecordBatch has space for only one value of 1 KiB.
	oneRecordBatch = 1200
	fullBatch      = 1_000_000
)

// measureBeside measures the work of a busy neighbour, which returns its number of records, and meanwhile the latency of a light
// client. That client has a process and a session of its own, so that neither Go nor Linux schedules it with the neighbour.
func (c cluster) measureBeside(f figures, work func() int) {
	topic, drop := c.topic(replicas)
	defer drop()
	client := exec.Command("/proc/self/exe", "-light-client", topic+" "+strings.Join(c.brokers, " "))
	client.Stderr, client.SysProcAttr = os.Stderr, &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL}
	stop, err := client.StdinPipe()
	must(err)
	pipe, err := client.StdoutPipe()
	must(err)
	output, latencies := bufio.NewReader(pipe), figures{}
	c.countElections(f, func() {
		must(client.Start())
		_, err = output.ReadString('\n')
		must(err)
		c.measure(f, "neighbour: ", work, 0)
		must(stop.Close())
		must(json.NewDecoder(output).Decode(&latencies))
	})
	must(client.Wait())
	maps.Copy(f, latencies)
}

// runLightClient prints a line, sends and receives records of 100 bytes until its input ends, and prints their latencies.
func runLightClient(topic string, brokers []string) {
	s := cluster{brokers: brokers}.openStream(topic, replicas, kgo.ProducerLinger(0))
	defer s.close()
	s.values = random(100)
	sending, stop := context.WithCancel(ctx)
	go func() {
		defer stop()
		_, err := io.Copy(io.Discard, os.Stdin)
		must(err)
	}()
	fmt.Println("ready")
	var total atomic.Int64
	began := time.Now()
	go func() {
		for i := 0; total.Load() == 0; i++ {
			if sending.Err() != nil {
				total.Store(int64(i + 1))
			}
			s.writer.Produce(ctx, s.recordWhenDue(began, i, tailRate), mustDeliver)
		}
	}()
	var latencies []time.Duration
	for len(latencies) == 0 || int64(len(latencies)) != total.Load() {
		latencies = append(latencies, s.receive(began)...)
	}
	must(s.writer.Flush(ctx))
	f := figures{}
	f.addPercentiles("", latencies)
	f["max ms"] = latencies[len(latencies)-1].Seconds() * 1e3
	must(json.NewEncoder(os.Stdout).Encode(f))
}

// fill writes n values of 1 KiB over all partitions of a topic, as fast as it can.
func (c cluster) fill(topic string, n int, batchBytes int32) int {
	writer := c.client(kgo.ProducerLinger(50*time.Millisecond), kgo.ProducerBatchMaxBytes(batchBytes), kgo.MaxBufferedRecords(backlogRecords))
	defer writer.Close()
	values := random(1024)
	for i := range n {
		key := binary.BigEndian.AppendUint32(nil, uint32(i))
		writer.Produce(ctx, &kgo.Record{Topic: topic, Key: key, Value: values[i%len(values)]}, mustDeliver)
	}
	must(writer.Flush(ctx))
	return n
}

// besideBacklog runs read for each reader's connection to each leader of a backlog.
func besideBacklog(readers int, batchBytes int32, read func(r *replayer, until time.Time) int) workload {
	return func(c cluster, _ float64) figures {
		topic, drop := c.topic(backlogPartitions)
		defer drop()
		c.fill(topic, backlogRecords, batchBytes)
		all, f := c.replayers(topic, readers), figures{}
		c.measureBeside(f, func() int {
			var records atomic.Int64
			until := time.Now().Add(2 * *length)
			inParallel(len(all), func(i int) { records.Add(int64(read(all[i], until))) })
			return int(records.Load())
		})
		for _, r := range all {
			must(r.socket.Close())
		}
		return f
	}
}

func besideNothing(c cluster, _ float64) figures {
	f := figures{}
	c.measureBeside(f, func() int { time.Sleep(2 * *length); return 0 })
	return f
}

func besideWriter(c cluster, scale float64) figures {
	topic, drop := c.topic(replicas)
	defer drop()
	f := figures{}
	c.measureBeside(f, func() int { return c.fill(topic, max(int(5e5*scale), 1), fullBatch) })
	return f
}

// besideMirror copies a backlog from a second Imprint cluster.
func besideMirror(c cluster, scale float64) figures {
	f := figures{}
	if c.imprint == nil {
		return f
	}
	source := startImprint("Source", c.imprint.binary, *basePort+6)
	defer source.removeNodes()
	topic, _ := source.topic(replicas)
	n, client := source.fill(topic, max(int(5e5*scale), 1), fullBatch), c.client()
	defer client.Close()
	c.measureBeside(f, func() int {
		c.imprint.run("mirror", "create", "source", "--imprint", source.imprint.addresses(clientPort)[0], "--topics", topic)
		c.await("copied", topic, 200*time.Millisecond, func() bool {
			// It fails until the topic exists.
			ends, _ := admin(client).ListEndOffsets(ctx, topic)
			var copied int64
			for _, end := range ends[topic] {
				copied += end.Offset
			}
			return copied >= int64(n)
		})
		return n
	})
	deleteTopic(client, topic)
	c.imprint.run("mirror", "delete", "source")
	return f
}
