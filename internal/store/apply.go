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
// that ends beyond its image, names an unknown image, or has an intent that [Store.Check] rejects) has the code
// [fault.Corrupt]. Such entries change nothing. During a first sync Apply fails with [ErrSyncing].
//
// If entries before the rejected one were applied, or if the files could not be changed, the store has failed. It can
// still be read, but every later Apply and Checkpoint returns the error. Reopen it and replay.
func (st *Store) Apply(m events.JournalMessage, seq uint64) error {
	return st.ApplyRun([]events.JournalMessage{m}, seq)
}

// ApplyRun applies consecutive messages as one step: no checkpoint falls between them. A run that spans messages
// requires this. It is also cheaper than separate calls of Apply, because adjacent writes are merged and overwritten
// data are skipped. A run that is incomplete within ms is void: it changes nothing, and its staged data are removed.
// seq is the sequence of the last message. Errors are those of [Store.Apply], which is ApplyRun of one message. If a
// step fails, the messages before the failing one may or may not be applied.
func (st *Store) ApplyRun(ms []events.JournalMessage, seq uint64) error {
	st.core.gate.Lock()
	defer st.core.gate.Unlock()
	st.core.applying.Lock()
	defer st.core.applying.Unlock()
	if err := st.core.usable(); err != nil || len(ms) == 0 {
		return err
	}
	end := ms[len(ms)-1].Ends()
	if st.progress.syncing {
		return fault.New(fault.NotReady, "apply message that ends at %v: %w", end.Position, ErrSyncing)
	}

	mark := st.progress.applied
	for _, m := range ms {
		if err := st.progress.checkContinues(m, mark); err != nil {
			return err
		}
		mark = m.Ends()
	}

	st.core.mu.Lock()
	st.progress.stepEnd = end.Position
	st.core.mu.Unlock()
	if err := st.applyMessages(ms); err != nil {
		st.plan.reset()
		return err
	}

	st.core.mu.Lock()
	st.progress.applied = end
	st.progress.seq = seq
	st.core.mu.Unlock()
	st.waiters.messageApplied(end.Position)
	return st.checkCaughtUp()
}

// PauseApply blocks the applying of messages until release is called, and returns the applied position.
func (st *Store) PauseApply() (at events.Position, release func()) {
	st.core.gate.Lock()
	return st.Applied().Position, sync.OnceFunc(st.core.gate.Unlock)
}

// Stage makes the IO entries of a batch visible to reads while they are logged but not yet safe, and so may not be
// applied. It changes only memory. The store reads the batch's memory until [Store.Apply] of the same batch has
// returned nil, or until [Store.Close]. Batches must be staged in journal order. One that is already applied is
// ignored. Entries for images that do not exist yet, and data beyond an image's end, become visible only when applied.
func (st *Store) Stage(b *events.Batch) {
	st.core.mu.Lock()
	applied := st.progress.applied.Position
	st.progress.staged = b.End.Position
	st.core.mu.Unlock()
	if b.End.Position <= applied {
		return // nothing would ever unstage it
	}
	for i := range b.Entries {
		c, ok := changeOf(b.Entries[i].Event)
		if !ok || !c.valid() {
			continue
		}
		if img, ok := st.Image(c.image); ok {
			img.stage(&c, b.Position(i))
		}
	}
}

// Growth returns how many bytes the zeroing and pattern entries among entries may add to the images' files. Such an
// entry takes only a few bytes in the journal, but can fill a disk when it is applied. The result ignores staged
// changes, which are logged but not yet applied.
func (st *Store) Growth(entries ...events.Entry) int {
	grows := uint64(0)
	for _, e := range entries {
		switch e.Event.(type) {
		case events.Zeroed, events.PatternWritten:
			id, offset, length, _ := events.Range(e.Event)
			length = min(length, events.ObjectsPerEntryMax*ObjectSizeMax) // more is refused when it is applied
			if img, ok := st.Image(id); ok {
				length = img.unallocatedBytes(offset, min(length, events.ObjectsPerEntryMax*img.objectSize))
			}
			grows += length
		}
	}
	return int(grows)
}

