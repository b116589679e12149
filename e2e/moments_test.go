package e2e_test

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

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/seeded"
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
	sitetest.Long(t)
	t.Parallel()
	count, err := strconv.Atoi(cmp.Or(os.Getenv(momentsVariable), strconv.Itoa(sitetest.Rounds(momentsDefault))))
	if err != nil {
		t.Fatalf("%s: %v", momentsVariable, err)
	}
	east, west := pair(t)
	w := newChronicler(east, west, seeded.Seed(t))
	for len(w.moments) < 2*count {
		w.round()
	}
	demandSame(east, west, momentsDir, w.now)
	t.Logf("%d of %d moments are cloned at each site", count, len(w.moments))
	w.random.Shuffle(len(w.moments), func(i, j int) { w.moments[i], w.moments[j] = w.moments[j], w.moments[i] })
	for _, s := range []*site{east, west} {
		for cloner := range momentCloners {
			t.Run(fmt.Sprint(s.name, cloner), func(t *testing.T) {
				t.Parallel()
				at := s.in(t)
				for i := cloner; i < count; i += momentCloners {
					w.moments[i].check(at, fmt.Sprintf("vms/%s%d", s.name, i))
				}
			})
		}
	}
}

// pastMoment is a value for --at, and what the model had then.
type pastMoment struct {
	at, during string
	may        []catalogue // two in the middle of a command, of which it is not known which entry makes it true
	restoring  bool        // it may be refused
}

// check clones the moment, compares it and throws it away.
func (m pastMoment) check(s *site, into string) {
	s.t.Helper()
	if r := s.run("clone", momentsDir, "--at", m.at, into); r.code != 0 {
		if !m.restoring || !contains(r.stderr, "being restored") {
			s.t.Errorf("%s: %s", m.during, r)
		}
		return
	}
	got := s.catalogue(into)
	if !slices.ContainsFunc(m.may, func(c catalogue) bool { return c.difference(got) == "" }) {
		s.t.Errorf("%s, %s (-must +is): %.3000s", m.at, m.during, m.may[0].difference(got))
	}
	s.mustUnused("dir", "remove", into, "--force")
}

// chronicler changes a directory at random, and notes what it holds at each position of its journal.
type chronicler struct {
	t       testing.TB
	site    *site
	random  *rand.Rand
	journal jetstream.Stream
	read    uint64 // the last message of the journal that was seen
	serial  int

	now     catalogue
	moments []pastMoment
	returns []pastMoment // that a restore may go back to: the model knows images by name, which a pivot moves
}

func newChronicler(primary, replica *site, seed uint64) *chronicler {
	t := primary.t
	w := &chronicler{t: t, site: primary, random: rand.New(rand.NewPCG(seed, 0))}
	for _, image := range []string{"a", "b"} {
		primary.createImage(momentsDir+"/"+image, strconv.Itoa(operationImage), "--object-size", "64KiB")
	}
	replica.must("mirror", "add", momentsDir)
	awaitLevel(t, primary, replica, momentsDir)
	primary.must("history", "set", momentsDir, "--keep", "1d")
	var err error
	if w.journal, err = primary.jetStream().Stream(t.Context(), query[struct{ Stream string }](primary, "journal", "info", momentsDir).Stream); err != nil {
		t.Fatal(err)
	}
	w.now = catalogueOf(primary, momentsDir)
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
	ctx, cancel := context.WithTimeout(w.t.Context(), waitTimeout)
	defer cancel()
	image := images[w.random.IntN(len(images))]
	conn := w.site.dial(momentsDir + "/" + image)
	defer goodbye(ctx, conn)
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
	awaitEvery(w.t, fastPoll, waitTimeout, "the journal has the changes of "+image, func() error {
		w.news(func(position events.Position, e events.Event) {
			if _, at, _, changes := events.Range(e); changes {
				w.now = w.now.with(image, func(image *imageState) bool {
					image.Content = bytes.Clone(image.Content)
					return copy(image.Content[at:], sent[at]) > 0
				})
				delete(sent, at)
			}
			w.note(position.String(), "a burst", w.now)
		})
		return unless(len(sent) == 0, "%d are missing", len(sent))
	})
	w.note(time.Now().Format(time.RFC3339Nano), "after a burst", w.now)
}

func (w *chronicler) note(at, during string, may ...catalogue) {
	w.moments = append(w.moments, pastMoment{at: at, during: during, may: may})
}

// do carries out an operation that is to succeed.
func (w *chronicler) do(op operation) {
	w.site.mustUnused(op.args...)
	before := w.now
	if w.now = op.effect(before); w.now == nil {
		w.t.Fatalf("%s: it was done, and should have been refused", op)
	}
	w.news(func(position events.Position, _ events.Event) {
		w.note(position.String(), op.String(), w.now, before)
		w.moments[len(w.moments)-1].restoring = op.args[0] == "restore"
	})
	last := &w.moments[len(w.moments)-1]
	last.may, last.restoring = last.may[:1], false
}

