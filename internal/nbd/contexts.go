package nbd

import (
	"context"
	"encoding/binary"
	"errors"
	"maps"
	"slices"
	"strings"

	"tidemark/internal/base/fault"
	"tidemark/internal/nbd/wire"
)

// metaContext is one kind of answer to BLOCK_STATUS.
type metaContext struct {
	name     string
	extents  func(ctx context.Context, off, length uint64, most int) ([]Extent, error)
	unknown  uint32 // the state to report if nothing is known
	unlisted bool   // offered only to a client that requests its full name
}

// offered returns the NBD metadata contexts of the device that the handshake has open. Each is a kind of information
// that BLOCK_STATUS can report: allocation, or a dirty bitmap. The dirty bitmaps are included only if bitmaps is set,
// because [Device.Bitmaps] may block.
func (h *handshake) offered(ctx context.Context, bitmaps bool) []metaContext {
	dev := h.dev
	all := []metaContext{{
		name: wire.BaseAllocation,
		extents: func(ctx context.Context, off, length uint64, _ int) ([]Extent, error) {
			return dev.Extents(ctx, off, length)
		},
	}}
	if !bitmaps {
		return all
	}
	ctx, cancel := h.openContext(ctx)
	defer cancel()
	for _, b := range dev.Bitmaps(ctx) {
		all = append(all, metaContext{name: wire.DirtyBitmap + b.Name, extents: b.Extents, unknown: wire.StateDirty})
		if b.ID != "" && b.ID != b.Name {
			all = append(all, metaContext{name: wire.DirtyBitmap + b.ID, extents: b.Extents, unknown: wire.StateDirty, unlisted: true})
		}
	}
	return all
}

func isBitmap(name string) bool { return strings.HasPrefix(name, wire.DirtyBitmap) }

// selected returns the metadata contexts, such as dirty bitmaps, that the client chose with SET_META_CONTEXT. A session
// keeps them even if they are renamed later. A context may have vanished since the client chose it. The server has
// already confirmed that context, so it stays in the list, and answers every query with an error.
func (h *handshake) selected(ctx context.Context) []metaContext {
	names := h.meta.contexts
	byName := make(map[string]metaContext)
	for _, c := range h.offered(ctx, slices.ContainsFunc(names, isBitmap)) {
		byName[c.name] = c
	}
	out := make([]metaContext, len(names))
	for i, name := range names {
		c, ok := byName[name]
		if !ok {
			c.extents = func(context.Context, uint64, uint64, int) ([]Extent, error) {
				return nil, fault.New(fault.NotFound, "%s is not there any more", name)
			}
		}
		out[i] = c
	}
	return out
}

// answerMetaContext answers the NBD options LIST_META_CONTEXT and SET_META_CONTEXT. With them, a client lists or
// selects what BLOCK_STATUS reports for an export: allocation, or dirty bitmaps.
func (h *handshake) answerMetaContext(ctx context.Context, opt wire.Option, data []byte) {
	set := opt == wire.OptSetMetaContext
	if set { // a SET voids the previous selection, even if it fails
		h.meta = selection{}
		if !h.structured {
			h.refuse(opt, wire.RepErrInvalid, "structured replies must be agreed first")
			return
		}
	}
	name, queries, err := parseQueries(data)
	if err != nil {
		h.refuse(opt, wire.RepErrInvalid, err.Error())
		return
	}
	if _, err := h.open(ctx, name); err != nil {
		h.refuseFor(opt, err)
		return
	}

	wantsBitmaps := !set || slices.ContainsFunc(slices.Collect(maps.Keys(queries)), isBitmap)
	var chosen []string
	for _, c := range h.offered(ctx, wantsBitmaps) {
		named := queries[c.name]
		var id uint32 // zero in the answer to a LIST
		if set {
			if !named {
				continue
			}
			chosen = append(chosen, c.name)
			id = uint32(len(chosen))
		} else if !listed(c.name, queries) || (c.unlisted && !named) {
			continue
		}
		answer := binary.BigEndian.AppendUint32(nil, id)
		h.reply(opt, wire.RepMetaContext, append(answer, c.name...))
	}
	if set {
		h.meta = selection{export: name, contexts: chosen}
	}
	h.ack(opt)
}

// listed reports whether the queries of a LIST match a context: by its name, by its namespace, or by the prefix of all
// dirty bitmaps. An empty list of queries matches every context.
func listed(name string, queries map[string]bool) bool {
	if len(queries) == 0 || queries[name] {
		return true
	}
	namespace, _, _ := strings.Cut(name, ":")
	return queries[namespace+":"] || (queries[wire.DirtyBitmap] && isBitmap(name))
}

// parseQueries decodes the data of a LIST_META_CONTEXT or SET_META_CONTEXT option. It returns the export's name, and
// the set of metadata contexts that the client asks for, each in the form NAMESPACE:NAME.
func parseQueries(data []byte) (name string, queries map[string]bool, err error) {
	r := optionReader{b: data}
	name = r.string()
	queries = make(map[string]bool)
	for range r.uint32() {
		q := r.string()
		if r.bad {
			break
		}
		if strings.IndexByte(q, ':') <= 0 {
			return "", nil, errors.New("a query has no namespace")
		}
		queries[q] = true
	}
	if r.bad || len(r.b) != 0 {
		return "", nil, errors.New("the lengths in the option do not add up")
	}
	return name, queries, nil
}