// unallocatedBytes returns an upper bound for the bytes of a range that have no space in the image's file yet.
func (img *Image) unallocatedBytes(offset, length uint64) uint64 {
	if img.Quarantine() != nil {
		return 0 // nothing is written to it
	}
	vacant := uint64(0)
	for length > 0 {
		n := min(length, img.objectSize-offset%img.objectSize)
		vacant += min(n, img.objectSize-img.allocatedBytes(offset/img.objectSize))
		offset += n
		length -= n
	}
	return vacant
}

// allocatedBytes returns how many bytes of an object have space in the image's file.
func (img *Image) allocatedBytes(index uint64) uint64 {
	s := img.stripe(index)
	s.mu.RLock()
	defer s.mu.RUnlock()
	if o := img.active.objects.get(index); o != nil && o.blocks != nil {
		return uint64(o.blocks.count) * BlockSize
	}
	return 0
}

// applyMessages applies the messages of one call of [Store.ApplyRun], which is called a step. Changes of data are first
// collected in st.plan, and are written to the files by the end of the step. If a message after the first is rejected,
// the store fails permanently, because the earlier messages have already changed it. The caller holds core.applying
// throughout, also for the methods below.
func (st *Store) applyMessages(ms []events.JournalMessage) error {
	defer func() { st.progress.processed = 0 }()
	runLeft := 0 // number of upcoming entries that belong to a complete run
	for i, m := range ms {
		var err error
		switch m := m.(type) {
		case *events.Batch:
			runLeft, err = st.applyBatch(m, ms[i+1:], runLeft, i == 0)
		case *events.TagClaimed:
			if err = st.executePlan(); err == nil {
				err = st.progress.applyTag(m)
			}
			if err == nil && m.Reason == events.TagLost { // the files may hold parts of the lost entries
				st.catalogue.distrustImages()
			}
		}
		switch {
		case err == nil:
		case i > 0 && isRejection(err):
			return st.core.fail(err) // earlier messages were already applied
		default:
			return err
		}
		if err := st.finishMessage(m.Ends(), runLeft == 0); err != nil {
			return err
		}
	}
	return st.executePlan()
}

// finishMessage records that the message which ends at end has been processed. betweenRuns is true if no run continues
// in the next message.
//
// It also executes the plan, that is, it writes the collected changes of data to the files, in two cases. The first is
// that replay has just caught up with the objects that a first sync has copied. The second is that no run is open, and
// either the plan is large or there are waiters (callers that wait for an exact version or position). Between runs, it
// then notifies those waiters.
func (st *Store) finishMessage(end events.Mark, betweenRuns bool) error {
	wasCatchingUp := st.progress.catchingUp()
	st.progress.processed = end.Position
	caughtUp := wasCatchingUp && !st.progress.catchingUp()
	hasWaiters := betweenRuns && st.waiters.waiting.Load() > 0
	planIsFull := betweenRuns && len(st.plan.spans) >= plannedMax
	if caughtUp || hasWaiters || planIsFull {
		if err := st.executePlan(); err != nil {
			return err
		}
	}
	if hasWaiters {
		st.core.mu.Lock()
		st.progress.applied = end
		st.core.mu.Unlock()
		st.waiters.messageApplied(end.Position)
	}
	if caughtUp {
		return st.checkCaughtUp()
	}
	return nil
}

// checkCaughtUp fails the store if a first sync has left out an object that is still needed. Replay flags an object as
// missing if an entry expects content that the sync did not copy. That is legitimate only if a later entry drops the
// object. So no object may be missing any more once replay has caught up with the newest copied object.
func (st *Store) checkCaughtUp() error {
	if st.layers.missing == 0 || st.progress.catchingUp() {
		return nil
	}
	for _, l := range st.layers.byID {
		var err error
		l.objects.each(0, func(index uint64, o *object) bool {
			if o.flags&missing != 0 {
				err = &MismatchError{Position: st.progress.applied.Position, Image: l.owner, Object: index, Want: o.version}
			}
			return err == nil
		})
		if err != nil {
			return st.core.fail(fmt.Errorf("the first sync did not bring an object: %w", err))
		}
	}
	return nil
}

