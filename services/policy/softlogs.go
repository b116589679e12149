package policy

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// SoftLog is a log that a node may have as a directory's soft master, with the node's report on it.
type softLog struct {
	api.SoftLog // empty if the node has none

	name        events.DirectoryName
	runs, heard bool // whether the node runs, and has replied
}

func (l softLog) mayHoldWrites() bool { return l.Writes > 0 || l.Unknown }

// SoftLogs returns the possible soft logs of a directory. A retired node's log is abandoned once the node has stopped.
func (s *State) softLogs(d *Directory) (all []softLog) {
	for _, node := range d.SoftMasters {
		if runs := s.runs(node, events.ServiceReplayer); runs || !s.Retired[node] {
			all = append(all, softLog{SoftLog: api.SoftLog{Directory: d.ID, Node: node}, name: d.Name, runs: runs})
		}
	}
	return all
}

// SoftLogsAt returns the possible soft logs of a node.
func (s *State) softLogsAt(node string) (all []softLog) {
	for _, d := range s.byName() {
		all = append(all, s.softLogs(d)...)
	}
	return slices.DeleteFunc(all, func(l softLog) bool { return l.Node != node })
}

// querySoftLogs fills in the nodes' reports.
func askSoftLogs(ctx context.Context, nc *nats.Conn, logs []softLog, timeout time.Duration) []softLog {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	byNode := map[string][]*softLog{}
	for i, l := range logs {
		if l.runs {
			byNode[l.Node] = append(byNode[l.Node], &logs[i])
		}
	}
	var asked sync.WaitGroup
	for node, at := range byNode {
		asked.Go(func() {
			report, err := rpc.CallParts[api.Report](ctx, nc, api.ReportSubject(node, events.ServiceReplayer), api.ReportRequest{Unusual: true})
			for _, l := range at {
				l.heard = err == nil
				if i := slices.IndexFunc(report.SoftLogs, func(s api.SoftLog) bool { return s.Directory == l.Directory || s.Directory == "" }); i >= 0 {
					l.SoftLog = report.SoftLogs[i]
				}
			}
		})
	}
	asked.Wait()
	return logs
}
