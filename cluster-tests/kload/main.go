// Kload drives two Kafka-protocol clusters on this machine with one client, franz-go, and compares them.
// scripts/compare-with-kafka.sh starts the clusters and runs it. It needs Linux.
package main

import (
	"cmp"
	"flag"
	"fmt"
	"log"
	"maps"
	"math"
	"os"
	"slices"
	"strings"
	"text/tabwriter"
	"time"
)

var (
	rounds = flag.Int("rounds", 3, "measured rounds")
	length = flag.Duration("length", 4*time.Second, "least duration of a timed workload, and of reading")
	scale  = flag.Float64("scale", 1, "factor on the number of records that a bulk, queue or compaction workload writes")
	warmUp = flag.Duration("warm-up", 10*time.Minute, "longest warm-up of each cluster; 0 for none")
	synced = flag.Bool("synced", false, "create topics with flush.messages=1")

	partitions = flag.Int("partitions", 1, "partitions of the topic that a compaction workload compacts")
	imprint    = flag.String("imprint", "imprint", "the binary that asks the cluster named Imprint to compact; it reads IMPRINT_SERVER")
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
	var clusters []cluster
	flag.Func("cluster", "`'NAME BROKERS PIDS DATA_DIR'`, twice; ratios are of the first to the second", func(text string) error {
		c, err := parseCluster(text)
		clusters = append(clusters, c)
		return err
	})
	flag.Parse()
	names := flag.Args()
	if len(names) == 0 {
		names = []string{"small", "large", "json-zstd"}
	}
	if len(clusters) != 2 || *rounds < 1 || *length < time.Second || *scale <= 0 || *partitions < 1 {
		log.Fatal("needs -cluster twice, -rounds of at least 1, -length of at least 1s and a positive -scale and -partitions")
	}
	for _, name := range names {
		if workloads[name] == nil {
			log.Fatalf("no workload %q; there are: %s", name, strings.Join(slices.Sorted(maps.Keys(workloads)), " "))
		}
	}
	for _, c := range clusters {
		c.awaitBrokers()
		warm(c, names[len(names)-1])
	}
	report(clusters, names, compare(clusters, names))
}

func run(c cluster, name string, scale float64) figures {
	f := workloads[name](c, scale)
	var cells []string
	for _, figure := range slices.Sorted(maps.Keys(f)) {
		cells = append(cells, fmt.Sprintf("%s %s", figure, number(f[figure])))
	}
	log.Printf("%s %s: %s", c.name, name, strings.Join(cells, "; "))
	return f
}

// warm repeats a workload until three passes in a row have lowered no CPU time per record by 3 %.
func warm(c cluster, name string) {
	if *warmUp == 0 {
		return
	}
	log.Printf("warming %s", c.name)
	end := time.Now().Add(*warmUp)
	// A JIT compiler counts calls, and bulk workloads make few requests.
	run(c, "steady-100", 1)
	lowest := figures{}
	for flat := 0; flat < 3; {
		if time.Now().After(end) {
			log.Printf("warning: the CPU time of %s may still be falling after %s", c.name, *warmUp)
			return
		}
		flat++
		for figure, value := range run(c, name, *scale/4) {
			if strings.HasSuffix(figure, cpuPerRecord) && value < 0.97*cmp.Or(lowest[figure], math.Inf(1)) {
				lowest[figure], flat = value, 0
			}
		}
	}
}

// compare returns each workload's rounds. The clusters take turns to go first.
func compare(clusters []cluster, names []string) map[string][][2]figures {
	results := map[string][][2]figures{}
	for round := range *rounds {
		log.Printf("round %d", round+1)
		for _, name := range names {
			var pair [2]figures
			for _, i := range []int{round % 2, 1 - round%2} {
				pair[i] = run(clusters[i], name, *scale)
			}
			results[name] = append(results[name], pair)
		}
	}
	return results
}

func report(clusters []cluster, names []string, results map[string][][2]figures) {
	table := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintf(table, "workload\tfigure\t%s\t%s\tratio\n", clusters[0].name, clusters[1].name)
	for _, name := range names {
		for _, figure := range slices.Sorted(maps.Keys(results[name][0][0])) {
			var first, second, ratios []float64
			for _, pair := range results[name] {
				a, b := pair[0][figure], pair[1][figure]
				first, second, ratios = append(first, a), append(second, b), append(ratios, a/b)
			}
			fmt.Fprintf(table, "%s\t%s\t%s\t%s\t%s\n", name, figure, summary(first), summary(second), summary(ratios))
		}
	}
	must(table.Flush())
}

// summary gives the median and the range.
func summary(values []float64) string {
	slices.Sort(values)
	last := len(values) - 1
	median := (values[last/2] + values[(last+1)/2]) / 2
	return fmt.Sprintf("%s (%s-%s)", number(median), number(values[0]), number(values[last]))
}

func number(value float64) string {
	if value >= 1000 {
		return fmt.Sprintf("%.0f", value)
	}
	return fmt.Sprintf("%.4g", value)
}
