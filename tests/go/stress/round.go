package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.temporal.io/sdk/client"
)

// A failed round prints this many violations. Its directory has all of them.
const maxPrintedViolations = 40

// A round is the life of one cluster: from fresh directories, through load and faults, to the verdict.
type round struct {
	lane      *lane
	size      roundSize
	name      string
	directory string
	began     time.Time
	// Cancelled only by an interrupt.
	ctx context.Context

	cluster     *cluster
	client      client.Client
	namespaceID string
	stopWorkers []func()

	// The goroutines of the load. They begin nothing new once windDown is done, and finish what they have begun.
	load          sync.WaitGroup
	windDown      context.Context
	beginWindDown context.CancelFunc

	ledger      ledger
	splits      []split
	stormsBegun int

	// The feature level of the previous release. It is set before the load begins.
	previousLevel uint32
	// When the last node with the previous release stopped, in Unix nanoseconds. The largest value while one runs.
	previousRunsUntil atomic.Int64

	mutex      sync.Mutex
	violations []string
	// When each new shard began to serve, by the log of the node that split it off.
	servedAt map[uint32]time.Time
}

// playRound returns an error if the round found a violation or could not be played.
func playRound(ctx context.Context, lane *lane, number int) error {
	name := fmt.Sprintf("%s-round-%d", lane.name, number)
	directory, err := os.MkdirTemp(lane.evidence, name+"-")
	if err != nil {
		return err
	}

	r := &round{
		lane:      lane,
		size:      lane.roundSize(),
		name:      name,
		directory: directory,
		began:     time.Now(),
		ctx:       ctx,
		servedAt:  map[uint32]time.Time{},
	}
	r.windDown, r.beginWindDown = context.WithCancel(ctx)
	r.play()
	r.beginWindDown()

	if ctx.Err() != nil {
		return errors.Join(errors.New("interrupted"), os.RemoveAll(directory))
	}
	lane.tally.add(countRounds, 1)

	if len(r.violations) > 0 {
		report := strings.Join(r.violations, "\n") + "\n"
		failure := fmt.Errorf("%d violations; the evidence is in %s", len(r.violations), directory)
		return errors.Join(failure, os.WriteFile(filepath.Join(directory, "violations.txt"), []byte(report), 0o644))
	}

	r.say("clean")
	if lane.keep {
		return nil
	}
	return os.RemoveAll(directory)
}

func (r *round) play() {
	var err error
	r.cluster, err = newCluster(r.ctx, r.lane.options, r.lane.nodeCount, r.directory, r)
	defer r.cluster.release()
	if !r.check(err) {
		return
	}

	r.notePrograms()
	if !r.check(r.startNodes(r.cluster.founders...)) {
		return
	}

	defer r.disconnect()
	if !r.check(r.connect()) {
		return
	}

	r.disturbUnderLoad()

	// Even after a violation the round is judged, because the histories say more than the first symptom.
	r.check(r.awaitAllClosed())
	histories, err := r.export()
	r.disconnect()
	if r.check(err) {
		r.countHistories(histories)
		r.check(r.judge())
	}

	r.checkDataDirectories()
	r.check(r.writeNamedHistories(histories))
}

// disturbUnderLoad returns when the faults are over and the load has ended.
func (r *round) disturbUnderLoad() {
	splits := r.size.splits

	var drainBacklog func()
	if r.cluster.previous == nil {
		drainBacklog = r.startLoad(splits)
	} else {
		// The load needs features that a new cluster has only once its level has risen.
		if !r.check(r.awaitPreviousLevel()) {
			return
		}

		drainBacklog = r.startLoad(splits + rollsPerUpgrade*r.lane.nodeCount)
		r.check(r.upgradeThereAndBack(drainBacklog))
	}

	// An upgrade has made the first split.
	for number := len(r.splits) + 1; number <= splits && r.windDown.Err() == nil; number++ {
		// The backlog lies through the first half of the splits, and is dispatched during the others.
		if number > splits/2 {
			drainBacklog()
		}
		r.check(r.splitUnderStorm())
	}
	drainBacklog()

	if r.cluster.spare != nil && r.windDown.Err() == nil {
		r.check(r.moveUnderStorm())
	}

	r.beginWindDown()
	r.load.Wait()
}

// startLoad starts the steady load for a round of so many storms. The returned function has the backlog dispatched.
func (r *round) startLoad(storms int) (drainBacklog func()) {
	r.startSteadyLoad(storms)
	return sync.OnceFunc(r.buildBacklog(r.size.backlog))
}

// startNodes starts these nodes, and waits until each serves.
func (r *round) startNodes(nodes ...*node) error {
	for _, node := range nodes {
		if err := r.cluster.spawn(node); err != nil {
			return err
		}
	}

	for _, node := range nodes {
		err := r.poll("the start of "+node.name, func(ctx context.Context) error {
			_, err := r.cluster.ask(ctx, node, "health")
			return err
		})
		if err != nil {
			return err
		}

		// The known races of the previous release are not provoked.
		isUnderTest := node.program == r.cluster.current

		preemption := "no sleeps"
		if node.process.hasSleeps.Load() {
			preemption = fmt.Sprintf("sleeps at one point in %d", r.lane.sleepOneIn)
		} else if isUnderTest && node.process.slowOneThread() {
			preemption = "no sleeps, but one slow thread"
		}
		threads := "its default number of"
		if node.program.hasThreadFlag {
			threads = fmt.Sprint(r.lane.workerThreads)
		}
		r.say("%s runs with %s worker threads and %s", node.name, threads, preemption)
	}
	return nil
}

// goLoad runs a part of the load beside the others. An error is a violation.
func (r *round) goLoad(work func() error) {
	r.load.Go(func() { r.check(work()) })
}

// pause reports whether the load goes on after this time.
func (r *round) pause(duration time.Duration) bool {
	return sleep(r.windDown, duration)
}

// sleep reports whether the time has passed before the context ended.
func sleep(ctx context.Context, duration time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(duration):
		return ctx.Err() == nil
	}
}

// check notes an error as a violation, and reports whether there was none.
func (r *round) check(err error) bool {
	if err != nil {
		r.violate("%v", err)
	}
	return err == nil
}

// violate fails the round, and winds its load down.
func (r *round) violate(format string, arguments ...any) {
	r.beginWindDown()
	if r.ctx.Err() != nil {
		return
	}

	r.mutex.Lock()
	defer r.mutex.Unlock()

	violation := fmt.Sprintf(format, arguments...)
	r.violations = append(r.violations, violation)
	if len(r.violations) <= maxPrintedViolations {
		r.say("VIOLATION %s", violation)
	}
}

func (r *round) say(format string, arguments ...any) {
	fmt.Printf("%s at %5.1f s: %s\n", r.name, time.Since(r.began).Seconds(), fmt.Sprintf(format, arguments...))
}
