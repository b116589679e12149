package repo

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/lists"
)

// indexesMax is how many indexes a reader requests at a time. They are small, and a day has thousands.
const indexesMax = 32

// eachIndex reads the index (the table of changed ranges) of each segment, and passes the indexes in order to the
// function each. It stops at the first error.
func (r *Repository) eachIndex(ctx context.Context, all []segment, each func(segment, index) error) error {
	return r.tryIndexes(ctx, all, func(s segment, x index, err error) error {
		if err != nil {
			return err
		}
		return each(s, x)
	})
}

// tryIndexes reads the index (the table of changed ranges) of every segment, several at a time, and passes the indexes
// in order to the callback each. If an index cannot be read, the callback gets the error, and decides whether to go on.
func (r *Repository) tryIndexes(ctx context.Context, all []segment, each func(segment, index, error) error) error {
	for batch := range slices.Chunk(all, indexesMax) {
		indexes := make([]index, len(batch))
		failures := make([]error, len(batch))
		var group sync.WaitGroup
		for i, s := range batch {
			group.Go(func() { indexes[i], failures[i] = r.getIndex(ctx, s) })
		}
		group.Wait()
		for i, s := range batch {
			if err := each(s, indexes[i], failures[i]); err != nil {
				return err
			}
		}
	}
	return nil
}

// open returns the moment at the segment last as a readable backup. It reads the index of every segment (upload of
// changes) up to last, and lays their changes over the base.
func (t *Tree) open(ctx context.Context, last segment) (Backup, error) {
	path, err := t.pathTo(last)
	if err != nil {
		return Backup{}, err
	}
	a := t.newAssembly()
	if err := t.r.eachIndex(ctx, path, a.add); err != nil {
		return Backup{}, err
	}
	return a.finish(), nil
}

// assembly lays segments over a base.
type assembly struct {
	base, head Backup
	chunkBytes uint64
	stacks     map[string]*stack // by UUID
	packs      []string
}

func (t *Tree) newAssembly() *assembly {
	a := &assembly{base: t.base, head: description(t.base), chunkBytes: t.r.ChunkBytes(), stacks: map[string]*stack{}}
	for _, image := range t.base.Images {
		a.stacks[image.UUID] = &stack{base: image, size: image.Size}
	}
	return a
}

// add applies the next segment (upload of changes) of a continuous backup to the moment that is being assembled. x is
// the segment's index, which lists the changed ranges and the packs, the objects that hold their data. If add fails, it
// changes nothing.
func (a *assembly) add(s segment, x index) error {
	described := a.head
	if x.Head != nil {
		described = *x.Head
	}
	head := newTip(a.base, s, x, described).Backup

	// Find each image's extents in the segment's packs, and check that the index matches the head.
	data := make([]Extents, len(x.Images))
	pack := len(a.packs) // the number of the last pack so far; [Extent].Pack counts from 1
	fits := len(x.Images) == len(head.Images)
	for pieces := range x.pieces(a.chunkBytes) {
		pack++
		for _, q := range pieces {
			fits = fits && q.offset+q.length <= head.Images[q.image].Size
			data[q.image] = append(data[q.image], Extent{From: q.offset, To: q.offset + q.length, Pack: uint32(pack), At: uint32(q.at)})
		}
	}
	if !fits || len(a.packs)+len(x.Packs) != pack {
		return damaged(s.name(), "it does not match its images or its packs")
	}

	a.head = head
	for _, end := range x.Packs {
		a.packs = append(a.packs, s.packPrefix()+end)
	}
	for i, image := range head.Images {
		layers := a.stacks[image.UUID]
		if layers == nil {
			layers = &stack{}
			a.stacks[image.UUID] = layers
		}
		layers.add(image.Size, x.Images[i])
		layers.push(data[i])
	}
	return nil
}

func (a *assembly) finish() Backup {
	for i, image := range a.head.Images {
		a.stacks[image.UUID].fill(&a.head.Images[i], a.base.ID, a.packs)
	}
	return a.head
}

