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
type SoftLog struct {
	api.SoftLog // empty if the node has none

	DirectoryName    events.DirectoryName
	Running, Replied bool // whether the node runs, and has replied
}

func (l SoftLog) mayHoldWrites() bool { return l.Writes > 0 || l.Unknown }

// SoftLogs returns the possible soft logs of a directory. A retired node's log is abandoned once the node has stopped.
func (s *State) softLogs(d *Directory) (all []SoftLog) {
	for _, node := range d.SoftMasters {
		if runs := s.serviceAlive(node, events.ServiceReplayer); runs || !s.Retired[node] {
			all = append(all, SoftLog{SoftLog: api.SoftLog{Directory: d.ID, Node: node}, DirectoryName: d.Name, Running: runs})
		}
	}
	return all
}

// SoftLogsAt returns the possible soft logs of a node.
func (s *State) softLogsAt(node string) (all []SoftLog) {
	for _, d := range s.activeDirectories() {
		all = append(all, s.softLogs(d)...)
	}
	return slices.DeleteFunc(all, func(l SoftLog) bool { return l.Node != node })
}

// querySoftLogs fills in the nodes' reports.
func querySoftLogs(ctx context.Context, nc *nats.Conn, logs []SoftLog, timeout time.Duration) []SoftLog {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	byNode := map[string][]*SoftLog{}
	for i, l := range logs {
		if l.Running {
			byNode[l.Node] = append(byNode[l.Node], &logs[i])
		}
	}
	var wg sync.WaitGroup
	for node, at := range byNode {
		wg.Go(func() {
			report, err := rpc.CallParts[api.Report](ctx, nc, api.ReportSubject(node, events.ServiceReplayer), api.ReportRequest{Unusual: true})
			for _, l := range at {
				l.Replied = err == nil
				if i := slices.IndexFunc(report.SoftLogs, func(s api.SoftLog) bool { return s.Directory == l.Directory || s.Directory == "" }); i >= 0 {
					l.SoftLog = report.SoftLogs[i]
				}
			}
		})
	}
	wg.Wait()
	return logs
}
