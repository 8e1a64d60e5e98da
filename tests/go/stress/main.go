// The stress test: real servers with more threads than cores, under splits, moves and kills, judged by their histories.
//
// Read README.md first, and then round.go.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

const (
	exitViolation = 1
	exitUsage     = 2

	// A round's cluster begins with four shards and may have at most 64.
	maxSplitsPerRound = 60
)

// options are the flags.
type options struct {
	binary   string
	previous string
	judge    string
	evidence string
	keep     bool

	nodeCounts []int
	duration   time.Duration
	deepSplits int
	splits     int
	backlog    int
	flood      int
	isSample   bool
	timeout    time.Duration

	workerThreads int
	sleepOneIn    int
}

func main() {
	options, err := parseOptions(os.Args[1:])
	if errors.Is(err, flag.ErrHelp) {
		return
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "stress:", err)
		os.Exit(exitUsage)
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	hasPassed := runLanes(ctx, options)
	stop()

	if !hasPassed {
		os.Exit(exitViolation)
	}
}

func parseOptions(arguments []string) (*options, error) {
	o := &options{}
	flags := flag.NewFlagSet("stress", flag.ContinueOnError)
	flags.StringVar(&o.binary, "binary", os.Getenv("MAINSTAY_BIN"), "the server to test; also MAINSTAY_BIN")
	flags.StringVar(&o.previous, "previous", "", "the server of the previous release: each round begins with it, and is upgraded and rolled back")
	flags.StringVar(&o.judge, "judge", "", "the program mainstay-sim, whose oracles judge the histories")
	flags.StringVar(&o.evidence, "evidence", os.TempDir(), "where each round has its directory, which stays if the round fails")
	flags.BoolVar(&o.keep, "keep", false, "keep the directories of clean rounds too")
	nodes := flags.String("nodes", "both", "1, 3, or both side by side")
	flags.DurationVar(&o.duration, "duration", 0, "begin new rounds for this long; 0 means one round")
	flags.IntVar(&o.deepSplits, "deep-splits", 0,
		"for each number of nodes, go on until this many splits had a deep outbox, and fail if twice the duration is not enough")
	flags.IntVar(&o.splits, "splits", 6, "splits in a round")
	flags.IntVar(&o.backlog, "backlog", 2000, "activities in the backlog of a round")
	flags.IntVar(&o.flood, "flood", 15_000, "signals that flood an outbox at each split on one node; a cluster gets a third")
	flags.BoolVar(&o.isSample, "sample", false, "the gate's short rounds, whatever -splits, -backlog and -flood say")
	flags.DurationVar(&o.timeout, "timeout", 5*time.Minute, "after this time a call, a workflow or a split counts as hanging")
	flags.IntVar(&o.workerThreads, "worker-threads", min(4*runtime.NumCPU(), 1024), "worker threads of each server")
	flags.IntVar(&o.sleepOneIn, "sleep-one-in", 1000, "in a test build, one lock or poll in this many sleeps; 0 means none")
	if err := flags.Parse(arguments); err != nil {
		return nil, err
	}

	o.nodeCounts = map[string][]int{"1": {1}, "3": {3}, "both": {1, 3}}[*nodes]
	switch {
	case flags.NArg() > 0:
		return nil, fmt.Errorf("unexpected argument %q", flags.Arg(0))
	case o.nodeCounts == nil:
		return nil, fmt.Errorf("-nodes must be 1, 3 or both, got %q", *nodes)
	case o.splits < 1 || o.splits > maxSplitsPerRound:
		return nil, fmt.Errorf("-splits must be from 1 to %d, got %d", maxSplitsPerRound, o.splits)
	case o.flood < 3*floodSize || o.flood > maxFloodSignals:
		return nil, fmt.Errorf("-flood must be from %d to %d, got %d", 3*floodSize, maxFloodSignals, o.flood)
	case o.timeout <= 0 || o.workerThreads < 2:
		return nil, errors.New("-timeout must be positive, and -worker-threads at least 2")
	case o.duration < 0 || o.deepSplits < 0 || o.backlog < 0 || o.sleepOneIn < 0:
		return nil, errors.New("-duration, -deep-splits, -backlog and -sleep-one-in must not be negative")
	}

	var err error
	if o.binary, err = findProgram("-binary", o.binary); err != nil {
		return nil, err
	}
	if o.previous != "" {
		if o.previous, err = findProgram("-previous", o.previous); err != nil {
			return nil, err
		}
	}
	if o.judge, err = findProgram("-judge", o.judge); err != nil {
		return nil, err
	}
	return o, os.MkdirAll(o.evidence, 0o755)
}

