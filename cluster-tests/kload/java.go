package main

import (
	"bufio"
	"fmt"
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

// java returns a function that runs one command of DefaultClients.java. One JVM serves all rounds, so that it stays warm.
var java = sync.OnceValue(func() func(c cluster, verb, topic string, records int) {
	command := exec.Command("java", "-Xmx1G", "-cp", kafkaClassPath(), filepath.Join(*sourceDir, "apache-kafka/DefaultClients.java"))
	command.Stderr, command.SysProcAttr = os.Stderr, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	input, err := command.StdinPipe()
	must(err)
	output, err := command.StdoutPipe()
	must(err)
	must(command.Start())
	replies := bufio.NewScanner(output)
	return func(c cluster, verb, topic string, records int) {
		line := fmt.Sprint(verb, " ", strings.Join(c.brokers, ","), " ", topic, " ", records)
		_, err := fmt.Fprintln(input, line)
		must(err)
		for replies.Scan() {
			if replies.Text() == line {
				return
			}
		}
		log.Fatalf("Java's client did not finish %q", line)
	}
})

// javaDefaults writes keyed 1 KiB records with Java's producer, and reads them back with its consumer.
func javaDefaults(c cluster, scale float64) figures {
	n, f := max(int(3e5*scale), 1), figures{}
	topic, drop := c.topic(smallPartitions)
	defer drop()
	run := java()
	// The first use of a cluster loads classes.
	run(c, "read", topic, smallPartitions)
	c.measure(f, "write: ", func() int {
		run(c, "write", topic, n)
		return n
	}, time.Second)
	syscall.Sync()
	c.measureRepeatedly(f, "read: ", n, func() { run(c, "read", topic, n+smallPartitions) })
	return f
}
