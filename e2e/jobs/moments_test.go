//go:build medium || long

package jobs_test

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"tidemark/e2e/harness"
	"tidemark/events"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/harness/sitetest/tier"
)

const (
	// momentsVariable says how many moments TestRandomMoments clones at each site.
	momentsVariable = "TIDEMARK_E2E_MOMENTS"
	momentsDefault  = 24
	momentsDir      = "vms/past"
	momentSlot      = 16 << 10 // of an image, in which one change of a burst lies
	momentCloners   = 3        // at a time, at each site
)

// TestRandomMoments runs a random workload beside a model, and clones random moments of it, by position and by
// time, at the primary and at a replica: names, metadata and the content of every image and snapshot are the model's.
func TestRandomMoments(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	count, err := strconv.Atoi(cmp.Or(os.Getenv(momentsVariable), strconv.Itoa(tier.Rounds(momentsDefault))))
	if err != nil {
		t.Fatalf("%s: %v", momentsVariable, err)
	}
	east, west := harness.Pair(t)
	w := newChronicler(east, west, seeded.Seed(t))
	for len(w.moments) < 2*count {
		w.round()
	}
	harness.DemandSame(east, west, momentsDir, w.now)
	t.Logf("%d of %d moments are cloned at each site", count, len(w.moments))
	w.random.Shuffle(len(w.moments), func(i, j int) { w.moments[i], w.moments[j] = w.moments[j], w.moments[i] })
	for _, s := range []*harness.Site{east, west} {
		for cloner := range momentCloners {
			t.Run(fmt.Sprint(s.Name, cloner), func(t *testing.T) {
				t.Parallel()
				at := s.In(t)
				for i := cloner; i < count; i += momentCloners {
					w.moments[i].check(at, fmt.Sprintf("vms/%s%d", s.Name, i))
				}
			})
		}
	}
}

// pastMoment is a value for --at, and what the model had then.
type pastMoment struct {
	at, during string
	may        []harness.Catalogue // two in the middle of a command, of which it is not known which entry makes it true
	restoring  bool                // it may be refused
}

// check clones the moment, compares it and throws it away.
func (m pastMoment) check(s *harness.Site, into string) {
	s.T.Helper()
	if r := s.Run("clone", momentsDir, "--at", m.at, into); r.Code != 0 {
		if !m.restoring || !harness.Contains(r.Stderr, "being restored") {
			s.T.Errorf("%s: %s", m.during, r)
		}
		return
	}
	got := s.Catalogue(into)
	if !slices.ContainsFunc(m.may, func(c harness.Catalogue) bool { return c.Difference(got) == "" }) {
		s.T.Errorf("%s, %s (-must +is): %.3000s", m.at, m.during, m.may[0].Difference(got))
	}
	s.MustUnused("dir", "remove", into, "--force")
}

// chronicler changes a directory at random, and notes what it holds at each position of its journal.
type chronicler struct {
	t       testing.TB
	site    *harness.Site
	random  *rand.Rand
	journal jetstream.Stream
	read    uint64 // the last message of the journal that was seen
	serial  int

	now     harness.Catalogue
	moments []pastMoment
	returns []pastMoment // that a restore may go back to: the model knows images by name, which a pivot moves
}

func newChronicler(primary, replica *harness.Site, seed uint64) *chronicler {
	t := primary.T
	w := &chronicler{t: t, site: primary, random: rand.New(rand.NewPCG(seed, 0))}
	for _, image := range []string{"a", "b"} {
		primary.CreateImage(momentsDir+"/"+image, strconv.Itoa(harness.OperationImage), "--object-size", "64KiB")
	}
	replica.Must("mirror", "add", momentsDir)
	harness.AwaitLevel(t, primary, replica, momentsDir)
	primary.Must("history", "set", momentsDir, "--keep", "1d")
	var err error
	if w.journal, err = primary.JetStream().Stream(t.Context(), harness.Query[struct{ Stream string }](primary, "journal", "info", momentsDir).Stream); err != nil {
		t.Fatal(err)
	}
	w.now = harness.CatalogueOf(primary, momentsDir)
	w.news(func(events.Position, events.Event) {})
	w.burst("a", "b")
	return w
}

// news calls each with the entries that the journal has got since the last call.
func (w *chronicler) news(each func(events.Position, events.Event)) {
	info, err := w.journal.Info(w.t.Context())
	if err != nil {
		w.t.Fatal(err)
	}
	for ; w.read < info.State.LastSeq; w.read++ {
		stored, err := w.journal.GetMsg(w.t.Context(), w.read+1)
		if err != nil {
			w.t.Fatal(err)
		}
		m, err := events.DecodeJournal(stored.Data)
		if err != nil {
			w.t.Fatal(err)
		}
		if b, ok := m.(*events.Batch); ok {
			for i, entry := range b.Entries {
				each(b.Position(i), entry.Event)
			}
		}
	}
}

