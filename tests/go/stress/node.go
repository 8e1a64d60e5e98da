package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"
)

// A thread at this nice value gets about a tenth of the CPU time of the others.
const slowThreadNiceness = 10

// A node is one server, which keeps its directory and its ports over restarts.
type node struct {
	name     string
	port     int
	peerPort int
	dataDir  string
	logPath  string

	// What it runs at its next start.
	program *program
	// Nil while the node is down.
	process *process
}

// A process is one life of a node.
type process struct {
	command *exec.Cmd
	// The server stops when this is closed, so it cannot outlive a driver that is killed.
	stdin io.Closer
	// Closed when the process has ended and its log is complete.
	exited         chan struct{}
	isExitExpected atomic.Bool
	// Whether the server has confirmed that its locks and polls sleep.
	hasSleeps atomic.Bool
}

// A logLine has the fields of the server's log that the driver acts on.
type logLine struct {
	Level   string    `json:"level"`
	Logger  string    `json:"logger"`
	Time    time.Time `json:"ts"`
	Message string    `json:"msg"`
	// The new shard, in the lines about a split.
	Target uint32 `json:"target"`
}

// An observer hears what a node does by itself.
type observer interface {
	violate(format string, arguments ...any)
	splitServed(target uint32, at time.Time)
}

// spawn starts the server, and does not wait until it is ready.
func (n *node) spawn(command *exec.Cmd, observer observer) error {
	log, err := os.OpenFile(n.logPath, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}

	process := &process{command: command, exited: make(chan struct{})}
	stderr, err := process.start()
	if err != nil {
		log.Close()
		return err
	}
	n.process = process

	go func() {
		defer close(process.exited)
		defer log.Close()

		n.followLog(process, io.TeeReader(stderr, log), observer)
		err := command.Wait()
		if !process.isExitExpected.Load() {
			observer.violate("[no-needless-stop] %s ended by itself (%v); see %s", n.name, err, n.logPath)
		}
	}()
	return nil
}

func (p *process) start() (stderr io.Reader, err error) {
	if p.stdin, err = p.command.StdinPipe(); err != nil {
		return nil, err
	}
	if stderr, err = p.command.StderrPipe(); err != nil {
		return nil, err
	}
	return stderr, p.command.Start()
}

// followLog reads the log until the process ends.
func (n *node) followLog(process *process, log io.Reader, observer observer) {
	lines := bufio.NewReader(log)
	for {
		text, err := lines.ReadString('\n')
		if err != nil {
			return
		}

		// A server survives a panic in a request or in an entry, and so a client's retry could hide a failed assertion.
		hasPanicked := strings.Contains(text, "panicked")

		// A line that is not JSON leaves the fields empty.
		var line logLine
		_ = json.Unmarshal([]byte(text), &line)

		// A server also repairs a wrong cache by itself, and then only this line tells of it. Failed calls and the errors of
		// libraries are normal during a fault, and the client judges the statuses that it gets.
		isOwnError := line.Level == "error" && strings.HasPrefix(line.Logger, "mainstay") && line.Message != "a call failed"

		switch {
		case hasPanicked || isOwnError:
			observer.violate("[no-internal-errors] %s: %s", n.name, strings.TrimSpace(text))
		case line.Message == "the new shard serves its slots":
			observer.splitServed(line.Target, line.Time)
		case strings.HasPrefix(line.Message, "a stress test makes"):
			process.hasSleeps.Store(true)
		}
	}
}

// kill ends the server with SIGKILL, if it runs.
func (n *node) kill() {
	if n.process == nil {
		return
	}

	n.process.isExitExpected.Store(true)
	// This fails only if the process has ended already.
	_ = n.process.command.Process.Kill()
	<-n.process.exited
	n.process = nil
}

// requestStop asks the server to shut down. awaitStop waits for that.
func (n *node) requestStop() {
	if n.process != nil {
		n.process.isExitExpected.Store(true)
		n.process.stdin.Close()
	}
}

func (n *node) awaitStop(timeout time.Duration) error {
	if n.process == nil {
		return nil
	}
	defer n.kill()

	select {
	case <-n.process.exited:
		return nil
	case <-time.After(timeout):
		return fmt.Errorf("%s did not stop within %s", n.name, timeout)
	}
}

// slowOneThread lowers the priority of one worker thread, which then often loses its core in the middle of a task. That
// stands in for the sleeps in a build that has none. It needs Linux, and reports whether it did it.
func (p *process) slowOneThread() bool {
	names, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/comm", p.command.Process.Pid))

	var threads []int
	for _, path := range names {
		name, _ := os.ReadFile(path)
		id, err := strconv.Atoi(filepath.Base(filepath.Dir(path)))
		if err == nil && strings.HasPrefix(string(name), "tokio-") {
			threads = append(threads, id)
		}
	}
	if len(threads) < 2 {
		return false
	}

	// The threads for blocking work have the same name, and are started later. A server has at least two workers.
	slices.Sort(threads)
	return syscall.Setpriority(syscall.PRIO_PROCESS, threads[rand.IntN(2)], slowThreadNiceness) == nil
}
