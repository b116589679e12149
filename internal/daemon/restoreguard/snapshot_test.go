package restoreguard

import (
	"path/filepath"
	"testing"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
)

// pools is the stream POOLS of a site, with the chain and the facts that policy would put into a snapshot.
type pools struct {
	t *testing.T
	*sitetest.Site
	chain events.MessageChain
	kept  []events.KeptFact
}

// newPools returns a stream without the site's identity, so that two of them can be equal.
func newPools(t *testing.T) *pools {
	p := &pools{t: t, Site: sitetest.Start(t, "east")}
	p.check(p.Bus.RemoveLog(t.Context(), events.StreamPools))
	p.check(p.Bus.EnsureStreams(t.Context(), events.SiteStreams()))
	p.publish(&events.PoolCreated{Pool: "vms"})
	return p
}

func (p *pools) check(err error) {
	p.t.Helper()
	if err != nil {
		p.t.Fatal(err)
	}
}

func (p *pools) publish(fact events.Fact) uint64 {
	p.t.Helper()
	seq, err := p.Bus.Publish(p.t.Context(), events.StreamPools, fact)
	p.check(err)
	data, _ := events.Marshal(fact) // Publish has done that
	p.chain = p.chain.Extend(data)
	switch fact.(type) {
	case *events.PoolCreated, *events.PeerAdded:
		p.kept = append(p.kept, events.KeptFact{Sequence: seq, Data: data})
	}
	return seq
}

func (p *pools) addPeers(names ...string) {
	for _, name := range names {
		p.publish(&events.PeerAdded{Pool: "vms", Peer: name, Site: name, Key: "K" + name, Direction: events.ReceiveAndSend})
	}
}

// snapshot publishes a snapshot, and returns its beginning.
func (p *pools) snapshot() uint64 {
	chain := p.chain
	begun := p.publish(&events.StreamSnapshotBegun{Stream: events.StreamPools})
	parts, end := events.SplitSnapshot(events.StreamPools, begun, p.kept)
	end.Chain = chain[:]
	p.publish(parts[0])
	p.publish(end)
	return begun
}

func (p *pools) purge(below uint64) {
	p.check(p.Bus.Purge(p.t.Context(), events.StreamPools, "", below))
}

// expect runs a guard until it has read the stream.
func (p *pools) expect(when, file string, restored bool, peers int) *Guard {
	p.t.Helper()
	g := New(Config{Bus: p.Bus, Log: p.Log, File: file, Site: "uuid", Name: "east"})
	stop := sitetest.Run(p.t, g.Run)
	sitetest.Eventually(p.t, "the guard has read the stream", func() bool {
		g.mu.Lock()
		defer g.mu.Unlock()
		return g.current
	})
	stop()
	if g.book.Restored != restored || len(g.admitted()) != peers {
		p.t.Errorf("%s: restored: %t, admitted: %+v", when, g.book.Restored, g.admitted())
	}
	return g
}

func TestCompactionIsNoRestore(t *testing.T) {
	t.Parallel()
	p, file := newPools(t), filepath.Join(t.TempDir(), "guests")
	p.addPeers("a")
	p.expect("at first", file, false, 1)
	p.purge(p.snapshot())
	p.expect("with a snapshot of what was read", file, false, 1)
	p.expect("again", file, false, 1)
	p.addPeers("b")
	p.snapshot()
	p.expect("with a snapshot of more", file, false, 2)
	p.addPeers("c")
	p.purge(p.snapshot())
	p.expect("after unread messages were purged", file, false, 3)
}

func TestCompactionHidesNoRestore(t *testing.T) {
	t.Parallel()
	original, restored, file := newPools(t), newPools(t), filepath.Join(t.TempDir(), "guests")
	original.addPeers("a")
	original.expect("at first", file, false, 1)
	restored.addPeers("x", "y")
	begun := restored.snapshot()
	restored.expect("with a snapshot beyond what was read", file, true, 2)
	restored.purge(begun)
	restored.expect("after the proof was purged", file, true, 2)
	if g := original.expect("with the original stream back", file, true, 1); len(g.report().Changes) > 0 {
		t.Errorf("with the original stream back: %+v", g.report().Changes)
	}
}

// The repair of a compacted stream looks like a compaction, but its snapshot has no chain.
func TestRepairOfACompactedStreamIsNoticed(t *testing.T) {
	t.Parallel()
	p, file := newPools(t), filepath.Join(t.TempDir(), "guests")
	p.addPeers("a", "b")
	p.publish(&events.PeerRemoved{Pool: "vms", Peer: "b"})
	p.expect("at first", file, false, 1)
	p.addPeers("b") // stands for the repair's barrier, which the guard has not read
	begun := p.publish(&events.StreamSnapshotBegun{Stream: events.StreamPools})
	parts, end := events.SplitSnapshot(events.StreamPools, begun, p.kept)
	p.publish(parts[0])
	p.publish(end)
	p.purge(begun)
	if out, _ := p.expect("after the repair", file, true, 2).KeptOut(); len(out) != 1 || out[0].Name != "b" {
		t.Errorf("kept out: %+v", out)
	}
}