// Get returns a complete backup, or a moment of a continuous backup. Success does not prove that all data of the result
// can be read.
func (r *Repository) Get(ctx context.Context, id string) (Backup, error) {
	return r.getWith(ctx, id, (*Tree).open)
}

// opener makes the moment of a segment readable.
type opener func(*Tree, context.Context, segment) (Backup, error)

// getWith returns the complete backup with an ID, or else the moment of a continuous backup with that ID. A moment is a
// whole backup (its base) plus segments of changes. The function open assembles those into a readable backup.
func (r *Repository) getWith(ctx context.Context, id string, open opener) (Backup, error) {
	b, err := r.getWhole(ctx, id)
	if !errors.Is(err, errNoBackup) || !IsID(id) {
		return b, err
	}

	// No whole backup has the ID, so look for its segment among those that may be of the same directory.
	var found segment
	err = r.storage.List(ctx, segmentsFolder+runOf(id)[:directoryTagDigits], func(name string) {
		if s, ok := parseSegment(name); ok && s.number > 0 && s.id() == id {
			found = s
		}
	})
	if err != nil {
		return b, err
	}
	if found.number == 0 {
		return r.withoutBase(ctx, id, runOf(id))
	}

	ids, err := r.CommittedIDs(ctx)
	if err != nil {
		return b, err
	}
	base, ok := lists.Find(ids, func(id string) bool { return runOf(id) == found.run })
	if !ok {
		return r.withoutBase(ctx, id, found.run)
	}
	b, err = r.openMoment(ctx, base, found, open)
	// The base is named even after an error, because Verify checks a damaged moment through its base.
	b.Continuous.Base = base
	return b, err
}

// openMoment reads the whole backup with the ID base, and lists the segments of changes that build on it. It then calls
// the function open to assemble the moment at the segment s.
func (r *Repository) openMoment(ctx context.Context, base string, s segment, open opener) (Backup, error) {
	b, err := r.getHead(ctx, backupsFolder+base, base)
	if err != nil {
		return b, err
	}
	t, err := r.listTree(ctx, b)
	if err != nil {
		return Backup{}, err
	}
	return open(t, ctx, s)
}

// Chooser says what a caller of [Repository.WithMoments] is going to choose.
type Chooser struct {
	// Reaches reports whether a moment of that time counts, and Covers whether a directory does. Nil covers all.
	Reaches func(events.Instant) bool
	Covers  func(directory string) bool
	// Choose returns the ID of one of a directory's backups and moments, or "".
	Choose func([]Listed) string
	// Reads keeps the overlays of the chosen moments, which are large. Without one, an image cannot be read.
	Reads bool
}

// WithMoments extends a listing of whole backups by those moments of continuous backups that may be the latest one to
// restore, and sorts the result by time. In each directory, it lets c choose one backup or moment. It checks that a
// chosen moment can be assembled, and sets [Backup].Gap, AfterGap and Disorder of the choice.
func (r *Repository) WithMoments(ctx context.Context, whole []Listed, c Chooser) ([]Listed, error) {
	byDirectory := map[string][]Listed{}
	for _, l := range whole {
		if l.State == Unreadable {
			if err := r.dateByLastMoment(ctx, &l, c.Reaches); err != nil {
				return nil, err
			}
		}
		byDirectory[l.Directory] = append(byDirectory[l.Directory], l)
	}
	var all []Listed
	for _, directory := range slices.Sorted(maps.Keys(byDirectory)) { // one at a time, which bounds the memory
		own := byDirectory[directory]
		if c.Covers == nil || c.Covers(directory) {
			var err error
			if own, err = r.withMomentsOfOne(ctx, own, c); err != nil {
				return nil, err
			}
		}
		all = append(all, own...)
	}
	return ByTime(all), nil
}

