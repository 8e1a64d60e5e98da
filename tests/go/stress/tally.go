package main

import (
	"fmt"
	"strings"
	"sync/atomic"
)

// A count is one kind of thing that the test did.
type count int

const (
	countRounds count = iota
	countSplits
	countDeepSplits
	countKills
	countDrains
	countMoves
	countUpgrades
	countDowngrades
	countExcusedReads
	countRuns
	countEvents
	countChildren
	countWorkflowSignals
	countClientSignals
	countQueries
	countUpdates
	countActivities
	countNexusOperations
	countScheduledRuns
	countVersionedRuns
	countPromotions
	countKinds
)

var countNames = [countKinds]string{
	countRounds:          "rounds",
	countSplits:          "splits",
	countDeepSplits:      "splits under a deep outbox",
	countKills:           "kills",
	countDrains:          "drains",
	countMoves:           "moves of replicas",
	countUpgrades:        "upgrades of nodes",
	countDowngrades:      "downgrades of nodes",
	countExcusedReads:    "stale reads beside the previous release",
	countRuns:            "runs",
	countEvents:          "events",
	countChildren:        "children",
	countWorkflowSignals: "signals between workflows",
	countClientSignals:   "signals of clients",
	countQueries:         "queries",
	countUpdates:         "updates",
	countActivities:      "activities",
	countNexusOperations: "Nexus operations",
	countScheduledRuns:   "runs of schedules",
	countVersionedRuns:   "versioned runs",
	countPromotions:      "promotions of versions",
}

// A tally says how much a lane did. It is safe for concurrent use.
type tally [countKinds]atomic.Int64

func (t *tally) add(kind count, amount int) {
	t[kind].Add(int64(amount))
}

func (t *tally) get(kind count) int {
	return int(t[kind].Load())
}

func (t *tally) String() string {
	var parts []string
	for kind := range countKinds {
		parts = append(parts, fmt.Sprintf("%d %s", t.get(kind), countNames[kind]))
	}
	return strings.Join(parts, ", ")
}
