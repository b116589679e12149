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

// eachIndex calls each with the indexes of some segments, in order, up to the first error.
func (r *Repository) eachIndex(ctx context.Context, all []segment, each func(segment, index) error) error {
	return r.tryIndexes(ctx, all, func(s segment, x index, err error) error {
		if err != nil {
			return err
		}
		return each(s, x)
	})
}

// tryIndexes is eachIndex, but passes the error of an unreadable index to each, which decides whether to go on.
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

// open reads all indexes up to a segment, and returns its moment as a backup that can be read.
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

// add lays a segment, whose index is x, over those that were added before. It changes nothing if it fails.
func (a *assembly) add(s segment, x index) error {
	described := a.head
	if x.Head != nil {
		described = *x.Head
	}
	head := newTip(a.base, s, x, described).Backup

	// Find each image's extents in the segment's packs, and check that the index matches the head.
	data := make([]Extents, len(x.Images))
	pack := len(a.packs) // as in [Extent].Pack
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

// Get returns a complete backup, or a moment of a continuous backup. A moment may lack data, like a damaged backup.
func (r *Repository) Get(ctx context.Context, id string) (Backup, error) {
	return r.getWith(ctx, id, (*Tree).open)
}

// opener makes the moment of a segment readable.
type opener func(*Tree, context.Context, segment) (Backup, error)

// getWith returns the complete backup with an ID, or else the moment with that ID, which open makes readable.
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
	b.Continuous.Base = base // also with an error, for a verification
	return b, err
}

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

// WithMoments adds to some whole backups those moments that may be the latest, and sorts all by time. For the one that c
// chooses in each directory, it reads all indexes, and sets [Backup].Gap, AfterGap and Disorder.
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

// dateByLastMoment gives an unreadable backup, which may be a base, the time of the last moment that is lost with it.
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

// withMomentsOfOne is [Repository.WithMoments] for the backups of one directory.
func (r *Repository) withMomentsOfOne(ctx context.Context, whole []Listed, c Chooser) ([]Listed, error) {
	// The time of a base says nothing about those of its segments: the clock may have been set back.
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

// withEnds adds the ends of the trees (see [Tree.Ends]) to some whole backups. It opens the one that c chooses, and notes
// the gaps and the disorder around that.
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
		if !c.Reads {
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

// RestorableIDs is [Repository.CommittedIDs] with the moments that may be of a directory. It reads no object.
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
