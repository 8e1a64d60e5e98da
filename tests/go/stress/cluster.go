package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

const initialShards = 4

// A cluster is the nodes of a round. Only the round's own goroutine starts and stops them.
type cluster struct {
	options  *options
	observer observer
	founders []*node
	// Three nodes each have a replica of every shard, so a move needs a fourth. It runs only at the end of a round, and a
	// single node has none.
	spare *node

	current *program
	// Nil unless the round is an upgrade.
	previous *program
}

// A program is a binary that nodes can run.
type program struct {
	path string
	// An older binary lacks the flag, and has one worker thread for each core.
	hasThreadFlag bool
}

// clusterStatus is what `mainstay cluster status -o json` prints.
type clusterStatus struct {
	Shards []shardStatus `json:"shards"`
	Splits []struct {
		Target uint32 `json:"target"`
		Phase  string `json:"phase"`
	} `json:"splits"`
	Replicas []struct {
		Group  uint32   `json:"group"`
		Nodes  []uint64 `json:"nodes"`
		Placed bool     `json:"placed"`
	} `json:"replicas"`
	Nodes []struct {
		ID     uint64 `json:"id"`
		Name   string `json:"name"`
		Groups []struct {
			Group uint32 `json:"group"`
			Leads bool   `json:"leads"`
		} `json:"groups"`
	} `json:"nodes"`
}

type shardStatus struct {
	slotRange
	Group uint32 `json:"group"`
}

// newCluster reserves ports and starts nothing. The caller must call release, also after an error.
func newCluster(ctx context.Context, options *options, founders int, directory string, observer observer) (*cluster, error) {
	c := &cluster{options: options, observer: observer}

	var err error
	if c.current, err = inspectProgram(ctx, options.binary); err != nil {
		return c, err
	}

	firstProgram := c.current
	if options.previous != "" {
		if c.previous, err = inspectProgram(ctx, options.previous); err != nil {
			return c, err
		}
		firstProgram = c.previous
	}

	for number := 1; number <= founders; number++ {
		founder, err := newNode(number, directory, firstProgram)
		if err != nil {
			return c, err
		}
		c.founders = append(c.founders, founder)
	}

	if founders > 1 {
		c.spare, err = newNode(founders+1, directory, c.current)
	}
	return c, err
}

func inspectProgram(ctx context.Context, path string) (*program, error) {
	p := &program{path: path}

	help, err := p.run(ctx, "server", "start", "--help")
	p.hasThreadFlag = strings.Contains(help, "--worker-threads")
	return p, err
}

func newNode(number int, directory string, program *program) (*node, error) {
	port, err := reservePort()
	if err != nil {
		return nil, err
	}
	peerPort, err := reservePort()
	if err != nil {
		releasePort(port)
		return nil, err
	}

	name := fmt.Sprint("node-", number)
	dataDir := filepath.Join(directory, name)
	return &node{name: name, port: port, peerPort: peerPort, dataDir: dataDir, logPath: dataDir + ".log", program: program}, nil
}

func (c *cluster) allNodes() []*node {
	if c.spare == nil {
		return c.founders
	}
	return append(slices.Clone(c.founders), c.spare)
}

// release kills what still runs, and frees the ports.
func (c *cluster) release() {
	for _, node := range c.allNodes() {
		node.kill()
		releasePort(node.port)
		releasePort(node.peerPort)
	}
}

func (c *cluster) spawn(n *node) error {
	arguments := []string{
		"server", "start", "--data-dir", n.dataDir, "--listen", loopback(n.port), "--log-format", "json",
		"--shards", fmt.Sprint(initialShards), "--no-auto-split", "--stop-with-stdin",
	}
	if n.program.hasThreadFlag {
		arguments = append(arguments, "--worker-threads", fmt.Sprint(c.options.workerThreads))
	}

	if len(c.founders) > 1 {
		var peers []string
		for _, founder := range c.founders {
			peers = append(peers, loopback(founder.peerPort))
		}
		arguments = append(arguments,
			"--node-name", n.name, "--peer-listen", loopback(n.peerPort),
			"--join", strings.Join(peers, ","), "--bootstrap-expect", fmt.Sprint(len(peers)))
	}

	command := exec.Command(n.program.path, arguments...)
	command.Env = cleanEnvironment()
	if c.options.sleepOneIn > 0 {
		command.Env = append(command.Env, fmt.Sprint("MAINSTAY_TEST_SLEEP_ONE_IN=", c.options.sleepOneIn))
	}
	return n.spawn(command, c.observer)
}

// cleanEnvironment lacks the user's settings, which could name other servers, directories or collectors of traces.
func cleanEnvironment() []string {
	return slices.DeleteFunc(os.Environ(), func(variable string) bool {
		prefix, _, _ := strings.Cut(variable, "_")
		return prefix == "MAINSTAY" || prefix == "TEMPORAL" || prefix == "OTEL"
	})
}

// run runs a command of the program, and returns what it printed.
func (p *program) run(ctx context.Context, arguments ...string) (string, error) {
	command := exec.CommandContext(ctx, p.path, arguments...)
	command.Env = cleanEnvironment()
	var stderr strings.Builder
	command.Stderr = &stderr

	stdout, err := command.Output()
	if err != nil {
		output := strings.TrimSpace(string(stdout) + stderr.String())
		return string(stdout), fmt.Errorf("mainstay %s: %w: %s", strings.Join(arguments, " "), err, output)
	}
	return string(stdout), nil
}

// ask runs a command that calls this node. The command is today's, whatever the node runs.
func (c *cluster) ask(ctx context.Context, n *node, arguments ...string) (string, error) {
	return c.current.run(ctx, slices.Concat(arguments, []string{"--address", loopback(n.port), "--tls=false"})...)
}

func (c *cluster) status(ctx context.Context) (*clusterStatus, error) {
	output, err := c.ask(ctx, c.founders[0], "cluster", "status", "-o", "json")
	if err != nil {
		return nil, err
	}

	status := &clusterStatus{}
	return status, json.Unmarshal([]byte(output), status)
}

// phaseOfSplit is the phase of the split that makes this shard, or empty if that was not decided.
func (s *clusterStatus) phaseOfSplit(target uint32) string {
	for _, split := range s.Splits {
		if split.Target == target {
			return split.Phase
		}
	}
	return ""
}

// leaderOf is the name of a shard's leader, or empty during an election.
func (s *clusterStatus) leaderOf(shard uint32) string {
	for _, node := range s.Nodes {
		for _, group := range node.Groups {
			if group.Group == shard && group.Leads {
				return node.Name
			}
		}
	}
	return ""
}

// hasReplica reports whether a move has given this node a replica of the shard, and is complete.
func (s *clusterStatus) hasReplica(nodeName string, shard uint32) bool {
	for _, replicas := range s.Replicas {
		for _, node := range s.Nodes {
			if replicas.Group == shard && node.Name == nodeName {
				return replicas.Placed && slices.Contains(replicas.Nodes, node.ID)
			}
		}
	}
	return false
}
