package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"
)

var kafkaClassPath = sync.OnceValue(func() string {
	jars := exec.Command(filepath.Join(*sourceDir, "scripts/kafka-jars.sh"))
	jars.Stderr = os.Stderr
	dir, err := jars.Output()
	must(err)
	return strings.TrimSpace(string(dir)) + "/*"
})

// A jvm runs the commands of DefaultClients.java, one at a time.
type jvm struct {
	input  io.Writer
	output *bufio.Reader
}

var sharedJVM, baselineJVM = sync.OnceValue(startJVM), sync.OnceValue(startJVM)

func startJVM() jvm {
	command := exec.Command("java", "-Xmx1G", "-cp", kafkaClassPath(), filepath.Join(*sourceDir, "apache-kafka/DefaultClients.java"))
	command.Stderr, command.SysProcAttr = os.Stderr, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	input, err := command.StdinPipe()
	must(err)
	output, err := command.StdoutPipe()
	must(err)
	must(command.Start())
	return jvm{input, bufio.NewReader(output)}
}

// java returns a JVM that serves all rounds, so that it stays warm. Clusters that take turns share it.
func (c cluster) java() jvm {
	if *together && c.name == baselineName {
		return baselineJVM()
	}
	return sharedJVM()
}

// ask sends a line, and waits for the reply.
func (j jvm) ask(line string) (latencies []time.Duration) {
	_, err := fmt.Fprintln(j.input, line)
	must(err)
	for {
		reply, err := j.output.ReadString('\n')
		if err != nil {
			log.Fatalf("Java's client did not finish %q", line)
		}
		if list, isDone := strings.CutPrefix(reply, "done "); isDone {
			must(json.Unmarshal([]byte(list), &latencies))
			return latencies
		}
	}
}

func (j jvm) run(c cluster, verb, topic string, count int) {
	j.ask(strings.TrimSpace(fmt.Sprintln(verb, strings.Join(c.brokers, ","), topic, count, c.caFile)))
}

// javaDefaults writes keyed 1 KiB records with Java's producer, and reads them back with its consumer.
func javaDefaults(c cluster, scale float64) figures {
	n, f, java := max(int(3e5*scale), 1), figures{}, c.java()
	topic, drop := c.topic(smallPartitions)
	defer drop()
	// These records load the clients' classes and warm them up.
	early := n / 5
	java.run(c, "write", topic, early)
	early += smallPartitions
	java.run(c, "read", topic, early)
	c.measure(f, "write: ", func() int {
		java.run(c, "write", topic, n)
		return n
	}, time.Second)
	syscall.Sync()
	c.measureRepeatedly(f, "read: ", early+n, func() { java.run(c, "read", topic, early+n) })
	return f
}

// javaTimed measures a command that connects and warms up, and then waits for a line before it runs for the length of a workload.
func javaTimed(verb string, partitions int) workload {
	return func(c cluster, _ float64) figures {
		f, java := figures{}, c.java()
		topic, drop := c.topic(partitions)
		defer drop()
		java.run(c, verb, topic, int(length.Milliseconds()))
		c.measure(f, "", func() int {
			latencies := java.ask("start")
			f.addPercentiles("", latencies)
			return len(latencies)
		}, 0)
		return f
	}
}
