package main

import (
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

// A node's ports, in order.
const (
	clientPort = iota
	peerPort
	httpPort
	kafkaPort
)

// nodes are the processes of an Imprint cluster. They end with this one.
type nodes struct {
	binary   string
	basePort int
	servers  [replicas]*server
	// idleMiB is their resident memory before any load.
	idleMiB float64
}

func startImprint(name, binary string, basePort int) cluster {
	n := &nodes{binary: binary, basePort: basePort}
	c := cluster{name: name, brokers: n.addresses(kafkaPort), pids: make([]int, replicas), dir: filepath.Join(*workDir, name), imprint: n}
	c.tlsBrokers = c.brokers
	c.startNodes()
	return c
}

func (n *nodes) addresses(port int) (all []string) {
	for id := 1; id <= replicas; id++ {
		all = append(all, fmt.Sprint("127.0.0.1:", n.basePort+10*id+port))
	}
	return all
}

func (c cluster) startNodes() {
	for i := range replicas {
		c.startNode(i)
	}
	c.imprint.run("cluster", "wait-ready")
	c.awaitBrokers()
	time.Sleep(time.Second)
	c.imprint.idleMiB = c.residentMiB()
	log.Printf("%s has the processes %s", c.name, c.pidList())
}

func (c cluster) startNode(i int) {
	id := fmt.Sprint(i + 1)
	s := startServer("node "+id+" of "+c.name, c.dir+"-"+id+".log", c.nodeCommand(i))
	c.pids[i], c.imprint.servers[i] = s.process.Pid, s
}

func (c cluster) nodeCommand(i int) *exec.Cmd {
	n, id := c.imprint, fmt.Sprint(i+1)
	command := exec.Command(n.binary, "serve", "--node-id", id, "--data-dir", filepath.Join(c.dir, id),
		"--seeds", strings.Join(n.addresses(peerPort), ","), "--listen-client", n.addresses(clientPort)[i],
		"--listen-peer", n.addresses(peerPort)[i], "--listen-http", n.addresses(httpPort)[i],
		"--set", "kafka.listeners="+n.addresses(kafkaPort)[i])
	command.Args = append(command.Args, tlsFlags(id)...)
	return command
}

// replaceNodes starts a new, empty cluster in place of this one.
func (c cluster) replaceNodes() {
	c.removeNodes()
	c.startNodes()
}

func (c cluster) stopNodes(signal syscall.Signal) {
	inParallel(replicas, func(i int) { c.imprint.servers[i].stop(signal) })
}

func (c cluster) removeNodes() {
	c.stopNodes(syscall.SIGKILL)
	must(os.RemoveAll(c.dir))
	syscall.Sync()
}

// run returns the output of the command line.
func (n *nodes) run(args ...string) []byte {
	command, problems := exec.Command(n.binary, args...), new(strings.Builder)
	command.Env = append(os.Environ(), "IMPRINT_SERVER="+strings.Join(n.addresses(clientPort), ","))
	command.Stderr = problems
	output, err := command.Output()
	if err != nil {
		log.Fatalf("imprint %v: %v: %s", args, err, problems)
	}
	return output
}

// metric returns each node's value of a metric without labels.
func (n *nodes) metric(name string) (values [replicas]float64) {
	for i, address := range n.addresses(httpPort) {
		response, err := http.Get("http://" + address + "/metrics")
		must(err)
		text, err := io.ReadAll(response.Body)
		must(err)
		must(response.Body.Close())
		_, after, _ := strings.Cut(string(text), "\n"+name+" ")
		if _, err := fmt.Sscan(after, &values[i]); err != nil {
			log.Fatalf("%s of %s: %v", name, address, err)
		}
	}
	return values
}
