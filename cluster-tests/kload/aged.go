// The benchmark of an aged cluster. Each system in turn gets the same three volumes, is filled once, and is then measured with an empty
// page cache. Device figures are the mean of the volumes, unless their name says otherwise.

package main

import (
	"flag"
	"fmt"
	"log"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

var (
	volumeDevices = flag.String("volumes", "", "aged: three loop `devices`, which are erased; selects the benchmark of scripts/aged-cluster.sh")
	volumeIOPS    = flag.Int("volume-iops", 0, "aged: the `operations` a second to which they are throttled; 0 for no limit")
	volumeRate    = flag.Float64("volume-rate", 125, "aged: the `MB/s` to which they are throttled")
	preload       = flag.String("preload", "", "aged: the `library` built from preload/slow-syncs.c")
	startKafka    = flag.Bool("start-kafka", false, "aged: compare with Kafka")
	onlyShape     = flag.String("shape", "", "aged: only this shape: 300 or 6, or json or 1000, which run only on request")
	probeWrites   = flag.Bool("probe", false, "aged: time 200 further writes a second beside the producer")
	onlySystem    = flag.String("only", "", "aged: only this system: Imprint, Kafka or Baseline")
)

const (
	agedBytes = 2e9
	// stepLimit ends a run that hangs.
	stepLimit = 8 * time.Minute
)

var agedRows = []string{"control", "produce", "kill-start", "idle", "replay", "rolling-restart", "clean-start", "failover"}

type shape struct {
	name       string
	partitions int
	configs    map[string]string
	// verb is the command of DefaultClients.java that fills it.
	verb string
}

// label names the partitions that really ran, and all that differs from the defaults.
func (s shape) label() string {
	label := fmt.Sprint(s.partitions)
	if variant, found := strings.CutPrefix(s.verb, "write-"); found {
		label += ", " + variant
	}
	if *volumeIOPS > 0 {
		label += fmt.Sprint(", ", *volumeIOPS, " IOPS")
	}
	if *synced {
		label += ", synced"
	}
	return label
}

// agedShapes scales the number of small partitions with the data, so that each keeps a closed segment.
func agedShapes() []shape {
	week := fmt.Sprint((7 * 24 * time.Hour).Milliseconds())
	small := map[string]string{"retention.ms": week, "segment.bytes": fmt.Sprint(4 << 20)}
	shapes := []shape{
		{"300", max(int(300**scale), replicas), small, "write"},
		{"6", 6, map[string]string{"retention.ms": week}, "write"},
	}
	if *onlyShape == "" {
		return shapes
	}
	shapes = append(shapes, shape{"json", 300, small, "write-json"}, shape{"1000", 1000, small, "write-4k"})
	return slices.DeleteFunc(shapes, func(s shape) bool { return s.name != *onlyShape })
}

func compareAged(rows []string) {
	if len(rows) == 0 {
		rows = agedRows
	}
	for _, row := range rows {
		if !slices.Contains(agedRows, row) {
			log.Fatalf("no row %q; there are: %s", row, strings.Join(agedRows, " "))
		}
	}
	clusters := []cluster{agedCluster("Imprint", *binaryPath)}
	if *startKafka {
		clusters = append(clusters, agedCluster("Kafka", ""))
	} else if *baseline != "" {
		clusters = append(clusters, agedCluster("Baseline", *baseline))
	}
	clusters = slices.DeleteFunc(clusters, func(c cluster) bool { return *onlySystem != "" && !strings.EqualFold(c.name, *onlySystem) })
	shapes := agedShapes()
	if len(clusters) == 0 || len(shapes) == 0 {
		log.Fatal("-only must name one of the compared systems, and -shape must be 300, 6, json or 1000")
	}
	devices := strings.Fields(*volumeDevices)
	if len(devices) != replicas || *binaryPath == "" || *workDir == "" || *preload == "" || *rounds < 1 || *scale < 0.001 {
		log.Fatal("needs three -volumes, -imprint, -dir, -preload, -rounds of at least 1 and a -scale of at least 0.001")
	}
	var all volumes
	for i, device := range devices {
		all[i] = volume{device, filepath.Join(clusters[0].dir, fmt.Sprint(i+1))}
	}

	var names []string
	results := map[string][][]figures{}
	for _, s := range shapes {
		for column, c := range clusters {
			t := &turn{cluster: c, volumes: all, partitions: s.partitions, verb: s.verb}
			t.run(s, rows, func(row string, f figures) {
				name := fmt.Sprint(s.label(), ": ", row)
				f.log(c, name)
				if results[name] == nil {
					names = append(names, name)
				}
				round := slices.IndexFunc(results[name], func(each []figures) bool { return each[column] == nil })
				if round < 0 {
					round, results[name] = len(results[name]), append(results[name], make([]figures, len(clusters)))
				}
				results[name][round][column] = f
			})
		}
	}
	summarize(clusters, names, results).write()
}

// run reports the figures of the rows.
func (t *turn) run(s shape, rows []string, report func(row string, f figures)) {
	t.watchdog = time.AfterFunc(stepLimit, func() { log.Fatalf("%s has not finished a step in %s", t.name, stepLimit) })
	defer t.watchdog.Stop()
	progress := func(row string, f figures) {
		t.watchdog.Reset(stepLimit)
		report(row, f)
	}
	t.volumes.each(volume.format)
	defer t.volumes.each(volume.unmount)
	if slices.Contains(rows, "control") {
		progress("control", t.volumes.control())
	}
	if !slices.ContainsFunc(rows, func(row string) bool { return row != "control" }) {
		return
	}
	dissolve := t.form()
	defer dissolve()
	t.topic, _ = t.cluster.topic(t.partitions)
	t.configure(t.topic, s.configs)
	t.settle()
	progress("limits", t.observeLimits(func() { t.measureRows(rows, progress) }))
}

// measureRows orders the rows so that one fill serves them all, and each reader finds processes that have not read before.
func (t *turn) measureRows(rows []string, report func(row string, f figures)) {
	wants := func(row string) bool { return slices.Contains(rows, row) }
	// Kafka's pause is its session timeout, and each of its starts takes long.
	repeats := *rounds
	if t.imprint == nil {
		repeats = 1
	}
	var emptyPauses, agedPauses []float64
	failOver := func(row string, round int) float64 {
		f := t.failOver(round % replicas)
		report(row, f)
		return f[pauseFigure]
	}

	for round := 0; round < repeats && wants("failover"); round++ {
		if round > 0 {
			t.restart(syscall.SIGTERM)
		}
		emptyPauses = append(emptyPauses, failOver("failover, empty", round))
		t.revive()
	}
	records := int(agedBytes * *scale / javaRecordBytes)
	report("produce", t.produce(records))
	// This kill follows heavy writes, since a server that has rested may have less to recover.
	if wants("kill-start") {
		report("kill-start", t.restart(syscall.SIGKILL))
	} else if wants("idle") || wants("replay") {
		t.restart(syscall.SIGTERM)
	}
	if wants("idle") {
		report("idle", t.idle())
	}
	if wants("replay") {
		report("replay", t.replay(records))
	}
	if wants("rolling-restart") && t.imprint != nil {
		report("rolling-restart", t.restartInTurn())
	}
	for round := 0; round < repeats && (wants("clean-start") || wants("failover")); round++ {
		if round > 0 {
			t.revive()
		}
		report("clean-start", t.restart(syscall.SIGTERM))
		if wants("failover") {
			agedPauses = append(agedPauses, failOver("failover, aged", round))
		}
	}
	if wants("failover") {
		// A survivor lags only at some kills, so the median alone can hide a stall.
		aged, empty := newCell(agedPauses), newCell(emptyPauses)
		report("failover", figures{"median pause, aged to empty": aged.Median / empty.Median, "longest pause, aged to empty": aged.Max / empty.Max})
	}
}
