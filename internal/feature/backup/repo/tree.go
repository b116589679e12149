package repo

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/lists"
)

// Tip is a moment to which a segment can be appended. Its images cannot be read.
type Tip struct {
	Backup
	Base Backup
	// Ranges bounds what a reader of the moment keeps in memory.
	Ranges int

	at      segment
	headIn  uint64
	newHead bool     // only its own index has the head
	packs   []string // the objects with its data; only [Repository.Append] sets them
}

// TipOf returns the tip that is a base itself.
func (r *Repository) TipOf(base Backup) Tip { return Tip{Backup: base, Base: base, at: r.rootOf(base)} }

// newTip returns the moment of a continuous backup that ends with the segment s, whose index is x. base is the whole
// backup that the segments build on, and head describes the directory at that moment.
func newTip(base Backup, s segment, x index, head Backup) Tip {
	head.ID = s.id()
	head.Position = s.position
	head.Time = s.time
	head.Started = s.time
	head.Continuous = base.Continuous
	head.Continuous.Chain = x.Chain
	return Tip{Backup: head, Base: base, Ranges: x.Ranges, at: s, headIn: x.HeadIn, newHead: x.Head != nil && !x.HeadRepeated}
}

// Segments returns how many lead from the base to the tip.
func (t Tip) Segments() uint64 { return t.at.number }

// Tree is a base with its segments, as a listing has shown them. It branches where two writers have appended to one
// tip, or one writer twice.
type Tree struct {
	r        *Repository
	base     Backup
	segments []segment          // by number, so the root is first
	byHash   map[string]segment // the same
	lost     map[string]error   // by hash: why a segment's own objects cannot be read
}

// ListTree lists the segments (uploads of changes) that build on base, the whole backup of a continuous backup. It
// reads no object, but marks as lost the segments that earlier readers have found damaged.
func (r *Repository) ListTree(ctx context.Context, base Backup) (*Tree, error) {
	t, err := r.listTree(ctx, base)
	if err != nil {
		return nil, err
	}
	for _, f := range r.table.Findings() {
		if f.ID == base.ID && f.Segment != "" {
			t.lose(lostObject(f.Segment, "%s was found missing or %w", f.Segment, errDamaged))
		}
	}
	return t, nil
}

// listTree lists the segments of a base. It confirms a gap by a second listing, because a listing may miss a new segment
// and still show its successor.
func (r *Repository) listTree(ctx context.Context, base Backup) (*Tree, error) {
	t, err := r.listTreeOnce(ctx, base)
	if err == nil && t.Gap() != nil {
		return r.listTreeOnce(ctx, base)
	}
	return t, err
}

// listTreeOnce lists the segments (uploads of changes) that build on the whole backup base. It marks a segment as lost
// if its parent segment is missing, or if some of its packs, the objects with its data, are missing.
func (r *Repository) listTreeOnce(ctx context.Context, base Backup) (*Tree, error) {
	root := r.rootOf(base)
	t := &Tree{r: r, base: base, segments: []segment{root}, byHash: map[string]segment{root.hash: root}, lost: map[string]error{}}
	// A segment's packs are stored before the segment. So list the segments first, or a new one could seem to lack packs.
	all, err := names(ctx, r.storage, segmentsFolder+root.run)
	if err != nil || len(all) == 0 {
		return t, err
	}

	packs := map[string]int{} // by token
	err = r.storage.List(ctx, blocksFolder+root.run, func(name string) {
		if f := packPattern.FindStringSubmatch(name); f != nil {
			packs[f[2]]++
		}
	})

	for _, name := range all {
		s, ok := parseSegment(name)
		if !ok || s.number == 0 {
			continue
		}
		if _, ok := t.parentOf(s); !ok {
			t.lost[s.hash] = missingParent(s)
		} else if packs[s.token] < s.packs {
			t.lost[s.hash] = lostObject(name, "data of %s are %w", name, errMissing)
		}
		t.segments = append(t.segments, s)
		t.byHash[s.hash] = s
	}
	return t, err
}

func missingParent(s segment) error {
	return lostObject(s.name(), "the segment before %s is %w", s.name(), errMissing)
}

// parentOf returns the parent of a segment, and whether the tree has it.
func (t *Tree) parentOf(s segment) (segment, bool) {
	parent, ok := t.byHash[s.parent]
	return parent, ok && parent.number+1 == s.number
}

// segmentWith returns the segment of this tree to which an object belongs, if there is one.
func (t *Tree) segmentWith(object string) (segment, bool) {
	if object == "" {
		return segment{}, false
	}
	for _, s := range t.segments[1:] { // the first entry stands for the base
		if object == s.name() || strings.HasPrefix(object, s.packPrefix()) {
			return s, true
		}
	}
	return segment{}, false
}

