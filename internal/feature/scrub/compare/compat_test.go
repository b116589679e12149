package compare_test

import (
	"context"
	"testing"

	"tidemark/events"
	"tidemark/internal/feature/scrub/compare"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/host/repair"
	"tidemark/internal/host/source"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

type allFollowers struct{}

func (allFollowers) Admit(_, _ string) error                                  { return nil }
func (allFollowers) Disconnected(events.DirectoryID, string) bool             { return false }
func (allFollowers) Register(context.Context, events.PositionCommitted) error { return nil }

// TestEarlierReleaseVotes has a host that answers only the requests of the releases.
func TestEarlierReleaseVotes(t *testing.T) {
	r, a, old, _ := three(t)
	unprove(r.copies...)
	a.rot(5, 9)
	site := sitetest.Start(t, "east")
	stop, err := rpc.Serve(t.Context(), site.Bus.Conn(), site.Log, source.Server{
		ID: directory, Store: old.Store, Complete: func() bool { return true }, Followers: allFollowers{},
	}.Handlers()...)
	r.must(err)
	t.Cleanup(stop)
	owner := repair.Copies{Conn: site.Bus.Conn(), Directory: directory, Owner: func() string { return "old" }}.Site()
	run := func(trust *api.ScrubTrust) compare.Result {
		config := a.config()
		config.Site[0] = compare.Others(owner, a.Store, "uuid")[0]
		result, err := compare.Run(t.Context(), config, compare.Options{Trust: trust})
		r.must(err)
		return result
	}
	// It cannot say that it is no copy of c.
	expect(t, run(nil), compare.Result{Compared: blocks, Proven: blocks - 1, Disputed: 1, Where: []string{"disk bytes 20480-24575 (a against c, old)"}})
	expect(t, run(&api.ScrubTrust{Copy: "old"}), compare.Result{Compared: 1, Skipped: blocks - 1, Outvoted: 1, Missed: []string{"node old"}})
	a.demand(5, 1)

	r.must(a.Trash().SetRetention(day))
	r.log(events.ImageRemoved{Image: 1})
	r.level()
	unprove(a)
	expect(t, run(nil), compare.Result{Skipped: blocks, Missed: []string{"node old"}}) // it cannot be asked for its trash
}
