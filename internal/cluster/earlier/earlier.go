// Package earlier finds the processes of releases 0.1.0 and 0.2.0 that run in a site. They cannot read a compacted
// stream, so the first compaction waits until they are gone.
//
// They announce no version, and their policy service, notifier and gate send no heartbeats. So this package asks NATS
// for its connections, and recognises them by their names.
//
// The answer can be out of date at once, and lacks a process that is starting or cut off. No data depend on it: such a
// process fails at the barrier (events/barrier.go). The wait only keeps a site whole during an upgrade.
package earlier

import (
	"context"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"

	"tidemark/internal/proto/api"
)

// The names of connections. A node's name follows a prefix. It has no slash, so the prefixes cannot be confused.
const (
	currentNodePrefix = "tidemark serve/"
	earlierNodePrefix = "tidemark "
	earlierGate       = "tidemark access"
)

// NodeConnection returns the name of the connection of a process of this release.
func NodeConnection(node string) string { return currentNodePrefix + node }

// Processes returns sorted descriptions, such as "node b", of the processes of earlier releases that run in a site.
// live names the nodes that the site considers running. If such a node has no NATS connection, its release is unknown,
// so it is listed too: it may be reconnecting, or its server may be slow to answer.
func Processes(ctx context.Context, nc *nats.Conn, live []string) ([]string, error) {
	// Only `serve` answers requests, which distinguishes it from commands, gateways and peers.
	serving, err := connections(ctx, nc, api.Requests)
	if err != nil {
		return nil, err
	}
	all, err := connections(ctx, nc, "")
	if err != nil {
		return nil, err
	}
	return recognise(serving, all, live), nil
}

// recognise returns sorted descriptions of the processes of earlier releases, which it recognises by the names of their
// NATS connections. all has every connection, and serving has those that answer requests, which are the nodes. live
// names the nodes that the site considers running. A live node without a connection is listed too, because its release
// is unknown.
func recognise(serving, all []connection, live []string) []string {
	var found []string
	connected := map[string]bool{}
	for _, c := range serving {
		if node, current := strings.CutPrefix(c.Name, currentNodePrefix); current {
			connected[node] = true
		} else if node, ours := strings.CutPrefix(c.Name, earlierNodePrefix); ours {
			connected[node] = true
			found = append(found, "node "+node)
		}
	}
	for _, node := range live {
		if !connected[node] {
			found = append(found, "perhaps node "+node+" (not connected)")
		}
	}
	for _, c := range all {
		if c.Name == earlierGate {
			found = append(found, "the gate at "+c.IP)
		}
	}
	slices.Sort(found)
	return slices.Compact(found)
}