// applyBatch applies the entries of a batch. next holds the later messages of the same call of [Store.ApplyRun], in
// which a run may end. The entries of an incomplete run are skipped.
//
// runLeft is how many of the batch's first entries are known to belong to a complete run, and the result is the same
// count for the next batch. untouched is true if this call of ApplyRun has applied nothing yet. Any error fails the
// store, except that the very first entry may be rejected, because nothing has changed by then.
func (st *Store) applyBatch(b *events.Batch, next []events.JournalMessage, runLeft int, untouched bool) (int, error) {
	if err := st.closed.revoke(); err != nil { // the marker of a clean shutdown must be gone before any file changes
		return 0, st.core.fail(err)
	}
	for i := range b.Entries {
		e := &b.Entries[i]
		at := stamp{position: b.Position(i), version: e.Version, time: b.End.Time, bytes: b.End.Bytes}
		if at.version == 0 { // an entry without an explicit version assigns its position
			at.version = at.position
		}

		if runLeft == 0 && e.Part.Count != 0 {
			if e.Part.Index != 0 || !runComplete(b.Entries[i:], next) { // the run lacks its beginning or its end
				st.discardVoid(e, at.position)
				continue
			}
			runLeft = int(e.Part.Count)
		}
		runLeft = max(0, runLeft-1)

		err := st.applyEntry(e, at)
		switch {
		case err == nil:
			st.clients.fold(e, at.position)
		case i == 0 && untouched && isRejection(err):
			return 0, err // nothing was changed
		default:
			return 0, st.core.fail(err)
		}
	}
	return runLeft, nil
}

// runComplete reports whether the run that begins with entries[0] ends within entries or the following messages.
func runComplete(entries []events.Entry, next []events.JournalMessage) bool {
	last := entries[0].Part
	rest := entries[1:]
	for !last.Last() {
		for len(rest) == 0 {
			if len(next) == 0 {
				return false
			}
			b, ok := next[0].(*events.Batch)
			if !ok {
				return false // a tag interrupts the run
			}
			rest = b.Entries
			next = next[1:]
		}
		if !rest[0].Part.Continues(last) {
			return false
		}
		last = rest[0].Part
		rest = rest[1:]
	}
	return true
}

// discardVoid removes from the view of readers the data that [Store.Stage] has made visible for an entry. It is for an
// entry of an incomplete run, which will never be applied.
func (st *Store) discardVoid(e *events.Entry, position events.Position) {
	c, ok := changeOf(e.Event)
	if !ok || !c.valid() {
		return
	}
	if img := st.catalogue.images[c.image]; img != nil {
		img.unstage(&c, position)
	}
}

// applyEntry applies one entry. A change of data is only added to the plan, the list of changes that are written to the
// files together later. Any other entry must follow all earlier writes, so the plan is executed before that entry is
// applied. The watches and the vault, if there are any, learn of the entry before it takes effect.
func (st *Store) applyEntry(e *events.Entry, at stamp) error {
	for _, w := range st.watches {
		w.record(e.Event)
	}
	if c, ok := changeOf(e.Event); ok {
		if v := st.Vault(); v != nil {
			v.beforeWrite(c.image, at)
		}
		return st.planChange(&c, at, e.Before)
	}
	if err := st.executePlan(); err != nil {
		return err
	}
	if v := st.Vault(); v != nil {
		v.beforeEntry(e.Event, at)
	}
	defer st.waiters.structureChanged()
	switch ev := e.Event.(type) {
	case events.Flushed:
		return nil
	case events.OperationStarted:
		return st.operations.start(ev, at)
	case events.OperationFinished:
		return st.operations.finish(ev, at, e.Before)
	}
	return st.catalogue.applyIntent(e.Event, at, e.Before)
}

