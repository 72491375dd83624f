// Kload measures Imprint on this machine with one Kafka client, franz-go: alone, or beside Kafka or another Imprint binary.
// The java-* workloads use Java's clients. The jobs-* and key-order* workloads also use gRPC, and jobs can run beside NATS.
// scripts/compare-with-kafka.sh builds and runs it, and starts Kafka. scripts/aged-cluster.sh runs the part in aged.go. It needs Linux.
package main

import (
	"flag"
	"fmt"
	"log"
	"maps"
	"slices"
	"strings"
	"syscall"
	"time"
)

var (
	rounds = flag.Int("rounds", 3, "measured rounds")
	length = flag.Duration("length", 4*time.Second, "least duration of a timed workload, and of reading; steady-* and beside-* take twice that, and many 8 times")
	scale  = flag.Float64("scale", 1, "factor on the records that a bulk, queue or compaction workload writes, and on the partitions of many;\n"+
		"below 1 it shrinks what key-order* skip, and above 1 it lengthens the backlogs of jobs* and key-order")
	warmUp   = flag.Duration("warm-up", time.Hour, "longest warm-up of Kafka; 0 for none")
	together = flag.Bool("together", false, "with -baseline: load both clusters at the same time, so that the machine's speed cancels out of the CPU ratios")
	synced   = flag.Bool("synced", false, "create topics with flush.messages=1, and run NATS with sync_interval: always")

	partitions = flag.Int("partitions", 1, "partitions of the topic that a compaction workload compacts")
	rest       = flag.Duration("rest", time.Minute, "time from deleting the topics until memory and many read the resident memory")
	profiler   = flag.String("profiler", "", "shell `command` that runs during each measurement of Imprint and then gets SIGINT, such as\n"+
		"'perf record -g -p $PIDS -o $CLUSTER-$PHASE.data'; PHASE is write, read or load")

	jsonFile     = flag.String("json", "", "also write the results, with each round's values, to this `file` as JSON")
	markdownFile = flag.String("markdown", "", "also write the results to this `file` as a Markdown table")

	binaryPath  = flag.String("imprint", "", "the `binary` to measure")
	baseline    = flag.String("baseline", "", "another Imprint `binary` to compare it with")
	kafka       = flag.String("kafka", "", "`'BROKERS TLS_BROKERS PIDS DATA_DIR'` of a running Kafka to compare it with")
	natsServer  = flag.String("nats", "", "a nats-server `binary` to compare it with, in the workload jobs")
	workDir     = flag.String("dir", "", "the `directory` for the data and logs of Imprint's nodes")
	tlsDir      = flag.String("tls", "", "a `directory` from imprint tls init, which the tls-* workloads need")
	sourceDir   = flag.String("source", "", "the path of the cluster-tests `directory`, which the workloads with Java's clients need")
	lightClient = flag.String("light-client", "", "`'TOPIC BROKER...'`: run only as the light client of a beside-* workload")
	basePort    = flag.Int("port", 31500, "the nodes use ports from 10 to 63 above this")
)

// figures maps a name such as "write: records/s" to its value in one run of a workload.
type figures map[string]float64

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	log.SetFlags(log.Ltime)
	flag.Parse()
	if fields := strings.Fields(*lightClient); len(fields) > 0 {
		runLightClient(fields[0], fields[1:])
		return
	}
	if *volumeDevices != "" {
		compareAged(flag.Args())
		return
	}
	names := flag.Args()
	if len(names) == 0 {
		names = standard
	}
	rivals := slices.DeleteFunc([]string{*baseline, *kafka, *natsServer}, func(value string) bool { return value == "" })
	if *binaryPath == "" || *workDir == "" || len(rivals) > 1 {
		log.Fatal("needs -imprint, -dir, and at most one of -baseline, -kafka and -nats")
	}
	if *natsServer != "" && !slices.Equal(names, []string{"jobs"}) {
		log.Fatal("NATS can run only the workload jobs")
	}
	if *together && (*baseline == "" || slices.Contains(names, "beside-mirror")) {
		log.Fatal("-together needs -baseline, and cannot run beside-mirror")
	}
	if *rounds < 1 || *length < time.Second || *scale <= 0 || *partitions < 1 {
		log.Fatal("needs -rounds of at least 1, -length of at least 1s and a positive -scale and -partitions")
	}
	for _, name := range names {
		if workloads[name] == nil {
			log.Fatalf("no workload %q; there are: %s", name, strings.Join(slices.Sorted(maps.Keys(workloads)), " "))
		}
	}
	var others []cluster
	if *kafka != "" {
		c, err := parseKafka(*kafka)
		must(err)
		c.awaitBrokers()
		c.deleteLeftovers()
		warm(c, names)
		others = append(others, c)
	}
	if *baseline != "" {
		others = append(others, startImprint(baselineName, *baseline, *basePort+10*replicas))
	}
	if *natsServer != "" {
		others = append(others, startNATS(*natsServer, *basePort+10*replicas))
	}
	clusters := append([]cluster{startImprint("Imprint", *binaryPath, *basePort)}, others...)
	summarize(clusters, names, compare(clusters, names)).write()
	// An instrumented binary writes its profile only when it exits by itself.
	clusters[0].stopNodes(syscall.SIGTERM)
}

func run(c cluster, name string, scale float64) figures {
	f := workloads[name](c, scale)
	f.log(c, name)
	return f
}

func (f figures) log(c cluster, name string) {
	var cells []string
	for _, figure := range slices.Sorted(maps.Keys(f)) {
		cells = append(cells, fmt.Sprintf("%s %s", figure, number(f[figure])))
	}
	log.Printf("%s %s: %s", c.name, name, strings.Join(cells, "; "))
}

// compare returns each workload's rounds, and in each round the figures of each cluster. The clusters take turns to go first.
func compare(clusters []cluster, names []string) map[string][][]figures {
	results := map[string][][]figures{}
	for round := range *rounds {
		log.Printf("round %d", round+1)
		for _, name := range names {
			each := make([]figures, len(clusters))
			runOn := func(i int) { each[i] = run(clusters[i], name, *scale) }
			if *together {
				inParallel(len(clusters), runOn)
			} else {
				for turn := range clusters {
					runOn((round + turn) % len(clusters))
				}
			}
			results[name] = append(results[name], each)
		}
	}
	return results
}
