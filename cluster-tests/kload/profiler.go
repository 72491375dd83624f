package main

import (
	"errors"
	"log"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"time"
)

func (c cluster) pidList() string {
	var pids []string
	for _, pid := range c.pids {
		pids = append(pids, strconv.Itoa(pid))
	}
	return strings.Join(pids, ",")
}

// startProfiler runs the command of -profiler, if there is one and the cluster is Imprint's.
func (c cluster) startProfiler(phase string) (stop func()) {
	if *profiler == "" || c.imprint == nil {
		return func() {}
	}
	command := exec.Command("sh", "-c", "exec "+*profiler)
	command.Env = append(os.Environ(), "PIDS="+c.pidList(), "CLUSTER="+c.name, "PHASE="+phase)
	command.Stdout, command.Stderr = os.Stderr, os.Stderr
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	must(command.Start())
	// Time to attach.
	time.Sleep(time.Second)
	return func() {
		must(command.Process.Signal(os.Interrupt))
		var exit *exec.ExitError
		if errors.As(command.Wait(), &exit) && exit.Exited() {
			log.Printf("warning: the profiler ended with %v", exit)
		}
	}
}
