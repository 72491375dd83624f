package main

import (
	"log"
	"os"
	"os/exec"
	"sync"
	"sync/atomic"
	"syscall"
)

// A server is a process that ends with this one.
type server struct {
	process   *os.Process
	isStopped atomic.Bool
	running   sync.WaitGroup
}

// startServer ends the run if the server exits by itself, since the client would retry for ever.
func startServer(name, logFile string, command *exec.Cmd) *server {
	output, err := os.OpenFile(logFile, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	must(err)
	defer output.Close()
	command.Stdout, command.Stderr = output, output
	// Linux may divide the CPU time among sessions, so every server has its own.
	command.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL}
	must(command.Start())
	s := &server{process: command.Process}
	s.running.Go(func() {
		if err := command.Wait(); !s.isStopped.Load() {
			log.Fatalf("%s exited: %v", name, err)
		}
	})
	return s
}

// stop waits for the server's end. Only the first call sends its signal.
func (s *server) stop(signal syscall.Signal) {
	if !s.isStopped.Swap(true) {
		must(s.process.Signal(signal))
	}
	s.running.Wait()
}

func mustRun(program string, args ...string) {
	command := exec.Command(program, args...)
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if output, err := command.CombinedOutput(); err != nil {
		log.Fatalf("%s %v: %v: %s", program, args, err, output)
	}
}
