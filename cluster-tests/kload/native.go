package main

import (
	"bytes"
	"fmt"
	"os"
	"strings"
)

// native runs Imprint's command line, which uses gRPC. It trains profile-guided builds, and has no figures.
func native(c cluster, scale float64) figures {
	if c.imprint == nil {
		return figures{}
	}
	topic, drop := c.topic(replicas)
	defer drop()
	run := func(format string, args ...any) []byte {
		return c.imprint.run(strings.Fields(fmt.Sprintf(format, args...))...)
	}
	input := c.dir + "-input"
	produce := func(format string, text []byte) {
		must(os.WriteFile(input, text, 0o644))
		c.imprint.run("produce", topic, "--input", format, "--file", input)
	}
	lines := events()
	produce("lines", bytes.Join(lines[:min(max(int(2e5*scale), 1), len(lines))], []byte("\n")))
	produce("json", run("consume %s --exit-at-end -o json", topic))
	run("consume %s --exit-at-end --group %[1]s", topic)

	timing := fmt.Sprintf("--warm-up 0 --seconds %.0f", length.Seconds())
	run("bench end-to-end %s", timing)
	for _, shape := range []string{"--producers 16", "--size 100 --batch 1000"} {
		run("bench produce --topic %s %s %s", topic, shape, timing)
	}
	run("bench consume %s", topic)
	return figures{}
}
