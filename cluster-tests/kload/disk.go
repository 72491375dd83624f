package main

import (
	"bytes"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"syscall"
)

// allocation maps each file to the bytes of its blocks. Holes, as in Kafka's index files, take none.
type allocation map[string]int64

func allocated(dir string) allocation {
	files := allocation{}
	must(filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		if err == nil && info.Mode().IsRegular() {
			files[path] = info.Sys().(*syscall.Stat_t).Blocks * 512
		}
		if path != dir && errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		return err
	}))
	return files
}

// since returns the growth of the files, with and without the preallocated zeros at the end of new ones.
// Files that were deleted meanwhile do not offset it.
func (now allocation) since(before allocation) (all, written int64) {
	for path, size := range now {
		old, existed := before[path]
		growth := max(size-old, 0)
		all += growth
		if !existed {
			growth = min(growth, lengthWithoutZeros(path))
		}
		written += growth
	}
	return all, written
}

// inNewDirectories returns the files whose directories had none before: those of the topics that were created since.
func (now allocation) inNewDirectories(before allocation) allocation {
	existed := map[string]bool{}
	for path := range before {
		existed[filepath.Dir(path)] = true
	}
	files := maps.Clone(now)
	maps.DeleteFunc(files, func(path string, _ int64) bool { return existed[filepath.Dir(path)] })
	return files
}

func (a allocation) bytes() (total int64) {
	for _, size := range a {
		total += size
	}
	return total
}

func lengthWithoutZeros(path string) int64 {
	file, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return 0
	}
	must(err)
	defer file.Close()
	info, err := file.Stat()
	must(err)
	buffer := make([]byte, 1<<20)
	for end := info.Size(); end > 0; {
		start := max(end-int64(len(buffer)), 0)
		chunk := buffer[:end-start]
		_, err := file.ReadAt(chunk, start)
		must(err)
		if data := bytes.TrimRight(chunk, "\x00"); len(data) > 0 {
			return start + int64(len(data))
		}
		end = start
	}
	return 0
}