func findProgram(flagName, path string) (string, error) {
	if path == "" {
		return "", fmt.Errorf("%s is required", flagName)
	}

	found, err := exec.LookPath(path)
	if err != nil {
		return "", fmt.Errorf("%s: %w", flagName, err)
	}
	return filepath.Abs(found)
}

// A lane plays rounds one after another, all with the same number of nodes.
type lane struct {
	*options
	name      string
	nodeCount int
	tally     tally
	// Counts over all rounds, so that short rounds get each kind of fault too.
	splitsBegun int
}

// roundSize says how much a round does.
type roundSize struct {
	splits       int
	backlog      int
	floodSignals int
}

func (l *lane) roundSize() roundSize {
	switch {
	// The gate has time for two splits with their pauses, or for one split and the moves.
	case l.isSample && l.nodeCount == 1:
		return roundSize{splits: 2, backlog: 300, floodSignals: 3_000}
	case l.isSample:
		return roundSize{splits: 1, backlog: 100, floodSignals: 1_800}
	default:
		// Each node applies every signal, and all nodes share the machine.
		return roundSize{splits: l.splits, backlog: l.backlog, floodSignals: l.flood / l.nodeCount}
	}
}

// runLanes runs the lanes side by side, since a cluster rests for 15 seconds after each split.
func runLanes(ctx context.Context, options *options) (hasPassed bool) {
	var lanes []*lane
	var running sync.WaitGroup
	var failures atomic.Int32

	for _, nodeCount := range options.nodeCounts {
		name := map[int]string{1: "one-node", 3: "three-nodes"}[nodeCount]
		lane := &lane{options: options, name: name, nodeCount: nodeCount}
		lanes = append(lanes, lane)

		running.Go(func() {
			shouldStop := func() bool { return failures.Load() > 0 }
			if err := lane.run(ctx, shouldStop); err != nil {
				failures.Add(1)
				fmt.Printf("FAILED %s: %v\n", lane.name, err)
			}
		})
	}
	running.Wait()

	for _, lane := range lanes {
		fmt.Printf("%s in total: %s\n", lane.name, &lane.tally)
	}
	failed := int(failures.Load())
	fmt.Printf("%d passed, %d failed\n", len(lanes)-failed, failed)
	return failed == 0
}

// run plays rounds until one fails, the time is over, or another lane has failed.
func (l *lane) run(ctx context.Context, shouldStop func() bool) error {
	began := time.Now()

	for number := 1; ; number++ {
		if err := playRound(ctx, l, number); err != nil {
			return err
		}

		elapsed := time.Since(began)
		deepSplits := l.tally.get(countDeepSplits)
		hasEnoughSplits := deepSplits >= l.deepSplits
		if shouldStop() || (elapsed >= l.duration && hasEnoughSplits) {
			return nil
		}
		if elapsed >= 2*l.duration {
			return fmt.Errorf("only %d of %d splits had a deep outbox after %s", deepSplits, l.deepSplits, elapsed.Round(time.Second))
		}

		fmt.Printf("%s after %s: %s\n", l.name, elapsed.Round(time.Second), &l.tally)
	}
}
