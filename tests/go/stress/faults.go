package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"
)

// A fault is what happens to a cluster during one split.
type fault int

const (
	noFault fault = iota
	killAfterSplit
	killDuringSplit
	// A single node cannot hand its shards over, and has no fault instead.
	drainDuringSplit
)

// Splits take these in turn. Every other one is left alone, because a restart repairs a wrong cache before it can do harm.
var faultRotation = []fault{killAfterSplit, noFault, drainDuringSplit, noFault, killDuringSplit, noFault, drainDuringSplit}

// A storm goes on for up to this time after the split, and a fault during a split comes up to this time after its start.
const maxFaultDelay = 600 * time.Millisecond

// A split is what the verdict needs to know of one.
type split struct {
	stormFamily string
	target      uint32
}

// splitUnderStorm splits one of the widest shards, and returns when the storm has died down.
func (r *round) splitUnderStorm() error {
	status, err := r.awaitNoSplit()
	if err != nil || r.windDown.Err() != nil {
		return err
	}

	shards := slices.Clone(status.Shards)
	rand.Shuffle(len(shards), func(i, j int) { shards[i], shards[j] = shards[j], shards[i] })
	source := slices.MaxFunc(shards, func(a, b shardStatus) int { return cmp.Compare(a.width(), b.width()) })
	target := uint32(len(shards) + 1)

	fault := faultRotation[r.lane.splitsBegun%len(faultRotation)]
	r.lane.splitsBegun++

	storm, err := r.startStorm(source.upperHalf(), shards)
	if err == nil {
		r.splits = append(r.splits, split{stormFamily: storm.family, target: target})
		err = r.split(source.Group, target, fault, r.victim(status, source.Group))
	}
	ended := storm.stop()

	if err == nil && fault == killAfterSplit {
		err = r.killAndRestart(r.victim(status, source.Group))
	}
	<-ended
	return err
}

// split returns shortly after the new shard has begun to serve.
func (r *round) split(source, target uint32, fault fault, victim *node) error {
	if err := r.requestSplit(source, target); err != nil {
		return err
	}

	var err error
	switch {
	case fault == killDuringSplit:
		sleep(r.ctx, rand.N(maxFaultDelay))
		err = r.killAndRestart(victim)
	case fault == drainDuringSplit && r.lane.nodeCount > 1:
		sleep(r.ctx, rand.N(maxFaultDelay))
		err = r.drainAndResume(victim)
	}
	if err != nil {
		return err
	}

	_, err = r.awaitStatus(fmt.Sprint("the split of shard ", source), func(status *clusterStatus) error {
		if phase := status.phaseOfSplit(target); phase != "PHASE_SERVED" && phase != "PHASE_DONE" {
			return fmt.Errorf("its phase is %q", phase)
		}
		return nil
	})
	if err != nil {
		return err
	}

	r.lane.tally.add(countSplits, 1)
	r.say("shard %d is split off shard %d", target, source)
	sleep(r.ctx, rand.N(maxFaultDelay))
	return nil
}

// requestSplit returns once the split is decided.
func (r *round) requestSplit(source, target uint32) error {
	return r.poll(fmt.Sprint("the request to split shard ", source), func(ctx context.Context) error {
		// The command fails when it has waited in vain for the end of the split. So only the status tells whether it worked.
		_, refusal := r.cluster.ask(ctx, r.cluster.founders[0], "cluster", "split-shard", fmt.Sprint(source), "--wait-s", "0")

		status, err := r.cluster.status(ctx)
		if err == nil && status.phaseOfSplit(target) == "" {
			return errors.Join(errors.New("it was not decided"), refusal)
		}
		return err
	})
}

// awaitNoSplit waits for the end of the last split, since a cluster does one at a time.
func (r *round) awaitNoSplit() (*clusterStatus, error) {
	return r.awaitStatus("the end of the last split", func(status *clusterStatus) error {
		for _, split := range status.Splits {
			if split.Phase != "PHASE_DONE" {
				return fmt.Errorf("shard %d is in %s", split.Target, split.Phase)
			}
		}
		return nil
	})
}

func (r *round) awaitStatus(what string, condition func(*clusterStatus) error) (status *clusterStatus, err error) {
	err = r.poll(what, func(ctx context.Context) error {
		if status, err = r.cluster.status(ctx); err != nil {
			return err
		}
		return condition(status)
	})
	return status, err
}

// splitServed notes a line of a node's log.
func (r *round) splitServed(target uint32, at time.Time) {
	r.mutex.Lock()
	defer r.mutex.Unlock()

	r.servedAt[target] = at
}

// victim is the leader of the shard half of the time, and otherwise any node.
func (r *round) victim(status *clusterStatus, shard uint32) *node {
	nodes := r.cluster.founders
	leader := slices.IndexFunc(nodes, func(n *node) bool { return n.name == status.leaderOf(shard) })
	if leader >= 0 && rand.IntN(2) == 0 {
		return nodes[leader]
	}
	return nodes[rand.IntN(len(nodes))]
}

func (r *round) killAndRestart(victim *node) error {
	victim.kill()
	r.lane.tally.add(countKills, 1)
	r.say("%s is killed", victim.name)

	// In a cluster it sometimes stays away until the others have elected new leaders.
	if r.lane.nodeCount > 1 {
		sleep(r.ctx, rand.N(3*time.Second))
	}
	return r.startNodes(victim)
}

// drainAndResume changes the leaders of shards while no node loses its memory.
func (r *round) drainAndResume(victim *node) error {
	for _, action := range []string{"drain", "resume"} {
		if err := r.operate("cluster", action, victim.name); err != nil {
			return err
		}
	}

	r.lane.tally.add(countDrains, 1)
	r.say("%s was drained and resumed", victim.name)
	return nil
}

// operate repeats an operator's command until it succeeds.
func (r *round) operate(arguments ...string) error {
	return r.poll(fmt.Sprint(arguments), func(ctx context.Context) error {
		_, err := r.cluster.ask(ctx, r.cluster.founders[0], arguments...)
		return err
	})
}

// moveUnderStorm adds the spare node, to which the balancer then moves replicas.
func (r *round) moveUnderStorm() error {
	status, err := r.awaitNoSplit()
	if err != nil {
		return err
	}

	spare := r.cluster.spare
	if err := r.startNodes(spare); err != nil {
		return err
	}

	storm, err := r.startStorm(allSlots, status.Shards)
	defer func() { <-storm.stop() }()
	if err != nil {
		return err
	}

	if err := r.operate("cluster", "add", spare.name); err != nil {
		return err
	}

	moves := 0
	_, err = r.awaitStatus("a move to "+spare.name, func(status *clusterStatus) error {
		for _, shard := range status.Shards {
			if status.hasReplica(spare.name, shard.Group) {
				moves++
			}
		}
		if moves == 0 {
			return errors.New("it has no replica")
		}
		return nil
	})

	r.lane.tally.add(countMoves, moves)
	r.say("%d replicas have moved to %s", moves, spare.name)
	return err
}
