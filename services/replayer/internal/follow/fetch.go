package follow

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

// metadataBytesMax limits the encoded list of a source's images, snapshots and layers.
const metadataBytesMax = 256 << 20

type objectID struct {
	layer store.LayerID
	index uint64
}

// fetchStart requests the source's position and metadata, from which a first sync starts.
func (s *Source) fetchStart(ctx context.Context) (store.SyncStart, error) {
	var start store.SyncStart
	copied, err := s.fetch(ctx, api.SyncStart, api.SyncStartRequest{Hold: s.Registration.Hold, PartBytes: s.partBytes()}, objectID{}, metadataBytesMax, func(int) {})
	if err == nil {
		start, err = store.DecodeSyncStart(copied.Data)
	}
	if err != nil {
		return start, fmt.Errorf("request the position of site %s: %w", s.Site, err)
	}
	return start, nil
}

// fetchObject requests one object, except the blocks that are identical in have. It calls got with the size of each
// part that arrives.
func (s *Source) fetchObject(ctx context.Context, id objectID, have store.ObjectCopy, got func(bytes int)) (store.ObjectCopy, error) {
	request := api.SyncObjectRequest{Hold: s.Registration.Hold, Layer: uint32(id.layer), Index: id.index, PartBytes: s.partBytes()}
	if len(have.Data) > 0 {
		request.Have, request.Digests = encodeBitmap(have.Blocks), store.AppendDigests(nil, have.Data)
	}
	return s.fetch(ctx, api.SyncObject, request, id, store.ObjectSizeMax, got)
}

// partBytes returns the size of object parts to request, an eighth of the link's window. It returns zero for a source
// of release 0.1.0, which chooses the size itself.
func (s *Source) partBytes() int {
	if !s.Registration.Feeds {
		return 0
	}
	return int(min(s.Link.Window.Limit()/8, events.ObjectPartBytesMax))
}

// objectsPerPage returns how many list entries, of about 20 bytes each, fit into partBytes.
func (s *Source) objectsPerPage() int { return s.partBytes() / 20 }

// partTimeout returns how long one part may take to arrive. It grows on a slow link.
func (s *Source) partTimeout() time.Duration {
	wait := s.timeout(s.Timeouts.Fetch)
	if rate := s.Link.Window.Rate(); rate > 0 {
		wait += time.Duration(4 * events.ObjectPartBytesMax / rate * float64(time.Second))
	}
	return wait
}

// partsInFlightMax limits the outstanding parts of one object. The link's window may limit them further.
const partsInFlightMax = 16

// fetch requests one object of at most bytesMax bytes and assembles its parts. It requests them as fast as the rate
// limit and the link's window allow.
func (s *Source) fetch(ctx context.Context, kind string, request any, id objectID, bytesMax int, got func(bytes int)) (store.ObjectCopy, error) {
	var object store.ObjectCopy
	ctx, cancel := s.bind(ctx)
	defer cancel()
	window, size := s.Link.Window, int64(cmp.Or(s.partBytes(), events.ObjectPartBytesMax))
	if err := window.Take(ctx, size); err != nil {
		return object, err
	}
	parts, err := rpc.CallSeries(s.Link.Bulk.Conn(), api.HostSubject(s.Directory, kind), request)
	if err != nil {
		window.Give(size)
		return object, err
	}
	defer func() { parts.Close(); window.Give(size * int64(parts.Asked())) }()
	for next := uint32(0); ; next++ {
		part, err := nextPart(ctx, parts, s.partTimeout())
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
				Blocks: decodeBitmap(part.Blocks), Hidden: decodeBitmap(part.Hidden), Same: decodeBitmap(part.Same),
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
		if err := s.requestParts(ctx, parts, int(part.Parts-next-1), size); err != nil {
			return object, err
		}
	}
}

// requestParts requests more of the left remaining parts: at least one if none is outstanding, and more while the
// link's window has capacity. Under a rate limit it requests one at a time.
func (s *Source) requestParts(ctx context.Context, parts *rpc.Series, left int, size int64) error {
	window, ahead := s.Link.Window, partsInFlightMax
	if s.rate.limited() {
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

func nextPart(ctx context.Context, parts *rpc.Series, timeout time.Duration) (*events.ObjectPart, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	data, err := parts.Next(ctx)
	if err != nil {
		return nil, err
	}
	return events.DecodeObjectPart(data)
}

func decodeBitmap(blocks []byte) []uint64 {
	var out []uint64
	for ; len(blocks) >= 8; blocks = blocks[8:] {
		out = append(out, binary.LittleEndian.Uint64(blocks))
	}
	return out
}

func encodeBitmap(blocks []uint64) []byte {
	b := make([]byte, 0, 8*len(blocks))
	for _, word := range blocks {
		b = binary.LittleEndian.AppendUint64(b, word)
	}
	return b
}

// FetchBlocks requests blocks of an object, for a repair.
func (s *Source) FetchBlocks(ctx context.Context, r api.VerifyContentRequest) (store.ObjectCopy, error) {
	content, err := s.fetch(ctx, api.VerifyContent, r, objectID{}, store.ObjectSizeMax, func(int) {})
	if err == nil && !slices.Equal(content.Blocks, r.Blocks) {
		err = fault.New(fault.Corrupt, "site %s sent other blocks of object %d than it was asked for", s.Site, r.Index)
	}
	return content, err
}

// FetchOutline requests the source's metadata, for a verification.
func (s *Source) FetchOutline(ctx context.Context, site string) (store.Outline, error) {
	var outline store.Outline
	copied, err := s.fetch(ctx, api.VerifyOutline, api.VerifyOutlineRequest{Site: site}, objectID{}, metadataBytesMax, func(int) {})
	if err == nil {
		outline, err = store.DecodeOutline(copied.Data)
	}
	if err != nil {
		return outline, fmt.Errorf("request the metadata of site %s: %w", s.Site, err)
	}
	return outline, nil
}
