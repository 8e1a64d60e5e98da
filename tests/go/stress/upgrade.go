package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"
)

const (
	// The nodes go to today's server, back, and there again.
	rollsPerUpgrade = 3

	// The feature level of 0.2.0, the last release in which a query or an update can overtake a signal.
	lastLevelWithOvertaking = 4
)

// upgradeStatus is what `mainstay cluster upgrade -o json` prints.
type upgradeStatus struct {
	Level uint32 `json:"level"`
	Nodes []struct {
		Name    string `json:"name"`
		Answers bool   `json:"answers"`
		Knows   uint32 `json:"knows"`
	} `json:"nodes"`
}

// upgradeThereAndBack takes a cluster of the previous release to today's server, back, and there again, and then raises its
// feature level. It calls beforeRollback between the first two.
//
// No shard is split while a node runs the previous release, because a split of release 0.2.0 can lose messages by itself.
func (r *round) upgradeThereAndBack(beforeRollback func()) error {
	current, previous := r.cluster.current, r.cluster.previous

	if err := r.rollTo(current); err != nil {
		return err
	}

	// The previous release must then also open a shard that today's server has made.
	if err := r.splitUnderStorm(); err != nil {
		return err
	}

	beforeRollback()
	if err := r.rollTo(previous); err != nil {
		return err
	}

	if err := r.rollTo(current); err != nil {
		return err
	}
	return r.underStorm(r.finalizeUpgrade)
}

// rollTo restarts one node after the other with this program, each under a storm. The feature level must stay as it is.
func (r *round) rollTo(program *program) error {
	for _, node := range r.cluster.founders {
		err := r.underStorm(func() error { return r.restartWith(node, program) })
		if err != nil || r.windDown.Err() != nil {
			return err
		}

		status, err := r.awaitUpgradeStatus("the answers of all nodes", func(*upgradeStatus) error { return nil })
		if err != nil {
			return err
		}
		if status.Level != r.previousLevel {
			return fmt.Errorf("the feature level went from %d to %d before the upgrade was finalized", r.previousLevel, status.Level)
		}
	}
	return nil
}

// underStorm does some work amid a storm on all shards, and returns when that has died down. It does nothing once the
// round winds down.
func (r *round) underStorm(work func() error) error {
	status, err := r.awaitNoSplit()
	if err != nil || r.windDown.Err() != nil {
		return err
	}

	storm, err := r.startStorm(allSlots, status.Shards)
	defer func() { <-storm.stop() }()
	if err != nil {
		return err
	}
	return work()
}

// restartWith does what the manual says for each node: it stops it gracefully, starts the other program, and waits until
// that is ready.
func (r *round) restartWith(n *node, program *program) error {
	n.requestStop()
	if err := n.awaitStop(r.lane.timeout); err != nil {
		return err
	}

	n.program = program
	r.notePrograms()
	if err := r.startNodes(n); err != nil {
		return err
	}

	if program == r.cluster.previous {
		r.lane.tally.add(countDowngrades, 1)
		r.say("%s is downgraded", n.name)
	} else {
		r.lane.tally.add(countUpgrades, 1)
		r.say("%s is upgraded", n.name)
	}
	return nil
}

func (r *round) finalizeUpgrade() error {
	status, err := r.awaitUpgradeStatus("the new feature level", func(status *upgradeStatus) error {
		if status.checkLevelIsNewest() == nil {
			return nil
		}

		// The command is refused once the level has risen. So only the next status tells whether it worked.
		ctx, cancel := context.WithTimeout(r.ctx, attemptTimeout)
		defer cancel()
		_, refusal := r.cluster.ask(ctx, r.cluster.founders[0], "cluster", "upgrade", "--finalize")
		return errors.Join(status.checkLevelIsNewest(), refusal)
	})
	if err == nil {
		r.say("feature level %d is in force", status.Level)
	}
	return err
}

// awaitPreviousLevel waits until a new cluster of the previous release has reached its feature level, and notes that.
func (r *round) awaitPreviousLevel() error {
	status, err := r.awaitUpgradeStatus("the first feature level", (*upgradeStatus).checkLevelIsNewest)
	if err != nil {
		return err
	}

	r.previousLevel = status.Level
	r.say("feature level %d is in force", status.Level)
	return nil
}

// awaitUpgradeStatus waits until all founders answer and the condition holds.
func (r *round) awaitUpgradeStatus(what string, condition func(*upgradeStatus) error) (status *upgradeStatus, err error) {
	err = r.poll(what, func(ctx context.Context) error {
		output, err := r.cluster.ask(ctx, r.cluster.founders[0], "cluster", "upgrade", "-o", "json")
		if err != nil {
			return err
		}

		status = &upgradeStatus{}
		if err := json.Unmarshal([]byte(output), status); err != nil {
			return err
		}
		if err := status.checkAllAnswer(len(r.cluster.founders)); err != nil {
			return err
		}
		return condition(status)
	})
	return status, err
}

func (s *upgradeStatus) checkAllAnswer(nodeCount int) error {
	if len(s.Nodes) < nodeCount {
		return fmt.Errorf("%d of %d nodes have registered", len(s.Nodes), nodeCount)
	}
	for _, node := range s.Nodes {
		if !node.Answers {
			return fmt.Errorf("%s does not answer", node.Name)
		}
	}
	return nil
}

func (s *upgradeStatus) checkLevelIsNewest() error {
	for _, node := range s.Nodes {
		if node.Knows != s.Level {
			return fmt.Errorf("level %d is in force, and %s knows level %d", s.Level, node.Name, node.Knows)
		}
	}
	return nil
}

// notePrograms must be called before the nodes first start, and before each start of a node with another program.
func (r *round) notePrograms() {
	hasPrevious := slices.ContainsFunc(r.cluster.founders, func(n *node) bool { return n.program == r.cluster.previous })

	if hasPrevious {
		r.previousRunsUntil.Store(math.MaxInt64)
	} else {
		r.previousRunsUntil.CompareAndSwap(math.MaxInt64, time.Now().UnixNano())
	}
}

// isExcused reports whether the race of release 0.2.0 explains a stale read. There a query or an update can join a workflow
// task that began before a signal. So it sees too few signals, but no fewer than the previous read, whose task had ended.
func (r *round) isExcused(read counterRead) bool {
	hasOvertaken := read.seenBefore <= read.seen && read.seen < read.acknowledged
	wasBesidePrevious := read.signalsSentAt.UnixNano() < r.previousRunsUntil.Load()

	return hasOvertaken && wasBesidePrevious && r.previousLevel <= lastLevelWithOvertaking
}