// round does each kind of thing once, in random order, with writes in between.
func (w *chronicler) round() {
	things := []func(image string){w.snapshot, w.snapshot, w.resize, w.rollback, w.label, w.mark, w.scratch, w.commit, w.overlay, w.restore}
	for _, i := range w.random.Perm(len(things)) {
		things[i]([]string{"a", "b"}[w.random.IntN(2)])
		w.burst(slices.Sorted(maps.Keys(w.now))...)
		w.returns = append(w.returns, w.moments[len(w.moments)-1-w.random.IntN(2)])
	}
}

func (w *chronicler) fresh(prefix string) string {
	w.serial++
	return fmt.Sprint(prefix, w.serial)
}

// burst makes several changes at once, so that they share messages. Only their order is taken from the journal.
func (w *chronicler) burst(images ...string) {
	ctx, cancel := context.WithTimeout(w.t.Context(), harness.WaitTimeout)
	defer cancel()
	image := images[w.random.IntN(len(images))]
	conn := w.site.Dial(momentsDir + "/" + image)
	defer harness.Goodbye(ctx, conn)
	sent := map[uint64][]byte{}
	var sending sync.WaitGroup
	for _, slot := range w.random.Perm(int(conn.Size()) / momentSlot)[:1+w.random.IntN(4)] {
		within := w.random.IntN(momentSlot / 2)
		at, data := uint64(slot*momentSlot+within), make([]byte, 1+w.random.IntN(momentSlot-within))
		send := func() error { return conn.WriteAt(ctx, data, at, true) }
		switch sent[at] = data; w.random.IntN(6) {
		case 0:
			send = func() error { return conn.Trim(ctx, at, uint64(len(data)), true) }
		case 1:
			send = func() error { return conn.Zero(ctx, at, uint64(len(data)), true) }
		default:
			for i := range data {
				data[i] = byte(w.random.Uint32())
			}
		}
		sending.Go(func() {
			if err := send(); err != nil {
				w.t.Errorf("change %s: %v", image, err)
			}
		})
	}
	sending.Wait()
	// The front log answers a write before JetStream has it.
	harness.AwaitEvery(w.t, harness.FastPoll, harness.WaitTimeout, "the journal has the changes of "+image, func() error {
		w.news(func(position events.Position, e events.Event) {
			if _, at, _, changes := events.Range(e); changes {
				w.now = w.now.With(image, func(image *harness.ImageState) bool {
					image.Content = bytes.Clone(image.Content)
					return copy(image.Content[at:], sent[at]) > 0
				})
				delete(sent, at)
			}
			w.note(position.String(), "a burst", w.now)
		})
		return harness.Unless(len(sent) == 0, "%d are missing", len(sent))
	})
	w.note(time.Now().Format(time.RFC3339Nano), "after a burst", w.now)
}

func (w *chronicler) note(at, during string, may ...harness.Catalogue) {
	w.moments = append(w.moments, pastMoment{at: at, during: during, may: may})
}

// do carries out an operation that is to succeed.
func (w *chronicler) do(op harness.Operation) {
	w.site.MustUnused(op.Args...)
	before := w.now
	if w.now = op.Effect(before); w.now == nil {
		w.t.Fatalf("%s: it was done, and should have been refused", op)
	}
	w.news(func(position events.Position, _ events.Event) {
		w.note(position.String(), op.String(), w.now, before)
		w.moments[len(w.moments)-1].restoring = op.Args[0] == "restore"
	})
	last := &w.moments[len(w.moments)-1]
	last.may, last.restoring = last.may[:1], false
}

// change is do for a command that changes one image.
func (w *chronicler) change(image string, effect func(*harness.ImageState), args ...string) {
	w.do(harness.Operation{Args: args, Effect: func(c harness.Catalogue) harness.Catalogue {
		return c.With(image, func(image *harness.ImageState) bool {
			effect(image)
			return true
		})
	}})
}

func pastPath(image string) string { return momentsDir + "/" + image }

func unchanged(c harness.Catalogue) harness.Catalogue { return c }

func (w *chronicler) snapshot(image string) {
	w.do(harness.CreateSnapshot(pastPath(image), image, w.fresh("s")))
}

func (w *chronicler) resize(image string) {
	w.do(harness.ResizeImage(pastPath(image), image, harness.OperationUnit+momentSlot*w.random.IntN(12)))
}

func (w *chronicler) label(image string) {
	w.do(harness.Metadata(pastPath(image), image, fmt.Sprint("k", w.random.IntN(3)), w.fresh("v")))
}

// rollback goes back to a snapshot, and keeps their number small.
func (w *chronicler) rollback(image string) {
	names := slices.Sorted(maps.Keys(w.now[image].Snaps))
	for n, i := range w.random.Perm(len(names)) {
		snap := names[i]
		if n == 0 {
			w.change(image, func(s *harness.ImageState) { s.Content = s.Snaps[snap].Content }, "snap", "rollback", pastPath(image)+"@"+snap)
		} else if n > 1 {
			w.change(image, func(s *harness.ImageState) { delete(s.Snaps, snap) }, "snap", "remove", pastPath(image)+"@"+snap)
		}
	}
}

