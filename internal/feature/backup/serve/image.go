package serve

import (
	"cmp"
	"context"
	"slices"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"tidemark/internal/base/fault"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/nbd"
)

// extentsMax bounds one answer about block status.
const extentsMax = 1024

// image reads an image as it was at a moment. Nothing else in this package knows how that is stored.
type image struct {
	repo.Image
	chunkBytes uint64
	objects    *objects
	// bounds has what each list covers, once it was read. A head does not say.
	bounds []atomic.Pointer[span]
}

// span is a range of an image: a chunk, or else zeroes.
type span struct {
	from, to uint64
	chunk    string
	// partial is set if the chunk, or a pack in its place, may have more than the range. That begins there at the offset at.
	partial bool
	at      uint64
}

func newImage(of repo.Image, chunkBytes uint64, from *objects) *image {
	return &image{Image: of, chunkBytes: chunkBytes, objects: from, bounds: make([]atomic.Pointer[span], len(of.Lists))}
}

func (m *image) list(ctx context.Context, i int) ([]repo.Chunk, error) {
	o, err := m.objects.get(ctx, reference{name: m.Lists[i], isList: true})
	if err != nil {
		return nil, err
	}
	return o.list, nil
}

// boundsOf returns the range of the image that is covered by part i of its list of chunks. It reads that part only the
// first time.
func (m *image) boundsOf(ctx context.Context, i int) (span, error) {
	if m.bounds[i].Load() == nil {
		chunks, err := m.list(ctx, i)
		if err != nil {
			return span{}, err
		}
		m.bounds[i].Store(&span{from: chunks[0].Offset, to: chunks[len(chunks)-1].Offset + m.chunkBytes})
	}
	return *m.bounds[i].Load(), nil
}

// locate returns the span that contains an offset: a range of the image that is either all zeroes, or stored in one
// object. For a moment of a continuous backup, the changes in m.Overlay take precedence over the chunks of the whole
// backup (the base).
func (m *image) locate(ctx context.Context, offset uint64) (s span, err error) {
	o := m.Overlay
	if o == nil {
		return m.locateInLists(ctx, offset)
	}
	end := m.Size // of the range in which the base shows
	if extents := o.Extents.From(offset); len(extents) > 0 {
		next := extents[0]
		switch {
		case next.From > offset:
			end = min(end, next.From)
		case next.Pack == 0: // zeroes
			return span{from: offset, to: min(end, next.To)}, nil
		default:
			return span{from: next.From, to: next.To, chunk: o.Packs[next.Pack-1], partial: true, at: uint64(next.At)}, nil
		}
	}

	if offset >= o.BaseSize {
		return span{from: offset, to: end}, nil
	}
	s, err = m.locateInLists(ctx, offset)
	s.to = min(s.to, end, o.BaseSize)
	s.partial = true
	return s, err
}

// locateInLists returns the span that contains an offset: a stored chunk, or a range of zeroes. It does a binary search
// over the parts of the image's list of chunks, which are fetched on demand. If a part is lost, the search fails only
// for offsets between that part's neighbours.
func (m *image) locateInLists(ctx context.Context, offset uint64) (span, error) {
	hole := span{from: offset, to: m.Size}
	for low, high := 0, len(m.Lists); low < high; {
		i, covered, err := m.middle(ctx, low, high)
		switch {
		case err != nil:
			return span{}, err
		case offset < covered.from:
			high = i
			hole.to = min(covered.from, m.Size)
		case offset >= covered.to:
			low = i + 1
		default:
			return m.locateIn(ctx, i, offset)
		}
	}
	return hole, nil
}

// middle picks the next probe of a binary search over m.Lists[low:high], the parts of the image's list of chunks. It
// returns the index of the middle part, and the range of the image that the part covers. If that part is lost, it tries
// the others in turn.
func (m *image) middle(ctx context.Context, low, high int) (i int, covered span, err error) {
	count := high - low
	for tried := range count {
		i = low + (count/2+tried)%count
		covered, err = m.boundsOf(ctx, i)
		if !isLost(err) {
			break
		}
	}
	return i, covered, err
}

