package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	// retentionCheck is Imprint's default, and is set for Kafka.
	retentionCheck = 30 * time.Second
	// kafkaSession is the default of broker.session.timeout.ms. A killed broker cannot register again until its session has expired.
	kafkaSession = 9 * time.Second
	// kafkaController is the id of a node that is only that. Brokers that are also the controllers cannot all stop cleanly at once.
	kafkaController = replicas + 1
)

// A turn is the life of one system's cluster, with one shape of data.
type turn struct {
	cluster
	volumes volumes
	servers [replicas]*server
	// environment is added to that of the servers that start from now on.
	environment []string
	topic       string
	partitions  int
	verb        string
	// watchdog ends a run that hangs.
	watchdog *time.Timer
}

// agedCluster describes a cluster on the volumes: Imprint's if there is a binary, and else Kafka's.
func agedCluster(name, binary string) cluster {
	n := &nodes{binary: binary, basePort: *basePort}
	c := cluster{name: name, brokers: n.addresses(kafkaPort), pids: make([]int, replicas), dir: filepath.Join(*workDir, "volumes")}
	if binary != "" {
		c.imprint = n
	}
	return c
}

// form starts a new cluster on empty volumes.
func (t *turn) form() (dissolve func()) {
	resetSyncs()
	stopController := func() {}
	if t.imprint == nil {
		stopController = t.prepareKafka()
	}
	t.start()
	if t.imprint != nil {
		t.imprint.run("cluster", "wait-ready")
	}
	t.awaitBrokers()
	return func() {
		t.stop(syscall.SIGKILL)
		stopController()
	}
}

// prepareKafka formats the volumes, and starts the controller, which is not throttled and never restarts.
func (t *turn) prepareKafka() (stopController func()) {
	address, dir := fmt.Sprint("127.0.0.1:", *basePort+10*kafkaController+kafkaPort), filepath.Join(*workDir, "controller")
	inParallel(kafkaController, func(i int) {
		properties := []string{
			fmt.Sprint("node.id=", i+1),
			fmt.Sprint("controller.quorum.voters=", kafkaController, "@", address),
			"controller.listener.names=CONTROLLER",
			"min.insync.replicas=2",
			fmt.Sprint("log.retention.check.interval.ms=", retentionCheck.Milliseconds()),
		}
		if i < replicas {
			properties = append(properties, "process.roles=broker", "listeners=PLAINTEXT://"+t.brokers[i], "log.dirs="+t.volumes[i].dir)
		} else {
			properties = append(properties, "process.roles=controller", "listeners=CONTROLLER://"+address, "log.dirs="+dir)
		}
		must(os.WriteFile(kafkaProperties(i+1), []byte(strings.Join(properties, "\n")), 0o644))
		mustRun("java", "-XX:TieredStopAtLevel=1", "-cp", kafkaClassPath(), "kafka.tools.StorageTool",
			"format", "-t", "aW1wcmludC1iZW5jaG1hcg", "-c", kafkaProperties(i+1))
	})
	controller := startServer("Kafka's controller", dir+".log", kafkaCommand(kafkaController))
	return func() {
		controller.stop(syscall.SIGKILL)
		must(os.RemoveAll(dir))
	}
}

func kafkaProperties(id int) string {
	return filepath.Join(*workDir, fmt.Sprint("kafka-", id, ".properties"))
}

func kafkaCommand(id int) *exec.Cmd {
	return exec.Command("java", "@"+filepath.Join(*sourceDir, "apache-kafka/jvm-options"), "-cp", kafkaClassPath(), "kafka.Kafka", kafkaProperties(id))
}

// start starts the servers that do not run.
func (t *turn) start() {
	for i, old := range t.servers {
		if old != nil && !old.isStopped.Load() {
			continue
		}
		var command *exec.Cmd
		if t.imprint != nil {
			command = t.nodeCommand(i)
		} else {
			command = kafkaCommand(i + 1)
		}
		command.Env = append(append(os.Environ(), "LD_PRELOAD="+*preload, "SYNCS_FILE="+syncsFile()), t.environment...)
		name := fmt.Sprint(t.name, "-", i+1)
		t.servers[i] = startServer(name, filepath.Join(*workDir, name+".log"), command)
		t.pids[i] = t.servers[i].process.Pid
	}
}

func (t *turn) stop(signal syscall.Signal) {
	inParallel(replicas, func(i int) { t.servers[i].stop(signal) })
}

// awaitReady returns when every server answers, and every partition has acknowledged a write.
func (t *turn) awaitReady() {
	const pause = 50 * time.Millisecond
	writer := t.eagerWriter(pause)
	defer writer.Close()
	t.writeToAll(writer)
	inParallel(replicas, func(i int) {
		client := t.client(kgo.SeedBrokers(t.brokers[i]), kgo.RequestRetries(0))
		defer client.Close()
		t.await("started", t.topic, pause, func() bool {
			_, err := client.SeedBrokers()[0].Request(ctx, metadataRequest(t.topic))
			return err == nil
		})
	})
}

// awaitInSync returns when all replicas have caught up.
func (t *turn) awaitInSync() {
	if t.imprint != nil {
		t.imprint.run("cluster", "wait-ready", "--timeout", stepLimit.String())
	}
	t.awaitPartitions("synchronized", func(*kadm.Client) {}, func(p kadm.PartitionDetail) bool { return len(p.ISR) == replicas })
}

// settle also gives each server its share of the leaders, which a restart leaves with those that came first.
func (t *turn) settle() {
	t.awaitInSync()
	elect := func(admin *kadm.Client) {
		all := kadm.TopicsSet{}
		for p := range t.partitions {
			all.Add(t.topic, int32(p))
		}
		// The metadata tells whether it worked.
		_, _ = admin.ElectLeaders(ctx, kadm.ElectPreferredReplica, all)
	}
	t.awaitPartitions("balanced", elect, func(p kadm.PartitionDetail) bool { return len(p.ISR) == replicas && p.Leader == p.Replicas[0] })
}

func (t *turn) awaitPartitions(what string, nudge func(*kadm.Client), isDone func(kadm.PartitionDetail) bool) {
	t.await(what, t.topic, 250*time.Millisecond, func() bool {
		// A client that lived longer would answer from its cache.
		client := t.client()
		defer client.Close()
		limited, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		metadata, err := admin(client).Metadata(limited, t.topic)
		if err != nil {
			return false
		}
		done := 0
		for _, p := range metadata.Topics[t.topic].Partitions {
			if isDone(p) {
				done++
			}
		}
		if done < t.partitions {
			nudge(admin(client))
		}
		return done == t.partitions
	})
}

// eagerWriter retries after this pause, so that its back-off does not hide how soon the servers are there.
func (t *turn) eagerWriter(pause time.Duration) *kgo.Client {
	return t.client(kgo.ProducerLinger(0), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.UnknownTopicRetries(-1),
		kgo.MetadataMinAge(pause), kgo.RetryBackoffFn(func(int) time.Duration { return pause }), kgo.AlwaysRetryEOF())
}

// writeToAll writes one record to each partition, and returns how long that took.
func (t *turn) writeToAll(writer *kgo.Client) time.Duration {
	var records []*kgo.Record
	for p := range t.partitions {
		records = append(records, &kgo.Record{Topic: t.topic, Partition: int32(p), Value: []byte("x")})
	}
	began := time.Now()
	must(writer.ProduceSync(ctx, records...).FirstErr())
	return time.Since(began)
}
