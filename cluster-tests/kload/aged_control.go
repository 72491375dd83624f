package main

import (
	"encoding/binary"
	"io"
	"log"
	"math"
	"os"
	"path/filepath"
	"slices"
	"time"
)

const (
	controlSeconds = 2
	// A throttle allows bursts of about a tenth of a second, and each pass has a start and an end.
	controlTolerance = 0.15
)

// control loads all volumes at once: with buffered writes, as Kafka does, with synced ones, as Imprint does, and with cold reads.
func (all volumes) control() figures {
	chunk := slices.Concat(random(128)...)
	path := func(v volume) string { return filepath.Join(v.dir, "control") }
	write := func(v volume, afterChunk func(*os.File) error) {
		file, err := os.Create(path(v))
		must(err)
		for range max(int(*volumeRate*1e6*controlSeconds)/len(chunk), 1) {
			_, err := file.Write(chunk)
			must(err)
			must(afterChunk(file))
		}
		must(file.Close())
	}
	f := figures{}
	pass := func(figure string, work func(v volume)) {
		u := all.during(func() { all.each(work) })
		f[figure] = (u.mean.readMB + u.mean.writtenMB) / u.seconds
		if math.Abs(f[figure] / *volumeRate - 1) > controlTolerance {
			log.Printf("warning: %s is %s, not %s: compare device bytes and calls instead of times", figure, number(f[figure]), number(*volumeRate))
		}
	}
	remove := func(v volume) { must(os.Remove(path(v))) }

	all.each(func(v volume) { write(v, func(*os.File) error { return nil }) })
	pass("writeback of buffered writes, MB/s", volume.flush)
	all.each(remove)
	pass("synced writes, MB/s", func(v volume) { write(v, (*os.File).Sync) })
	all.each(volume.evict)
	pass("cold reads, MB/s", func(v volume) {
		file, err := os.Open(path(v))
		must(err)
		defer file.Close()
		_, err = io.Copy(io.Discard, file)
		must(err)
	})
	if *volumeIOPS > 0 {
		// A cached file may have pages of more than a block.
		all.each(volume.evict)
		u := all.during(func() { all.each(func(v volume) { writeBlocks(path(v), *volumeIOPS*controlSeconds) }) })
		f["scattered writes/s"] = u.mean.writes / u.seconds
	}
	all.each(remove)
	return f
}

// writeBlocks overwrites every other block of 4 KiB, so that the device can merge none, and syncs the file.
func writeBlocks(path string, count int) {
	file, err := os.OpenFile(path, os.O_WRONLY, 0)
	must(err)
	defer file.Close()
	block := make([]byte, 4096)
	for n := range count {
		_, err := file.WriteAt(block, int64(2*n*len(block)))
		must(err)
	}
	must(file.Sync())
}

// observeLimits returns what the servers themselves got from the volumes while work ran.
func (t *turn) observeLimits(work func()) figures {
	const read, written = "peak reads, MB/s", "peak writes, MB/s"
	f, meter := figures{}, t.volumes.meter()
	sampleDuring(work, controlSeconds*time.Second, func(time.Time) {
		if u := meter(); u.seconds >= 1 {
			f[read], f[written] = max(f[read], u.busiest.readMB/u.seconds), max(f[written], u.busiest.writtenMB/u.seconds)
			meter = t.volumes.meter()
		}
	})
	syncs := readSyncs()
	if syncs.Count == 0 {
		log.Fatalf("the syncs of %s bypass %s", t.name, *preload)
	}
	f["mean sync, ms"] = float64(syncs.Nanoseconds) / float64(syncs.Count) / 1e6
	return f
}

// syncTotals are the counters of preload/slow-syncs.c, for all servers together.
type syncTotals struct{ Count, Nanoseconds int64 }

func syncsFile() string { return filepath.Join(*workDir, "syncs") }

func resetSyncs() { must(os.WriteFile(syncsFile(), make([]byte, binary.Size(syncTotals{})), 0o644)) }

func readSyncs() (totals syncTotals) {
	bytes, err := os.ReadFile(syncsFile())
	must(err)
	_, err = binary.Decode(bytes, binary.NativeEndian, &totals)
	must(err)
	return totals
}
