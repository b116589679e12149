package policy_test

import (
	"context"
	"sync/atomic"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

func TestARemovalDoesNotStrandSoftWrites(t *testing.T) {
	t.Parallel()
	w, _ := startAll(t, "east")
	call[api.Pool](w, api.PoolCreate, api.Pool{Pool: "vms"})
	add := func(id events.DirectoryID, fact events.Fact, softMaster string) api.Removal {
		w.publish(events.StreamDirectories, fact)
		w.publish(events.StreamDirectories, &events.ClusterConfigured{Directory: id, Pool: "vms", Masters: 1, SoftMaster: softMaster})
		w.publish(events.StreamDirectories, &events.ClusterConfigured{Directory: id, Pool: "vms", Masters: 1})
		return api.Removal{DirectoryName: dir("vms", "/"+string(id))}
	}
	primary := add("p", &events.DirectoryCreated{Directory: "p", Pool: "vms", Path: "/p"}, "node-1")
	replica := add("r", &events.DirectoryTracked{Directory: "r", Pool: "vms", Path: "/r"}, "node-1")
	away := add("a", &events.DirectoryCreated{Directory: "a", Pool: "vms", Path: "/a"}, "stopped")
	w.refused(fault.Busy, api.DirectoryRemove, away, "node stopped", "does not answer", "--abandon-undelivered")
	w.refused(fault.Busy, api.DirectoryRemove, primary, "node node-1", "does not answer")
	w.refused(fault.Busy, api.NodeRetire, api.Retirement{Node: "node-1"}, "not delivered")

	var delivered, unlisted atomic.Bool
	stop, err := rpc.Serve(t.Context(), w.bus.Conn(), w.log,
		rpc.On(api.HostSubject("*", api.ImageList), func(context.Context, api.Nothing) ([]api.Image, error) { return nil, nil }),
		rpc.On(api.ReportSubject("node-1", events.ServiceReplayer), func(context.Context, api.ReportRequest) (api.Report, error) {
			logs := []api.SoftLog{{Directory: "r", Node: "node-1", Unknown: true}, {Directory: "p", Node: "node-1", Writes: 1}}
			if delivered.Load() {
				logs = logs[:1]
			}
			if unlisted.Load() {
				logs = []api.SoftLog{{Node: "node-1", Unknown: true}}
			}
			return api.Report{SoftLogs: logs}, nil
		}))
	if err != nil {
		t.Fatal(err)
	}
	defer stop()
	w.refused(fault.Busy, api.DirectoryRemove, primary, "cluster status vms/p", "--abandon-undelivered")
	w.refused(fault.Busy, api.MirrorRemove, replica.DirectoryName, "promote")
	w.refused(fault.Busy, api.NodeRetire, api.Retirement{Node: "node-1"}, "not delivered")

	delivered.Store(true)
	unlisted.Store(true)
	w.refused(fault.Busy, api.DirectoryRemove, primary, "--abandon-undelivered")
	unlisted.Store(false)
	away.AbandonUndelivered, replica.AbandonUndelivered = true, true
	call[api.Nothing](w, api.DirectoryRemove, primary)
	call[api.Nothing](w, api.DirectoryRemove, away)
	call[api.Nothing](w, api.MirrorRemove, replica)
}