// mark sets a restore point. One that is removed again has its layers merged.
func (w *chronicler) mark(image string) {
	name := w.fresh("m")
	w.do(harness.Operation{Args: []string{"mark", momentsDir, name}, Effect: unchanged})
	if w.random.IntN(2) == 0 {
		w.note(name, "a mark", w.now)
		return
	}
	w.burst(image)
	w.do(harness.Operation{Args: []string{"mark", momentsDir, name, "--remove"}, Effect: unchanged})
}

// scratch removes the images that never have a snapshot, and makes another.
func (w *chronicler) scratch(string) {
	for _, image := range slices.Sorted(maps.Keys(w.now))[2:] {
		w.do(harness.RemoveImage(pastPath(image), image))
	}
	name := w.fresh("t")
	w.do(harness.Operation{Args: []string{"image", "create", pastPath(name), "--size", strconv.Itoa(harness.OperationUnit)}, Effect: func(c harness.Catalogue) harness.Catalogue {
		return c.Plus(name, make([]byte, harness.OperationUnit), "")
	}})
}

func (w *chronicler) commit(image string) {
	base, top := w.fresh("s"), w.fresh("s")
	w.do(harness.CreateSnapshot(pastPath(image), image, base))
	w.burst(image)
	w.do(harness.CreateSnapshot(pastPath(image), image, top))
	w.change(image, func(s *harness.ImageState) { delete(s.Snaps, base) }, "commit", pastPath(image), "--base", base, "--top", top, "--delete", "--wait")
}

// overlay writes to a clone of an image, commits it, writes on, and ends the job in one of the three ways.
func (w *chronicler) overlay(image string) {
	snap, clone := w.fresh("s"), w.fresh("c")
	origin := pastPath(image) + "@" + snap
	protect := func(to bool) func(*harness.ImageState) {
		return func(s *harness.ImageState) {
			s.Snaps[snap] = harness.SnapState{Content: s.Snaps[snap].Content, Protected: to}
		}
	}
	w.do(harness.CreateSnapshot(pastPath(image), image, snap))
	w.change(image, protect(true), "snap", "protect", origin)
	w.do(harness.Operation{Args: []string{"clone", origin, pastPath(clone)}, Effect: func(c harness.Catalogue) harness.Catalogue { return c.Plus(clone, c[image].Content, image+"@"+snap) }})
	w.burst(clone)
	if w.random.IntN(2) == 0 {
		w.mark(clone)
	}
	w.do(harness.Operation{Args: []string{"commit", pastPath(clone), "--active", "--wait"}, Effect: func(c harness.Catalogue) harness.Catalogue { return showing(c, image, clone) }})
	ready, from := w.now[clone].Content, len(w.moments)
	w.burst(clone)
	if w.random.IntN(2) == 0 {
		w.mark(clone)
	}
	w.now = showing(w.now, image, clone)
	for _, m := range w.moments[from:] {
		for i := range m.may {
			m.may[i] = showing(m.may[i], image, clone)
		}
	}
	switch w.random.IntN(3) {
	case 0:
		w.do(harness.Operation{Args: []string{"job", "pivot", pastPath(clone)}, Effect: harness.RemoveImage("", clone).Effect})
		w.returns = nil
	case 1:
		w.do(harness.Operation{Args: []string{"job", "cancel", pastPath(clone)}, Effect: unchanged})
		w.do(harness.RemoveImage(pastPath(clone), clone))
	default:
		w.change(image, func(s *harness.ImageState) { s.Content = ready }, "job", "cancel", pastPath(clone), "--force")
		w.do(harness.RemoveImage(pastPath(clone), clone))
	}
	w.change(image, protect(false), "snap", "unprotect", origin)
}

// showing returns a copy in which a parent has the content of its clone.
func showing(c harness.Catalogue, parent, clone string) harness.Catalogue {
	return c.With(parent, func(image *harness.ImageState) bool {
		image.Content = c[clone].Content
		return true
	})
}

// restore goes back to an earlier moment. The snapshots are those of now.
func (w *chronicler) restore(image string) {
	if len(w.returns) == 0 {
		w.returns = append(w.returns, w.moments[len(w.moments)-1])
		w.burst(image)
	}
	m := w.returns[w.random.IntN(len(w.returns))]
	w.do(harness.Operation{Args: []string{"restore", momentsDir, "--at", m.at}, Effect: func(now harness.Catalogue) harness.Catalogue {
		then := m.may[0].Clone()
		for name, image := range then {
			clear(image.Snaps)
			maps.Copy(image.Snaps, now[name].Snaps)
		}
		return then
	}})
}