// locateIn looks up an offset in m.Lists[list], the part of the image's list of chunks that covers the offset. It
// returns the range of the chunk at that offset, or else the range of zeroes up to the next chunk.
func (m *image) locateIn(ctx context.Context, list int, offset uint64) (span, error) {
	chunks, err := m.list(ctx, list)
	if err != nil {
		return span{}, err
	}
	from := offset - offset%m.chunkBytes
	i, found := slices.BinarySearchFunc(chunks, from, func(c repo.Chunk, at uint64) int { return cmp.Compare(c.Offset, at) })
	switch {
	case found:
		return span{from: from, to: min(from+m.chunkBytes, m.Size), chunk: chunks[i].Name}, nil
	case i == len(chunks) || chunks[i].Offset%m.chunkBytes != 0:
		return span{}, fault.New(fault.Corrupt, "%s has a wrong offset", m.Lists[list])
	}
	return span{from: offset, to: min(chunks[i].Offset, m.Size)}, nil
}

// ReadAt fills p with the image's data at an offset. If the range spans several chunks, it fetches them concurrently.
func (m *image) ReadAt(ctx context.Context, p []byte, offset uint64) error {
	var others errgroup.Group
	others.SetLimit(requestsMax)
	for {
		s, err := m.locate(ctx, offset)
		if err != nil {
			return cmp.Or(others.Wait(), err)
		}
		if s.to-offset >= uint64(len(p)) { // the span has all the rest
			return cmp.Or(m.readIn(ctx, s, p, offset), others.Wait())
		}
		piece := p[:s.to-offset]
		at := offset
		others.Go(func() error { return m.readIn(ctx, s, piece, at) })
		p = p[len(piece):]
		offset = s.to
	}
}

// readIn fills p with the image's data at an offset. The whole range must lie within s, which is either all zeroes or
// stored in one object.
func (m *image) readIn(ctx context.Context, s span, p []byte, offset uint64) error {
	if s.chunk == "" {
		clear(p)
		return nil
	}
	o, err := m.objects.get(ctx, reference{name: s.chunk})
	if err != nil {
		return err
	}
	has := uint64(len(o.data))
	needs := s.at + s.to - s.from
	if has < needs || (has > needs && !s.partial) {
		return fault.New(fault.Corrupt, "%s has %d bytes, and not %d", s.chunk, has, needs)
	}
	copy(p, o.data[s.at+offset-s.from:])
	return nil
}

// Extents tells which parts of a range are data and which are holes, as [nbd.Device] does. It reads no chunk, and may
// describe only the beginning of the range.
func (m *image) Extents(ctx context.Context, offset, length uint64) (all []nbd.Extent, _ error) {
	for end := offset + length; offset < end && len(all) < extentsMax; {
		s, err := m.locate(ctx, offset)
		if err != nil {
			if len(all) > 0 {
				err = nil // the client asks for the rest, and gets the error then
			}
			return all, err
		}
		hole := s.chunk == ""
		if len(all) == 0 || all[len(all)-1].Hole != hole {
			all = append(all, nbd.Extent{Hole: hole, Zero: hole})
		}
		all[len(all)-1].Length += min(s.to, end) - offset
		offset = s.to
	}
	return all, nil
}

// eachObject calls each with every repository object that the image needs: the parts of its list of chunks, the chunks,
// and the packs of later changes. It goes on after a part that cannot be read, and returns the first such error.
func (m *image) eachObject(ctx context.Context, each func(reference)) (failed error) {
	for i := 0; i < len(m.Lists) && ctx.Err() == nil; i++ {
		chunks, err := m.list(ctx, i)
		failed = cmp.Or(failed, err)
		each(reference{name: m.Lists[i], isList: true})
		for _, c := range chunks {
			each(reference{name: c.Name})
		}
	}
	if m.Overlay != nil {
		for _, name := range m.Overlay.Packs {
			each(reference{name: name})
		}
	}
	return cmp.Or(ctx.Err(), failed)
}
