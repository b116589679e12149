package replayer

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
)

// startBytesMax bounds what a first sync begins with: every image, snapshot and layer.
const startBytesMax = 256 << 20

type objectID struct {
	layer store.LayerID
	index uint64
}

// start asks for where the source stands.
func (s *source) start(ctx context.Context) (store.SyncStart, error) {
	var start store.SyncStart
	copied, err := s.fetch(ctx, api.SyncStart, api.SyncStartRequest{Hold: s.begin.Hold, PartBytes: s.partBytes()}, objectID{}, startBytesMax, func(int) {})
	if err == nil {
		start, err = store.DecodeSyncStart(copied.Data)
	}
	if err != nil {
		return start, fmt.Errorf("ask where site %s stands: %w", s.site, err)
	}
	return start, nil
}

// object asks for one object, but for those blocks of it that are the same in have. got is
// told of every part that comes, in bytes.
func (s *source) object(ctx context.Context, id objectID, have store.ObjectCopy, got func(bytes int)) (store.ObjectCopy, error) {
	request := api.SyncObjectRequest{Hold: s.begin.Hold, Layer: uint32(id.layer), Index: id.index, PartBytes: s.partBytes()}
	if len(have.Data) > 0 {
		request.Have, request.Digests = bytesOf(have.Blocks), store.AppendDigests(nil, have.Data)
	}
	return s.fetch(ctx, api.SyncObject, request, id, store.ObjectSizeMax, got)
}

// partBytes is how large the parts of an object are to be: eight of them fill what may be under way.
// Zero leaves that to a source that cannot be told.
func (s *source) partBytes() int {
	if !s.begin.Feeds {
		return 0
	}
	return int(min(s.link.Window.Limit()/8, events.ObjectPartBytesMax))
}

// objectsListed is how many objects are asked for at a time, as in partBytes: each takes about 20 bytes.
func (s *source) objectsListed() int { return s.partBytes() / 20 }

// partTime is how long a part of an object may be on its way: a slow link is given its time.
func (s *source) partTime() time.Duration {
	wait := s.patience(s.timeouts.Fetch)
	if rate := s.link.Window.Rate(); rate > 0 {
		wait += time.Duration(4 * events.ObjectPartBytesMax / rate * float64(time.Second))
	}
	return wait
}

// partsAhead is how many parts of an object may be on their way, as far as the link allows them.
const partsAhead = 16

// fetch asks for one object, of at most a number of bytes, and puts its parts together.
// They are asked for as the rate and the link allow it.
func (s *source) fetch(ctx context.Context, kind string, request any, id objectID, bytesMax int, got func(bytes int)) (store.ObjectCopy, error) {
	var object store.ObjectCopy
	ctx, cancel := s.while(ctx)
	defer cancel()
	window, size := s.link.Window, int64(cmp.Or(s.partBytes(), events.ObjectPartBytesMax))
	if err := window.Take(ctx, size); err != nil {
		return object, err
	}
	parts, err := rpc.CallSeries(s.link.Bulk.Conn(), api.HostSubject(s.directory, kind), request)
	if err != nil {
		window.Give(size)
		return object, err
	}
	defer func() { parts.Close(); window.Give(size * int64(parts.Asked())) }()
	for next := uint32(0); ; next++ {
		part, err := nextPart(ctx, parts, s.partTime())
		window.Give(size)
		switch {
		case err != nil:
			return object, err
		case store.LayerID(part.Layer) != id.layer || part.Index != id.index || part.Part != next:
			return object, fault.New(fault.Corrupt, "the source sent part %d of object %d of layer %d instead", part.Part, part.Index, part.Layer)
		}
		if next == 0 {
			object = store.ObjectCopy{
				Version: part.Version, AtLeast: part.AtLeast, AtMost: part.AtMost,
				Blocks: words(part.Blocks), Hidden: words(part.Hidden), Same: words(part.Same),
			}
		}
		object.Data = append(object.Data, part.Data...)
		if len(object.Data) > bytesMax {
			return object, fault.New(fault.Corrupt, "the source sent more than an object can hold")
		}
		got(len(part.Data))
		if err := parts.KeepAlive(func() error { return s.rate.take(ctx, len(part.Data)) }); err != nil {
			return object, err
		}
		if next+1 == part.Parts {
			return object, nil
		}
		if err := s.askOn(ctx, parts, int(part.Parts-next-1), size); err != nil {
			return object, err
		}
	}
}

// askOn asks for parts of size bytes, of which so many have not come: for one when none is on its way,
// and for more as long as the link has room. What has a rate comes one by one.
func (s *source) askOn(ctx context.Context, parts *rpc.Series, left int, size int64) error {
	window, ahead := s.link.Window, partsAhead
	if s.rate.bound() {
		ahead = 1
	}
	for parts.Asked() < min(left, ahead) {
		if parts.Asked() == 0 {
			if err := parts.KeepAlive(func() error { return window.Take(ctx, size) }); err != nil {
				return err
			}
		} else if !window.TryTake(size) {
			return nil
		}
		if err := parts.Ask(); err != nil {
			return err
		}
	}
	return nil
}

func nextPart(ctx context.Context, parts *rpc.Series, patience time.Duration) (*events.ObjectPart, error) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	data, err := parts.Next(ctx)
	if err != nil {
		return nil, err
	}
	return events.DecodeObjectPart(data)
}

func words(blocks []byte) []uint64 {
	var out []uint64
	for ; len(blocks) >= 8; blocks = blocks[8:] {
		out = append(out, binary.LittleEndian.Uint64(blocks))
	}
	return out
}

func bytesOf(blocks []uint64) []byte {
	b := make([]byte, 0, 8*len(blocks))
	for _, word := range blocks {
		b = binary.LittleEndian.AppendUint64(b, word)
	}
	return b
}

// content asks for blocks of an object.
func (s *source) content(ctx context.Context, r api.VerifyContentRequest) (store.ObjectCopy, error) {
	content, err := s.fetch(ctx, api.VerifyContent, r, objectID{}, store.ObjectSizeMax, func(int) {})
	if err == nil && !slices.Equal(content.Blocks, r.Blocks) {
		err = fault.New(fault.Corrupt, "site %s sent other blocks of object %d than it was asked for", s.site, r.Index)
	}
	return content, err
}

// outline asks for everything that the source has besides data.
func (s *source) outline(ctx context.Context, site string) (store.Outline, error) {
	var outline store.Outline
	copied, err := s.fetch(ctx, api.VerifyOutline, api.VerifyOutlineRequest{Site: site}, objectID{}, startBytesMax, func(int) {})
	if err == nil {
		outline, err = store.DecodeOutline(copied.Data)
	}
	if err != nil {
		return outline, fmt.Errorf("ask what site %s has: %w", s.site, err)
	}
	return outline, nil
}