// action is what applying an entry does to one of its objects.
type action uint8

const (
	actionApply   action = iota + 1
	actionSkip           // the object already includes the entry
	actionMissing        // the object's content was never installed: see missing
)

// decision pairs an action with an index into plan.objects.
type decision struct {
	action action
	object int
}

// checkChange validates a change of data, and returns the image that it changes. before holds the version that the
// entry expects for each object that the change touches. checkChange leaves in st.decisions whether to apply or to skip
// the change in each of those objects. No object is modified.
func (st *Store) checkChange(c *change, at stamp, before []events.Position) (*Image, error) {
	img := st.catalogue.images[c.image]
	if img == nil {
		return nil, corrupt("entry %v: there is no image %d", at.position, c.image)
	}
	size := img.Size()
	outside := c.offset > size || c.length > size-c.offset
	if !c.valid() || outside {
		return nil, corrupt("entry %v: %d bytes at %d do not lie in image %d of %d bytes, or are not whole copies of the pattern",
			at.position, c.length, c.offset, c.image, size)
	}
	first, count := Objects(c.offset, c.length, img.objectSize)
	if uint64(len(before)) != count {
		return nil, corrupt("entry %v carries %d versions for %d objects", at.position, len(before), count)
	}

	st.decisions = st.decisions[:0]
	for i, want := range before {
		object := st.plan.object(img, first+uint64(i))
		action, err := st.decide(&st.plan.objects[object], at, want)
		if err != nil {
			return nil, err
		}
		st.decisions = append(st.decisions, decision{action: action, object: object})
	}
	return img, nil
}

// decide returns whether to apply or to skip an entry in one of its objects. It compares the version that the object
// has after the changes planned so far with want, the version that the entry expects, and with at.version, the version
// that the entry assigns. It returns a [*MismatchError] if the entry does not fit the object.
func (st *Store) decide(o *plannedObject, at stamp, want events.Position) (action, error) {
	have := o.version
	if have == at.version {
		return actionSkip, nil
	}
	if st.progress.catchingUp() {
		// The first sync copied objects at various later positions of this history, and versions only grow along a history.
		// So an object at or above the entry's version includes the entry. An object below the expected version was never
		// copied, and shows the layer below.
		switch {
		case have > at.version:
			return actionSkip, nil
		case have < want, o.missing:
			return actionMissing, nil
		}
	}
	if have != want {
		return 0, &MismatchError{Position: at.position, Image: o.image.id, Object: o.index, Want: want, Have: have}
	}
	return actionApply, nil
}

// planChange validates a change of data and adds it to the plan, the list of changes that are written to the files
// together later. before holds the versions that the entry expects of its objects. A change to a quarantined image is
// skipped. While any caller waits for an exact version of an object, the plan is executed at once.
func (st *Store) planChange(c *change, at stamp, before []events.Position) error {
	if st.catalogue.images[c.image].skipIfQuarantined(c, at) {
		return nil
	}
	img, err := st.checkChange(c, at, before)
	if err != nil {
		return err
	}
	for _, t := range st.catalogue.tracked {
		t.beforeWrite(img, c)
	}
	first, _ := Objects(c.offset, c.length, img.objectSize)
	for i, d := range st.decisions {
		span := c.span(first+uint64(i), img.objectSize)
		st.plan.add(d.object, plannedSpan{change: *c, span: span, action: d.action, stamp: at})
	}
	if st.waiters.waiting.Load() > 0 { // a waiter may need exactly the version that this entry assigns
		return st.executePlan()
	}
	return nil
}

