package store

import (
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// Apply applies a safe message of the journal that continues [Store.Applied]. seq is its sequence in the journal's
// stream, which the next checkpoint stores. The applied data replace what [Store.Stage] made visible of the message. A
// run that extends beyond the message is void: use [Store.ApplyRun].
//
// A message that does not continue the applied ones is a [*GapError] or, if it belongs to another history, a
// [*DivergedError]. An entry that finds an object with the wrong version is a [*MismatchError]. An invalid entry (one
// that ends beyond its image, names an unknown image, or has a fact that [Store.Check] rejects) has the code
// [fault.Corrupt]. Such entries change nothing. During a first sync Apply fails with [ErrSyncing].
//
// If entries before the rejected one were applied, or if the files could not be changed, the store has failed. It can
// still be read, but every later Apply and Checkpoint returns the error. Reopen it and replay.
func (r *Store) Apply(m events.JournalMessage, seq uint64) error {
	return r.ApplyRun([]events.JournalMessage{m}, seq)
}

// ApplyRun applies consecutive messages as one step: no checkpoint falls between them. A run that spans messages
// requires this. It is also cheaper than separate calls of Apply, because adjacent writes are merged and overwritten
// data are skipped. A run that is incomplete within ms is void: it changes nothing, and its staged data are removed.
// seq is the sequence of the last message. Errors are those of [Store.Apply], which is ApplyRun of one message. If a
// step fails, the messages before the failing one may or may not be applied.
func (r *Store) ApplyRun(ms []events.JournalMessage, seq uint64) error {
	r.core.gate.Lock()
	defer r.core.gate.Unlock()
	r.core.applying.Lock()
	defer r.core.applying.Unlock()
	if err := r.core.usable(); err != nil || len(ms) == 0 {
		return err
	}
	end := ms[len(ms)-1].Ends()
	if r.progress.syncing {
		return fault.New(fault.NotReady, "apply message that ends at %v: %w", end.Position, ErrSyncing)
	}
	mark := r.progress.applied
	for _, m := range ms {
		if err := r.progress.follows(m, mark); err != nil {
			return err
		}
		mark = m.Ends()
	}
	r.core.mu.Lock()
	r.progress.begun = end.Position
	r.core.mu.Unlock()
	if err := r.applyMessages(ms); err != nil {
		r.plan.reset()
		return err
	}
	r.core.mu.Lock()
	r.progress.applied, r.progress.seq = end, seq
	r.core.mu.Unlock()
	r.witnesses.arrived(end.Position)
	return r.checkCaughtUp()
}

// PauseApply blocks the applying of messages until release is called, and returns the applied position.
func (r *Store) PauseApply() (at events.Position, release func()) {
	r.core.gate.Lock()
	return r.Applied().Position, sync.OnceFunc(r.core.gate.Unlock)
}

// Stage makes the IO entries of a batch visible to reads while they are logged but not yet safe, and so may not be
// applied. It changes only memory. The store reads the batch's memory until [Store.Apply] of the same batch has
// returned nil, or until [Store.Close]. Batches must be staged in journal order. One that is already applied is
// ignored. Entries for images that do not exist yet, and data beyond an image's end, become visible only when applied.
func (r *Store) Stage(b *events.Batch) {
	r.core.mu.Lock()
	applied := r.progress.applied.Position
	r.progress.staged = b.End.Position
	r.core.mu.Unlock()
	if b.End.Position <= applied {
		return // nothing would ever unstage it
	}
	for i := range b.Entries {
		c, ok := changeOf(b.Entries[i].Event)
		if !ok || !c.sound() {
			continue
		}
		if img, ok := r.Image(c.image); ok {
			img.stage(&c, b.Position(i))
		}
	}
}

// Growth returns how many bytes zeroing and pattern entries may add to the images' files: a few bytes of log can fill a
// disk. It is exact except that it ignores staged changes.
func (r *Store) Growth(entries ...events.Entry) int {
	grows := uint64(0)
	for _, e := range entries {
		switch e.Event.(type) {
		case events.Zeroed, events.PatternWritten:
			id, offset, length, _ := events.Range(e.Event)
			length = min(length, events.ObjectsPerEntryMax*ObjectSizeMax) // more is refused when it is applied
			if img, ok := r.Image(id); ok {
				length = img.vacant(offset, min(length, events.ObjectsPerEntryMax*img.objectSize))
			}
			grows += length
		}
	}
	return int(grows)
}

// unallocatedBytes returns an upper bound for the bytes of a range that have no space in the image's file yet.
func (img *Image) vacant(offset, length uint64) uint64 {
	if img.Aside() != nil {
		return 0 // nothing is written to it
	}
	vacant := uint64(0)
	for length > 0 {
		n := min(length, img.objectSize-offset%img.objectSize)
		vacant += min(n, img.objectSize-img.filled(offset/img.objectSize))
		offset, length = offset+n, length-n
	}
	return vacant
}

// allocatedBytes returns how many bytes of an object have space in the image's file.
func (img *Image) filled(index uint64) uint64 {
	s := img.stripe(index)
	s.mu.RLock()
	defer s.mu.RUnlock()
	if o := img.active.objects.get(index); o != nil && o.blocks != nil {
		return uint64(o.blocks.count) * BlockSize
	}
	return 0
}

func (r *Store) applyMessages(ms []events.JournalMessage) error {
	defer func() { r.progress.passed = 0 }()
	whole := 0 // number of upcoming entries that belong to a complete run
	for i, m := range ms {
		var err error
		switch m := m.(type) {
		case *events.Batch:
			whole, err = r.applyBatch(m, ms[i+1:], whole, i == 0)
		case *events.TagClaimed:
			if err = r.carryOut(); err == nil {
				err = r.progress.applyTag(m)
			}
		}
		switch {
		case err == nil:
		case i > 0 && refusal(err):
			return r.core.fail(err) // earlier messages were already applied
		default:
			return err
		}
		if err := r.pass(m.Ends(), whole == 0); err != nil {
			return err
		}
	}
	return r.carryOut()
}

// finishMessage records that a message was processed. between is true if no run continues after it. Once catching up
// ends, versions are exact and no object may be missing. Waiters for the message's end are notified.
func (r *Store) pass(end events.Mark, between bool) error {
	was := r.progress.catchingUp()
	r.progress.passed = end.Position
	caughtUp := was && !r.progress.catchingUp()
	witnessed := between && r.witnesses.waiting.Load() > 0
	if caughtUp || witnessed || between && len(r.plan.spans) >= plannedMax {
		if err := r.carryOut(); err != nil {
			return err
		}
	}
	if witnessed {
		r.core.mu.Lock()
		r.progress.applied = end
		r.core.mu.Unlock()
		r.witnesses.arrived(end.Position)
	}
	if caughtUp {
		return r.checkCaughtUp()
	}
	return nil
}

// checkCaughtUp fails the store if an object is still missing although replay has reached every installed object.
func (r *Store) checkCaughtUp() error {
	if r.layers.lost == 0 || r.progress.catchingUp() {
		return nil
	}
	for _, l := range r.layers.byID {
		var err error
		l.objects.touched(0, func(index uint64, o *object) bool {
			if o.flags&missing != 0 {
				err = &MismatchError{Position: r.progress.applied.Position, Image: l.owner, Object: index, Want: o.version}
			}
			return err == nil
		})
		if err != nil {
			return r.core.fail(fmt.Errorf("the first sync did not bring an object: %w", err))
		}
	}
	return nil
}

// applyBatch applies a batch. Its first whole entries are known to belong to a complete run, and it returns the same
// number for the next batch. untouched is true if the step has applied nothing yet.
func (r *Store) applyBatch(b *events.Batch, next []events.JournalMessage, whole int, untouched bool) (int, error) {
	for i := range b.Entries {
		e := &b.Entries[i]
		at := stamp{position: b.Position(i), version: e.Version, time: b.End.Time, bytes: b.End.Bytes}
		if at.version == 0 {
			at.version = at.position
		}
		if whole == 0 && e.Part.Count != 0 {
			if e.Part.Index != 0 || !complete(b.Entries[i:], next) {
				r.void(e, at.position)
				continue
			}
			whole = int(e.Part.Count)
		}
		whole = max(0, whole-1)
		err := r.applyEntry(e, at)
		switch {
		case err == nil:
			r.clients.fold(e, at.position)
		case i == 0 && untouched && refusal(err):
			return 0, err // nothing was changed
		default:
			return 0, r.core.fail(err)
		}
	}
	return whole, nil
}

// runComplete reports whether the run that begins with entries[0] ends within entries or the following messages.
func complete(entries []events.Entry, next []events.JournalMessage) bool {
	last, rest := entries[0].Part, entries[1:]
	for !last.Last() {
		for len(rest) == 0 {
			if len(next) == 0 {
				return false
			}
			b, ok := next[0].(*events.Batch)
			if !ok {
				return false // a tag interrupts the run
			}
			rest, next = b.Entries, next[1:]
		}
		if !rest[0].Part.Continues(last) {
			return false
		}
		last, rest = rest[0].Part, rest[1:]
	}
	return true
}

// discardVoid unstages an entry of an incomplete run.
func (r *Store) void(e *events.Entry, position events.Position) {
	c, ok := changeOf(e.Event)
	if !ok || !c.sound() {
		return
	}
	if img := r.catalogue.images[c.image]; img != nil {
		img.unstage(&c, position)
	}
}

func (r *Store) applyEntry(e *events.Entry, at stamp) error {
	if c, ok := changeOf(e.Event); ok {
		return r.planChange(&c, at, e.Before)
	}
	if err := r.carryOut(); err != nil {
		return err
	}
	defer r.witnesses.rearranged()
	switch ev := e.Event.(type) {
	case events.Flushed:
		return nil
	case events.OperationStarted:
		return r.operations.start(ev, at)
	case events.OperationFinished:
		return r.operations.finish(ev, at, e.Before)
	}
	return r.catalogue.applyFact(e.Event, at, e.Before)
}

// action is what applying an entry does to one of its objects.
type verdict uint8

const (
	apply verdict = iota + 1
	skip          // the object already includes the entry
	lack          // the object's content was never installed: see missing
)

// decision pairs an action with an index into plan.objects.
type decision struct {
	verdict verdict
	object  int
}

// checkChange decides the action for each object of a change, before any object is modified.
func (r *Store) checkChange(c *change, at stamp, before []events.Position) (*Image, error) {
	img := r.catalogue.images[c.image]
	if img == nil {
		return nil, corrupt("entry %v: there is no image %d", at.position, c.image)
	}
	if size := img.Size(); !c.sound() || c.offset > size || c.length > size-c.offset {
		return nil, corrupt("entry %v: %d bytes at %d do not lie in image %d of %d bytes, or are no whole copies",
			at.position, c.length, c.offset, c.image, size)
	}
	first, count := Objects(c.offset, c.length, img.objectSize)
	if uint64(len(before)) != count {
		return nil, corrupt("entry %v carries %d versions for %d objects", at.position, len(before), count)
	}
	r.verdicts = r.verdicts[:0]
	for i, want := range before {
		object := r.plan.object(img, first+uint64(i))
		v, err := r.decide(&r.plan.objects[object], at, want)
		if err != nil {
			return nil, err
		}
		r.verdicts = append(r.verdicts, decision{v, object})
	}
	return img, nil
}

// decide compares an object's planned version with the version that an entry expects and the one that it assigns.
func (r *Store) decide(o *plannedObject, at stamp, want events.Position) (verdict, error) {
	have := o.version
	if have == at.version {
		return skip, nil
	}
	if r.progress.catchingUp() {
		// The first sync copied objects at various later positions of this history, and versions only grow along a history.
		// So an object at or above the entry's version includes the entry. An object below the expected version was never
		// copied, and shows the layer below.
		switch {
		case have > at.version:
			return skip, nil
		case have < want, o.absent:
			return lack, nil
		}
	}
	if have != want {
		return 0, &MismatchError{Position: at.position, Image: o.image.id, Object: o.index, Want: want, Have: have}
	}
	return apply, nil
}

// planChange checks a change against the planned state and adds it to the plan.
func (r *Store) planChange(c *change, at stamp, before []events.Position) error {
	if r.catalogue.images[c.image].passes(c, at) {
		return nil
	}
	img, err := r.checkChange(c, at, before)
	if err != nil {
		return err
	}
	first, _ := Objects(c.offset, c.length, img.objectSize)
	for i, d := range r.verdicts {
		r.plan.add(d.object, plannedSpan{change: *c, span: c.span(first+uint64(i), img.objectSize), verdict: d.verdict, stamp: at})
	}
	if r.witnesses.waiting.Load() > 0 { // a waiter may need exactly the version that this entry assigns
		return r.carryOut()
	}
	return nil
}

// executePlan writes the planned changes. Readers see each block change once, from its staged or applied content to the
// result of the plan's last change. If the changes were not staged (on a follower), a reader could see a later change
// of one object before an earlier change of another. So all images are then locked, and the whole plan becomes visible
// at once.
func (r *Store) carryOut() error {
	p := &r.plan
	if len(p.spans) == 0 {
		p.reset()
		return nil
	}
	p.arrange()
	together := p.last > r.progress.shown()
	if together {
		for img := range p.images {
			img.lockAll()
			defer img.unlockAll()
		}
	}
	defer p.reset()
	shares := r.share()
	defer clear(shares)
	r.write(shares, together)
	for _, s := range shares {
		r.layers.lost += s.lost
		if s.err == nil {
			continue
		}
		if err := r.salvage(s.image, s.objects, together, s.err); err != nil {
			return r.core.fail(err)
		}
	}
	return nil
}

// imageWork is one image's part of the plan, and its result.
type share struct {
	image   *Image
	objects []plannedObject
	lost    int // objects that have become missing
	err     error
}

// splitByImage divides the plan by image.
func (r *Store) share() []share {
	r.shares = r.shares[:0]
	for img, objects := range r.plan.images {
		r.shares = append(r.shares, share{image: img, objects: objects})
	}
	return r.shares
}

const (
	// writerBytes is the amount of data that justifies another goroutine.
	writerBytes = 256 << 10
	// writersMax is how many files of a directory are written to at a time.
	writersMax = 8
)

// writerCount returns how many goroutines to use for writing bytes to some images. A file gets at most one: the kernel
// serialises writes to a file, so a second writer would only spin on its lock.
func writerCount(images int, bytes uint64, processors int) int {
	return max(1, min(images, processors, writersMax, int(bytes/writerBytes)))
}

// writeImages executes each image's work, in parallel if there is enough of it. Each goroutine has its image's active
// layer to itself. Closed layers are shared, but change only under core.chain.
func (r *Store) write(shares []share, locked bool) {
	count := 1
	if len(shares) > 1 {
		count = writerCount(len(shares), r.plan.bytes, runtime.GOMAXPROCS(0))
	}
	for len(r.writers) < count {
		r.writers = append(r.writers, &spanWriter{witnesses: r.witnesses})
	}
	var next atomic.Int64
	work := func(w *spanWriter) {
		for i := int(next.Add(1)) - 1; i < len(shares); i = int(next.Add(1)) - 1 {
			w.share(&r.plan, &shares[i], locked)
		}
	}
	var others sync.WaitGroup
	for _, w := range r.writers[1:count] {
		others.Go(func() { work(w) })
	}
	work(r.writers[0])
	others.Wait()
}

// salvage handles an image whose file has rejected a planned change. It repeats the changes entry by entry, so that the
// image includes all entries before the first that fails. It quarantines the image from there on, and the other images
// continue. An error that it returns concerns the whole store.
func (r *Store) salvage(img *Image, objects []plannedObject, locked bool, cause error) error {
	if !lasting(cause) {
		return cause
	}
	p, w := &r.plan, r.writers[0]
	w.layer = img.active
	if r.progress.catchingUp() {
		if r.failed.forgives(img.active.number, p.firstOf(img).position, p.last, cause) {
			return cause
		}
		// Its objects were copied at different positions, so together they show no consistent state.
		r.catalogue.setAsideAbove(img.active, Aside{From: p.firstOf(img).position, Since: p.firstOf(img).time, Cause: plain(cause)})
	} else if refused, err := w.inOrder(p, img, objects, locked); err != nil {
		if !lasting(err) || r.failed.forgives(img.active.number, refused.position, p.last, err) {
			return err
		}
		img.setAside(Aside{From: refused.position, Since: refused.time, Cause: plain(err)})
	}
	for i := range objects {
		w.unstage(img, objects[i].index, p.last, locked)
	}
	return nil
}
