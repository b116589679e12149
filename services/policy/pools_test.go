package policy_test

import (
	"strings"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
)

func TestPoolSettings(t *testing.T) {
	t.Parallel()
	w, _ := startAll(t, "east")
	w.refused(fault.NotFound, api.PoolSet, api.PoolSettings{Pool: "vms", Masters: new(1)}, "no pool")
	w.refused(fault.Usage, api.PoolSet, api.PoolSettings{Pool: "a/b", Masters: new(1)}, "pool")
	call(w, api.PoolCreate, api.Pool{Pool: "vms"})
	w.refused(fault.Usage, api.PoolSet, api.PoolSettings{Pool: "vms", Masters: new(0)}, "at least 1")
	w.refused(fault.Usage, api.PoolSet, api.PoolSettings{Pool: "vms", Masters: new(4)}, "the site has 1")
	for _, every := range []time.Duration{-1, time.Millisecond, api.SettingMax + 1} {
		w.refused(fault.Usage, api.PoolSet, api.PoolSettings{Pool: "vms", Masters: new(3), ScrubEvery: &every}, "one second to 365 days")
	}

	for range 2 {
		call(w, api.PoolSet, api.PoolSettings{Pool: "vms", ScrubEvery: new(time.Duration(0))})
	}
	if n := w.count(events.StreamPools, "pool_configured"); n != 1 {
		t.Errorf("one change is %d facts", n)
	}
	reply := call(w, api.PoolSet, api.PoolSettings{Pool: "vms", Masters: new(3)})
	if reply.Masters != 3 || *reply.ScrubEvery != 0 || len(reply.Warnings) != 1 || !strings.Contains(reply.Warnings[0].String(), "get 1 master until it has 3") {
		t.Errorf("%+v", reply)
	}
	call(w, api.PoolRemove, api.Pool{Pool: "vms"})
	if p := call(w, api.PoolCreate, api.Pool{Pool: "vms"}); p.Masters != 1 || *p.ScrubEvery == 0 {
		t.Errorf("a new pool has the settings of the removed one: %+v", p)
	}
}

func TestNewDirectoriesGetThePoolsMasters(t *testing.T) {
	t.Parallel()
	w, _ := clusters(t, 0)
	old := call(w, api.DirectoryCreate, dir("vms", "/old"))
	reply := call(w, api.PoolSet, api.PoolSettings{Pool: "vms", Masters: new(3)})
	if warnings := prose.Join(reply.Warnings, "\n").String(); !strings.Contains(warnings, "1 directory") || !strings.Contains(warnings, "cluster set vms/DIR --masters 3") {
		t.Errorf("the warnings are %q", warnings)
	}
	call(w, api.DirectoryCreate, dir("vms", "/new"))
	call(w, api.DirectoryClone, api.Clone{DirectoryName: dir("vms", "/clone"), Source: old.ID, At: api.ResolvedPoint{Position: events.At(1, 1)}})
	w.awaitAll("only the new ones have three masters", func(d api.Directory) bool {
		if d.ID == old.ID {
			return d.Cluster == nil
		}
		return d.Cluster != nil && d.Cluster.Masters == 3 && d.Cluster.Healthy()
	})

	set := call(w, api.ClusterSet, api.ClusterSettings{DirectoryName: dir("vms", "/new"), Slaves: new(1)})
	if set.Masters != 2 || set.DefaultMasters != 3 || !strings.Contains(set.Warnings[0].String(), "instead of its default") {
		t.Errorf("with a slave: %+v", set)
	}
}