// lose marks a segment as lost if err says that one of the segment's objects is missing, damaged or archived. It
// reports whether it has marked a segment that was not marked before.
func (t *Tree) lose(err error) bool {
	if !IsLost(err) {
		return false
	}
	s, ok := t.segmentWith(lostSegment(err))
	if !ok || t.lost[s.hash] != nil {
		return false
	}
	t.lost[s.hash] = err
	return true
}

// Gap returns the first known reason why a moment cannot be restored, or nil.
func (t *Tree) Gap() error {
	for _, s := range t.segments {
		if err := t.lost[s.hash]; err != nil {
			return err
		}
	}
	return nil
}

// split divides the segments of a continuous backup by whether their moments can be restored. sound begins with the
// entry that stands for the base. cutOff has the lost segments, and all that build on a lost segment.
func (t *Tree) split() (sound, cutOff []segment) {
	reached := map[string]bool{"": true} // by hash; "" is the parent of the root
	for _, s := range t.segments {
		reached[s.hash] = reached[s.parent] && t.lost[s.hash] == nil
		if reached[s.hash] {
			sound = append(sound, s)
		} else {
			cutOff = append(cutOff, s)
		}
	}
	return sound, cutOff
}

// Moment is what a listing tells of a segment.
type Moment struct {
	ID       string
	Position events.Position
	Time     events.Instant
}

// Moments returns the moments that no known gap cuts off, without the base.
func (t *Tree) Moments() []Moment {
	sound, _ := t.split()
	return lists.Map(sound[1:], segment.moment)
}

// AfterGap returns the moments that a known gap cuts off.
func (t *Tree) AfterGap() []Moment {
	_, cutOff := t.split()
	return lists.Map(cutOff, segment.moment)
}

func (s segment) moment() Moment { return Moment{s.id(), s.position, s.time} }

// Ends returns the last restorable moments of a continuous backup, sorted by position. It considers only the moments
// for which the function admits returns true.
//
// There can be several last moments: the backup forks where two segments were appended to the same moment, and each tag
// has its own last moment too. One of the results may be the base itself. Every other considered moment is continued by
// one of the results, within the same tag and so at the same site.
func (t *Tree) Ends(ctx context.Context, admits func(events.Position, events.Instant) bool) ([]Tip, error) {
	sound, _ := t.split()
	sound = slices.DeleteFunc(sound, func(s segment) bool { return !admits(s.position, s.time) })
	continued := map[string]bool{} // by hash: the segments that have an admitted child with the same tag
	for _, s := range sound {
		parent := t.byHash[s.parent]
		if parent.position.Tag() == s.position.Tag() {
			continued[s.parent] = true
		}
	}
	ends := slices.DeleteFunc(sound, func(s segment) bool { return continued[s.hash] })
	slices.SortStableFunc(ends, func(a, b segment) int { return cmp.Compare(a.position, b.position) })

	tips := make([]Tip, len(ends))
	err := inParallel(ctx, ends, func(ctx context.Context, i int, s segment) (err error) {
		tips[i], err = t.tipAt(ctx, s)
		return err
	})
	if t.lose(err) { // an index has turned out to be lost, so its branch ends earlier
		return t.Ends(ctx, admits)
	}
	return tips, err
}

// tipAt returns the description of the moment that ends with the segment s. The directory's description (the head) is
// stored only in some segments. So tipAt reads the index of s and, if that has no head, the index of the earlier
// segment that has it.
func (t *Tree) tipAt(ctx context.Context, s segment) (Tip, error) {
	path, err := t.pathTo(s)
	if err != nil || len(path) == 0 {
		return t.r.TipOf(t.base), err
	}
	x, err := t.r.getIndex(ctx, s)
	withHead := x
	if err == nil && x.Head == nil && x.HeadIn > 0 {
		withHead, err = t.r.getIndex(ctx, path[x.HeadIn-1])
	}
	head := cmp.Or(withHead.Head, &t.base)
	return newTip(t.base, s, x, description(*head)), err
}

// pathTo returns the segments that lead from the base to s, oldest first and including s. It fails if one is missing.
func (t *Tree) pathTo(s segment) (path []segment, _ error) {
	for s.number > 0 {
		parent, ok := t.parentOf(s)
		if !ok {
			return nil, missingParent(s)
		}
		path = append(path, s)
		s = parent
	}
	slices.Reverse(path)
	return path, nil
}
