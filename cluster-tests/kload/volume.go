package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// A volume is a throttled loop device that scripts/aged-cluster.sh made, and the data directory at which it is mounted.
type volume struct{ device, dir string }

type volumes [replicas]volume

func (all volumes) each(work func(v volume)) { inParallel(replicas, func(i int) { work(all[i]) }) }

// format mounts a new file system, which has nothing left to initialize in the background.
func (v volume) format() {
	mustRun("mkfs.ext4", "-q", "-F", "-m", "0", "-i", "131072", "-E", "lazy_itable_init=0,lazy_journal_init=0", v.device)
	must(os.MkdirAll(v.dir, 0o755))
	v.mount()
	must(os.Remove(filepath.Join(v.dir, "lost+found")))
}

func (v volume) mount() { must(unix.Mount(v.device, v.dir, "ext4", unix.MS_NOATIME, "")) }

// unmount drops all that the kernel has cached of the volume.
func (v volume) unmount() { must(unix.Unmount(v.dir, 0)) }

func (v volume) flush() {
	dir, err := os.Open(v.dir)
	must(err)
	defer dir.Close()
	must(unix.Syncfs(int(dir.Fd())))
}

// evict drops the files of a running server from the page cache, except the pages that it has mapped.
func (v volume) evict() {
	v.flush()
	for path := range allocated(v.dir) {
		file, err := os.Open(path)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		must(err)
		must(unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_DONTNEED))
		must(file.Close())
	}
}

// deviceUse counts the requests that a device has completed, after merging.
type deviceUse struct{ reads, readMB, writes, writtenMB float64 }

func (v volume) use() (u deviceUse) {
	const sectorMB = 512 / 1e6
	stat, err := os.ReadFile(filepath.Join("/sys/block", strings.TrimPrefix(v.device, "/dev/"), "stat"))
	must(err)
	var skipped float64
	_, err = fmt.Sscan(string(stat), &u.reads, &skipped, &u.readMB, &skipped, &u.writes, &skipped, &u.writtenMB)
	must(err)
	u.readMB, u.writtenMB = u.readMB*sectorMB, u.writtenMB*sectorMB
	return u
}

// usage is what the volumes did in a period.
type usage struct {
	seconds float64
	// busiest has the highest value of each field.
	mean, busiest deviceUse
}

// meter returns a function that tells the usage since this call.
func (all volumes) meter() func() usage {
	var before [replicas]deviceUse
	for i, v := range all {
		before[i] = v.use()
	}
	began := time.Now()
	return func() (u usage) {
		add := func(mean, busiest *float64, value float64) {
			*mean, *busiest = *mean+value/replicas, max(*busiest, value)
		}
		for i, v := range all {
			now := v.use()
			add(&u.mean.reads, &u.busiest.reads, now.reads-before[i].reads)
			add(&u.mean.readMB, &u.busiest.readMB, now.readMB-before[i].readMB)
			add(&u.mean.writes, &u.busiest.writes, now.writes-before[i].writes)
			add(&u.mean.writtenMB, &u.busiest.writtenMB, now.writtenMB-before[i].writtenMB)
		}
		u.seconds = time.Since(began).Seconds()
		return u
	}
}

func (all volumes) during(work func()) usage {
	read := all.meter()
	work()
	return read()
}
