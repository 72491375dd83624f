package main

import (
	"log"
	"math"
	"slices"
	"strings"
	"time"
)

// warm repeats a mix of workloads until two passes in a row have not lowered the geometric mean of the CPU times per record by 3 %.
func warm(c cluster, names []string) {
	if *warmUp == 0 {
		return
	}
	log.Printf("warming %s", c.name)
	end, lowest := time.Now().Add(*warmUp), math.Inf(1)
	for flat := 0; flat < 2; {
		var logarithms, count float64
		for _, name := range mix(names) {
			if time.Now().After(end) {
				log.Printf("warning: the CPU time of %s may still be falling after %s", c.name, *warmUp)
				return
			}
			for figure, value := range run(c, name, *scale/4) {
				if strings.HasSuffix(figure, cpuPerRecord) {
					logarithms, count = logarithms+math.Log(value), count+1
				}
			}
		}
		mean := math.Exp(logarithms / count)
		log.Printf("warm-up pass: geometric mean of %s %s", cpuPerRecord, number(mean))
		flat++
		if mean < 0.97*lowest {
			lowest, flat = mean, 0
		}
	}
}

// mix is the load that warms Kafka for the named workloads. The standard ones share their code paths, so they all run for any of them.
func mix(names []string) []string {
	var mixed []string
	for _, name := range names {
		if strings.HasPrefix(name, "jobs") {
			mixed = append(mixed, "jobs-warm-up")
			continue
		}
		// A JIT compiler counts calls, and the other workloads make few requests.
		mixed = append(mixed, "steady-100")
		if slices.Contains(standard, name) || name == "curve" || name == "many" || name == "memory" {
			mixed = append(mixed, standard...)
		} else {
			mixed = append(mixed, name)
		}
	}
	slices.Sort(mixed)
	return slices.Compact(mixed)
}
