package command

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/services/policy/internal/state"
)

// querySoftLogs fills in the nodes' reports.
func querySoftLogs(ctx context.Context, nc *nats.Conn, logs []state.SoftLog, timeout time.Duration) []state.SoftLog {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	byNode := map[string][]*state.SoftLog{}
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