// dateByLastMoment corrects the time of the unreadable backup l. If segments of a continuous backup build on that
// backup, their moments are lost with it. So l gets the time of the last of those moments, and a choice by time then
// notices the loss. A moment counts only if the function reaches returns true for its time.
func (r *Repository) dateByLastMoment(ctx context.Context, l *Listed, reaches func(events.Instant) bool) error {
	return r.storage.List(ctx, segmentsFolder+runOf(l.ID), func(name string) {
		s, ok := parseSegment(name)
		if !ok || !reaches(s.time) {
			return
		}
		if s.time > l.Time || !reaches(l.Time) {
			l.Time = s.time
		}
	})
}

// withMomentsOfOne extends the whole backups of one directory by those moments of its continuous backups that c may
// choose. If the chosen moment turns out to be damaged, c chooses again without it.
func (r *Repository) withMomentsOfOne(ctx context.Context, whole []Listed, c Chooser) ([]Listed, error) {
	// No base is ruled out by its time. If the clock was set back, its segments may have earlier times than the base.
	bases := slices.DeleteFunc(slices.Clone(whole), func(l Listed) bool { return l.State != Complete || !l.IsBase() })
	trees := make([]*Tree, len(bases))
	err := inParallel(ctx, bases, func(ctx context.Context, i int, base Listed) (err error) {
		trees[i], err = r.ListTree(ctx, base.Backup)
		return err
	})
	if err != nil {
		return nil, err
	}

	// Reading the chosen moment may reveal a lost object. Its tree then notes the gap, and the choice is made again.
	for {
		all, err := withEnds(ctx, whole, trees, c)
		if !slices.ContainsFunc(trees, func(t *Tree) bool { return t.lose(err) }) {
			return all, err
		}
	}
}

// withEnds returns the whole backups of a directory together with the last moments of its continuous backups that c
// accepts (see [Tree.Ends]). trees has one element for each continuous backup. withEnds lets c choose among the
// results, and assembles the choice if it is a moment. It notes in the choice whether later moments are cut off by a
// lost segment (Gap), and whether the clocks disagreed (Disorder).
func withEnds(ctx context.Context, whole []Listed, trees []*Tree, c Chooser) ([]Listed, error) {
	all := slices.Clone(whole)
	openers := map[string]func() (Backup, error){}
	for _, t := range trees {
		ends, err := t.Ends(ctx, func(_ events.Position, at events.Instant) bool { return c.Reaches(at) })
		if err != nil {
			return nil, err
		}
		for _, tip := range ends {
			if !tip.IsBase() {
				all = append(all, Listed{tip.Backup, Complete})
				openers[tip.ID] = func() (Backup, error) { return t.open(ctx, tip.at) }
			}
		}
	}

	id := c.Choose(all)
	i := slices.IndexFunc(all, func(l Listed) bool { return l.ID == id })
	if i < 0 {
		return all, nil
	}
	if open := openers[id]; open != nil {
		opened, err := open()
		if err != nil {
			return nil, err
		}
		if !c.Reads { // the caller reads no image, so the large maps of the images' data are dropped
			for j := range opened.Images {
				opened.Images[j].Lists = nil
				opened.Images[j].Overlay = nil
			}
		}
		all[i].Backup = opened
	}

	chosen := &all[i].Backup
	chosen.Gap, chosen.AfterGap = gapAfter(*chosen, trees, c.Reaches)
	around := momentsAround(*chosen, whole, trees)
	chosen.Disorder = disorder(around, chosen.Position, c.Reaches, events.InstantOf(time.Now()))
	return all, nil
}

// RestorableIDs returns the IDs of all committed backups, and of those moments of continuous backups that may belong to
// the given directory. It only lists names, and reads no object. A name has only a short hash of its directory, so
// moments of other directories may be included.
func (r *Repository) RestorableIDs(ctx context.Context, directory string) ([]string, error) {
	ids, err := r.CommittedIDs(ctx)
	if err == nil {
		err = r.storage.List(ctx, segmentsFolder+directoryTag(directory), func(name string) {
			if s, ok := parseSegment(name); ok {
				ids = append(ids, s.id())
			}
		})
	}
	return ids, err
}
