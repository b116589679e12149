package repair_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/host/repair"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

func TestCloneTakesMatchingBytesFromItsParent(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	clone, rotten, whole := newNode(t, at, vfs.OS()), newNode(t, at, vfs.OS()), newNode(t, at, vfs.OS())
	clone.rot(1)
	clone.rot(2)
	rotten.rot(1)
	for _, parent := range []*node{rotten, whole} {
		parent.write(2*store.BlockSize, block(9))
	}
	rotten.standBy("n1", always)
	whole.standBy("n2", always)
	parent := repair.Copies{Conn: at.Bus.Conn(), Directory: directory, Nodes: func() []string { return []string{"n1", "n2", "dead"} }}
	r := repair.New(repair.Config{
		Store: clone.st, Others: repair.Copies{Parent: &parent}, Tally: &repair.Tally{}, Log: at.Log,
		Timeouts: repair.Timeouts{Read: sitetest.WaitTimeout, Site: sitetest.WaitTimeout},
		Emit:     func(string, events.Lifecycle, string, *events.RepairNote) {},
	})
	defer r.Close()
	if got, err := clone.read(r, 1); err != nil || !bytes.Equal(got, block(2)) {
		t.Errorf("block 1 begins with %d: %v", got[0], err)
	}
	if got, err := clone.read(r, 2); err == nil {
		t.Errorf("block 2, which the parent has overwritten, begins with %d", got[0])
	}
}

// A scrub that asks with VerifyBlocks would count the vote of a copy and that of its source as two.
func TestOnlyARequestForVotesGetsUnprovenVotes(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	n := newNode(t, at, vfs.OS())
	_, err := n.st.Checkpoint(t.Context())
	if err = errors.Join(err, n.st.Close(), os.Remove(filepath.Join(n.st.Folder(), "layers", "1.sum"))); err == nil {
		n.st, err = store.Open(vfs.OS(), n.st.Folder())
	}
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = n.st.Close() }()
	n.st.FinishRecovery()
	copies := repair.Copies{Conn: at.Bus.Conn(), Directory: directory, Nodes: func() []string { return []string{"n1", "n2"} }}
	n.serve("n1", repair.Handlers(n.st.Integrity(), copies, func(string) error { return nil })...)
	other := copies.Site()[0]
	offers, err := other.Offers(t.Context(), store.ReadAll, store.Showing{Layer: 1})
	if err != nil || len(offers) != 1 || offers[0].Blocks.Count() != 3 || !offers[0].Origin.Further {
		t.Errorf("%+v, %v", offers, err)
	}
	request := map[string]any{"objects": []any{map[string]int{"layer": 1}}, "depth": store.ReadAll}
	if err := api.Retyped[any, any](repair.VerifyBlocks).Do(t.Context(), other, request); fault.CodeOf(err) != fault.Usage {
		t.Errorf("it gets votes: %v", err)
	}
}