// change is do for a command that changes one image.
func (w *chronicler) change(image string, effect func(*imageState), args ...string) {
	w.do(operation{args, func(c catalogue) catalogue {
		return c.with(image, func(image *imageState) bool {
			effect(image)
			return true
		})
	}})
}

func pastPath(image string) string { return momentsDir + "/" + image }

func unchanged(c catalogue) catalogue { return c }

func (w *chronicler) snapshot(image string) {
	w.do(createSnapshot(pastPath(image), image, w.fresh("s")))
}

func (w *chronicler) resize(image string) {
	w.do(resizeImage(pastPath(image), image, operationUnit+momentSlot*w.random.IntN(12)))
}

func (w *chronicler) label(image string) {
	w.do(metadata(pastPath(image), image, fmt.Sprint("k", w.random.IntN(3)), w.fresh("v")))
}

// rollback goes back to a snapshot, and keeps their number small.
func (w *chronicler) rollback(image string) {
	names := slices.Sorted(maps.Keys(w.now[image].Snaps))
	for n, i := range w.random.Perm(len(names)) {
		snap := names[i]
		if n == 0 {
			w.change(image, func(s *imageState) { s.Content = s.Snaps[snap].Content }, "snap", "rollback", pastPath(image)+"@"+snap)
		} else if n > 1 {
			w.change(image, func(s *imageState) { delete(s.Snaps, snap) }, "snap", "remove", pastPath(image)+"@"+snap)
		}
	}
}

// mark sets a restore point. One that is removed again has its layers merged.
func (w *chronicler) mark(image string) {
	name := w.fresh("m")
	w.do(operation{[]string{"mark", momentsDir, name}, unchanged})
	if w.random.IntN(2) == 0 {
		w.note(name, "a mark", w.now)
		return
	}
	w.burst(image)
	w.do(operation{[]string{"mark", momentsDir, name, "--remove"}, unchanged})
}

// scratch removes the images that never have a snapshot, and makes another.
func (w *chronicler) scratch(string) {
	for _, image := range slices.Sorted(maps.Keys(w.now))[2:] {
		w.do(removeImage(pastPath(image), image))
	}
	name := w.fresh("t")
	w.do(operation{[]string{"image", "create", pastPath(name), "--size", strconv.Itoa(operationUnit)}, func(c catalogue) catalogue {
		return c.plus(name, make([]byte, operationUnit), "")
	}})
}

func (w *chronicler) commit(image string) {
	base, top := w.fresh("s"), w.fresh("s")
	w.do(createSnapshot(pastPath(image), image, base))
	w.burst(image)
	w.do(createSnapshot(pastPath(image), image, top))
	w.change(image, func(s *imageState) { delete(s.Snaps, base) }, "commit", pastPath(image), "--base", base, "--top", top, "--delete", "--wait")
}

// overlay writes to a clone of an image, commits it, writes on, and ends the job in one of the three ways.
func (w *chronicler) overlay(image string) {
	snap, clone := w.fresh("s"), w.fresh("c")
	origin := pastPath(image) + "@" + snap
	protect := func(to bool) func(*imageState) {
		return func(s *imageState) { s.Snaps[snap] = snapState{s.Snaps[snap].Content, to} }
	}
	w.do(createSnapshot(pastPath(image), image, snap))
	w.change(image, protect(true), "snap", "protect", origin)
	w.do(operation{[]string{"clone", origin, pastPath(clone)}, func(c catalogue) catalogue { return c.plus(clone, c[image].Content, image+"@"+snap) }})
	w.burst(clone)
	if w.random.IntN(2) == 0 {
		w.mark(clone)
	}
	w.do(operation{[]string{"commit", pastPath(clone), "--active", "--wait"}, func(c catalogue) catalogue { return c.showing(image, clone) }})
	ready, from := w.now[clone].Content, len(w.moments)
	w.burst(clone)
	if w.random.IntN(2) == 0 {
		w.mark(clone)
	}
	w.now = w.now.showing(image, clone)
	for _, m := range w.moments[from:] {
		for i := range m.may {
			m.may[i] = m.may[i].showing(image, clone)
		}
	}
	switch w.random.IntN(3) {
	case 0:
		w.do(operation{[]string{"job", "pivot", pastPath(clone)}, removeImage("", clone).effect})
		w.returns = nil
	case 1:
		w.do(operation{[]string{"job", "cancel", pastPath(clone)}, unchanged})
		w.do(removeImage(pastPath(clone), clone))
	default:
		w.change(image, func(s *imageState) { s.Content = ready }, "job", "cancel", pastPath(clone), "--force")
		w.do(removeImage(pastPath(clone), clone))
	}
	w.change(image, protect(false), "snap", "unprotect", origin)
}

// showing returns a copy in which a parent has the content of its clone.
func (c catalogue) showing(parent, clone string) catalogue {
	return c.with(parent, func(image *imageState) bool {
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
	w.do(operation{[]string{"restore", momentsDir, "--at", m.at}, func(now catalogue) catalogue {
		then := m.may[0].clone()
		for name, image := range then {
			clear(image.Snaps)
			maps.Copy(image.Snaps, now[name].Snaps)
		}
		return then
	}})
}
