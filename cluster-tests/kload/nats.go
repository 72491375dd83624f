package main

import (
	"errors"
	"fmt"
	"iter"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/nats-io/nats.go"
)

const natsConsumer = "workers"

// startNATS starts a JetStream cluster. Each server is named by its client address.
func startNATS(binary string, basePort int) cluster {
	ports := nodes{basePort: basePort}
	c := cluster{name: "NATS", nats: ports.addresses(clientPort), dir: filepath.Join(*workDir, "NATS")}
	peers, sync := ports.addresses(peerPort), ""
	if *synced {
		sync = ", sync_interval: always"
	}
	for i, address := range c.nats {
		id := fmt.Sprint(i + 1)
		config := fmt.Sprintf("server_name: %q\nlisten: %q\njetstream: {store_dir: %q%s}\ncluster: {name: kload, listen: %q, routes: [\"nats://%s\"]}\n",
			address, address, filepath.Join(c.dir, id), sync, peers[i], strings.Join(peers, `", "nats://`))
		files := c.dir + "-" + id
		must(os.WriteFile(files+".conf", []byte(config), 0o644))
		s := startServer("server "+id+" of NATS", files+".log", exec.Command(binary, "--config", files+".conf"))
		c.pids = append(c.pids, s.process.Pid)
	}
	// A stream with three replicas needs all servers.
	for end := time.Now().Add(patience); ; time.Sleep(200 * time.Millisecond) {
		err := probeNATS(c.nats[0])
		if err == nil {
			return c
		}
		if time.Now().After(end) {
			log.Fatalf("NATS is not ready: %v", err)
		}
	}
}

func probeNATS(address string) error {
	connection, err := nats.Connect(address)
	if err != nil {
		return err
	}
	defer connection.Close()
	streams, err := connection.JetStream(nats.MaxWait(time.Second))
	must(err)
	if _, err := streams.AddStream(streamConfig("probe")); err != nil {
		return err
	}
	return streams.DeleteStream("probe")
}

// streamConfig keeps acknowledged messages, as the other systems do.
func streamConfig(name string) *nats.StreamConfig {
	return &nats.StreamConfig{Name: name, Storage: nats.FileStorage, Replicas: replicas}
}

func connectNATS(address string, options ...nats.JSOpt) (*nats.Conn, nats.JetStreamContext) {
	connection, err := nats.Connect(address)
	must(err)
	streams, err := connection.JetStream(append(options, nats.MaxWait(patience))...)
	must(err)
	return connection, streams
}

// writeStream creates a stream with the records' values, whose sequence numbers start at 1.
func (c cluster) writeStream(records iter.Seq2[[]byte, []byte]) (name string, drop func()) {
	name = fmt.Sprint(topicPrefix, time.Now().UnixNano())
	connection, streams := connectNATS(c.nats[0], nats.PublishAsyncTimeout(patience),
		nats.PublishAsyncErrHandler(func(_ nats.JetStream, _ *nats.Msg, err error) { must(err) }))
	_, err := streams.AddStream(streamConfig(name))
	must(err)
	for _, value := range records {
		_, err := streams.PublishAsync(name, value, nats.StallWait(patience))
		must(err)
	}
	<-streams.PublishAsyncComplete()
	// The last replica gets time to finish.
	time.Sleep(time.Second)
	return name, func() {
		must(streams.DeleteStream(name))
		connection.Close()
		time.Sleep(deletionTime)
		syscall.Sync()
	}
}

// startNATSWorkers connects each worker to the leader of a pull consumer with three replicas.
func (q *jobQueue) startNATSWorkers() {
	connection, streams := connectNATS(q.cluster.nats[0])
	defer connection.Close()
	consumer, err := streams.AddConsumer(q.topic, &nats.ConsumerConfig{Durable: natsConsumer, AckPolicy: nats.AckExplicitPolicy, Replicas: replicas})
	must(err)
	leader := consumer.Cluster.Leader
	if !slices.Contains(q.cluster.nats, leader) || len(consumer.Cluster.Replicas) != replicas-1 {
		log.Fatalf("the consumer has the leader %q and %d followers", leader, len(consumer.Cluster.Replicas))
	}
	for i := range q.workers {
		connection, streams := connectNATS(leader)
		subscription, err := streams.PullSubscribe("", "", nats.Bind(q.topic, natsConsumer))
		must(err)
		q.workers[i] = &natsWorker{connection: connection, subscription: subscription}
	}
}

type natsWorker struct {
	connection   *nats.Conn
	subscription *nats.Subscription
	held         *nats.Msg
}

func (w *natsWorker) next() (uint64, bool) {
	w.accept()
	messages, err := w.subscription.Fetch(1)
	if errors.Is(err, nats.ErrTimeout) {
		return 0, false
	}
	must(err)
	w.held = messages[0]
	metadata, err := w.held.Metadata()
	must(err)
	return metadata.Sequence.Stream, true
}

func (w *natsWorker) accept() {
	if w.held != nil {
		must(w.held.AckSync())
		w.held = nil
	}
}

func (w *natsWorker) close() { w.connection.Close() }
