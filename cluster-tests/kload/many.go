package main

import (
	"context"
	"log"
	"maps"
	"math"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const manyRate = 500

// many is a steady load on 5,000 partitions. Imprint then loses a node under the same load on a second topic, so that the memory after
// the first is of nodes that have carried it. Kafka loses none, which would undo its warm-up.
func many(c cluster, scale float64) figures {
	partitions, f := max(int(5000*scale), replicas), figures{}
	began := time.Now()
	topic, drop := c.topic(partitions)
	s := c.openStream(topic, partitions)
	f["set-up s"] = time.Since(began).Seconds()
	var peak float64
	c.countElections(f, func() {
		sampleDuring(func() { c.measureStream(f, s, manyRate, 8**length) }, 200*time.Millisecond, func(time.Time) {
			peak = max(peak, c.residentMiB())
		})
	})
	f["memory: peak MiB"] = peak
	s.close()
	drop()
	maps.Copy(f, memory(c, scale))
	if c.imprint != nil {
		f["leaders after kill -9, s"] = c.failOver(partitions).Seconds()
		c.replaceNodes()
	}
	return f
}

// memory compares Imprint's resident memory after the preceding workloads, whose topics are deleted, with that before any load.
func memory(c cluster, _ float64) figures {
	if c.imprint == nil {
		return figures{}
	}
	time.Sleep(*rest - deletionTime)
	idle, now := c.imprint.idleMiB, c.residentMiB()
	return figures{"memory: idle MiB": idle, "memory: rested MiB": now, "memory: rested/idle": now / idle}
}

// countElections adds the new terms of Imprint's Raft groups, including leader transfers, while work runs. Each node counts all of them.
func (c cluster) countElections(f figures, work func()) {
	if c.imprint == nil {
		work()
		return
	}
	read := func() [replicas]float64 {
		// A node samples its terms periodically.
		time.Sleep(2 * time.Second)
		return c.imprint.metric("imprint_elections_total")
	}
	before := read()
	work()
	for i, after := range read() {
		f["elections"] = max(f["elections"], after-before[i])
	}
}

// failOver kills the node that leads the most partitions of a new topic under load. It returns the time until all other nodes name a
// living leader for every partition.
func (c cluster) failOver(partitions int) time.Duration {
	observer := c.client()
	defer observer.Close()
	topic, _ := c.topic(partitions)
	s := c.openStream(topic, partitions)
	defer s.close()
	var load sync.WaitGroup
	defer load.Wait()
	running, stop := context.WithCancel(ctx)
	defer stop()
	load.Go(func() { s.send(running, time.Now(), math.MaxInt, manyRate, nil) })
	load.Go(func() {
		for running.Err() == nil {
			s.reader.PollFetches(running)
		}
	})
	time.Sleep(*length)

	brokers := observer.SeedBrokers()
	led := leaderCounts(brokers[0], topic)
	victim := slices.Index(led[:], slices.Max(led[:]))
	defer c.startProfiler("failover")()
	began := time.Now()
	c.imprint.servers[victim].stop(syscall.SIGKILL)
	for _, survivor := range slices.Delete(brokers, victim, victim+1) {
		c.await("found leaders for", topic, 100*time.Millisecond, func() bool {
			led, living := leaderCounts(survivor, topic), 0
			for i, count := range led {
				if i != victim {
					living += count
				}
			}
			return living == partitions
		})
	}
	return time.Since(began)
}

// leaderCounts asks a broker how many of the topic's partitions each node leads.
func leaderCounts(broker *kgo.Broker, topic string) (led [replicas]int) {
	response, err := metadataRequest(topic).RequestWith(ctx, broker)
	if err != nil {
		log.Fatalf("metadata of %s: %v", topic, err)
	}
	for _, partition := range response.Topics[0].Partitions {
		if partition.Leader > 0 {
			led[partition.Leader-1]++
		}
	}
	return led
}

func metadataRequest(topic string) *kmsg.MetadataRequest {
	request := kmsg.NewPtrMetadataRequest()
	request.Topics = []kmsg.MetadataRequestTopic{{Topic: &topic}}
	return request
}
