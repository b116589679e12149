package main

import (
	"context"
	"slices"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/overview"
	"tidemark/services/journal"
)

const (
	directoryPollInterval = 20 * time.Millisecond
	// directoryStatusTimeout bounds one request, which may go to a process that has just died.
	directoryStatusTimeout = time.Second
)

// awaitDirectories waits until the directories that this node hosted before it stopped are served again or have failed.
// The process is ready as soon as its primaries are, because a replica blocks no writer. Without a policy service no
// directories are assigned, so it returns at once.
func (p *process) awaitDirectories(ctx context.Context) {
	ready := sync.OnceFunc(func() { close(p.primariesReady) })
	defer ready()
	if !slices.Contains(p.cfg.services, serviceJournal) && !slices.Contains(p.cfg.services, serviceReplayer) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, p.cfg.Timeouts.Directories)
	defer cancel()
	for {
		list, err := rpc.CallParts[[]api.Directory](ctx, p.bus.Conn(), api.DirectoryList, api.PoolFilter{})
		if err != nil {
			return
		}
		list = slices.DeleteFunc(list, func(d api.Directory) bool { return p.settled(ctx, d) })
		if len(list) == 0 {
			return
		}
		if !slices.ContainsFunc(list, func(d api.Directory) bool { return d.Role != events.Slave }) {
			ready()
		}
		if !wait.Sleep(ctx, directoryPollInterval) {
			p.log.Warn("directories are not served yet", "count", len(list), "first", list[0].Name)
			return
		}
	}
}

// settled reports whether this node has no more startup work for a directory.
func (p *process) settled(ctx context.Context, d api.Directory) bool {
	elsewhere := d.Node != "" && d.Node != p.node.Name
	if elsewhere || d.Error != "" || !slices.Contains(p.cfg.services, events.ServiceOf(d.Role)) {
		return true
	}
	if d.State != overview.Mapped {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, directoryStatusTimeout)
	defer cancel()
	status, err := rpc.Call[api.Status](ctx, p.bus.Conn(), api.HostSubject(d.ID, api.DirectoryStatus), api.Nothing{})
	if err != nil {
		return false
	}
	// A replica is served in any state. Its normal state has the same name as that of a recovering owner.
	return d.Role == events.Slave || status.State != string(journal.Opening) && status.State != string(journal.Replaying)
}