// executePlan writes the collected changes of data (the plan) to the images' files, and empties the plan.
//
// If the changes were staged, readers already see them from memory, so the order of the writes is invisible. If they
// were not, as in a replay or on a follower, a reader could see a later change of one object before an earlier change
// of another. In that case executePlan locks all images of the plan, so that the whole plan becomes visible at once.
// Either way, readers see each block change at most once.
func (st *Store) executePlan() error {
	p := &st.plan
	if len(p.spans) == 0 {
		p.reset()
		return nil
	}

	p.sortByFile()
	lockedAll := p.last > st.progress.stagedEnd() // some of the changes were not staged
	if lockedAll {
		for img := range p.images {
			img.lockAll()
			defer img.unlockAll()
		}
	}
	defer p.reset()

	parts := st.splitByImage()
	defer clear(parts)
	st.writeImages(parts, lockedAll)
	for _, part := range parts {
		st.layers.missing += part.missing
		if part.err == nil {
			continue
		}
		if err := st.salvage(part.image, part.objects, lockedAll, part.err); err != nil {
			return st.core.fail(err)
		}
	}
	return nil
}

// imageWork is one image's part of the plan, and its result.
type imageWork struct {
	image   *Image
	objects []plannedObject
	missing int // objects that have become missing
	err     error
}

// splitByImage divides the plan by image.
func (st *Store) splitByImage() []imageWork {
	st.imageWork = st.imageWork[:0]
	for img, objects := range st.plan.images {
		st.imageWork = append(st.imageWork, imageWork{image: img, objects: objects})
	}
	return st.imageWork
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

// writeImages writes each image's part of the planned changes, in parallel if there are enough data, and leaves each
// result in parts. locked is true if the caller holds all object locks (stripes) of these images.
//
// The goroutines do not conflict. Each image, and so each layer that is written, is handled by only one of them. The
// layers below may be common to several images, but they change only under core.chain.
func (st *Store) writeImages(parts []imageWork, locked bool) {
	count := 1
	if len(parts) > 1 {
		count = writerCount(len(parts), st.plan.bytes, runtime.GOMAXPROCS(0))
	}
	for len(st.writers) < count {
		st.writers = append(st.writers, &spanWriter{waiters: st.waiters})
	}

	var next atomic.Int64 // index of the first part that no writer has taken
	work := func(w *spanWriter) {
		for {
			i := int(next.Add(1)) - 1
			if i >= len(parts) {
				return
			}
			w.writeImage(&st.plan, &parts[i], locked)
		}
	}
	var others sync.WaitGroup
	for _, w := range st.writers[1:count] {
		others.Go(func() { work(w) })
	}
	work(st.writers[0])
	others.Wait()
}

// salvage handles an image whose file has rejected a planned change with the error cause. It repeats the changes entry
// by entry, and quarantines the image from the first entry that fails, so that the other images can continue. While
// replay catches up after a first sync, it repeats nothing, and quarantines the image as having no content.
//
// objects are the image's planned objects, and locked is true if the caller holds all of the image's object locks. If
// the failure may be transient, salvage returns an error, with which the caller must fail the store.
func (st *Store) salvage(img *Image, objects []plannedObject, locked bool, cause error) error {
	if !isPermanent(cause) {
		return cause
	}
	p := &st.plan
	w := st.writers[0]
	w.layer = img.active
	if st.progress.catchingUp() {
		first := p.firstOf(img)
		if st.failed.tolerateWriteError(img.active.number, first.position, p.last, cause) {
			return cause
		}
		// Its objects were copied at different positions, so together they show no consistent state.
		quarantine := Quarantine{From: first.position, Since: first.time, Cause: describeCause(cause)}
		st.catalogue.quarantineDependents(img.active, quarantine)
	} else if refused, err := w.applyInLogOrder(p, img, objects, locked); err != nil {
		if !isPermanent(err) || st.failed.tolerateWriteError(img.active.number, refused.position, p.last, err) {
			return err
		}
		img.setQuarantine(Quarantine{From: refused.position, Since: refused.time, Cause: describeCause(err)})
	}

	if !locked {
		img.lockAll()
		defer img.unlockAll()
	}
	if img.quarantine != nil {
		img.distrust(st.catalogue.snapshotted()) // the failed write may have left blocks without their checksums
	}
	if !st.Recovering() {
		img.active.interrupted.Store(false) // no replay will repeat the failed write
	}
	for i := range objects {
		w.unstage(img, objects[i].index, p.last)
	}
	return nil
}
