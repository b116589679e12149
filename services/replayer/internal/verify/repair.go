package verify

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/host/source"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/services/replayer/internal/follow"
)

const (
	// repairTries limits the repairs of one object. Data that is written to it meanwhile may be damaged too.
	repairTries = 3
	// overwriteTries limits the attempts to meet the source at one version of an object that is changing.
	overwriteTries = 20
	// offeredMax bounds the blocks that one request offers to the source.
	offeredMax = 64
)

// repairObject repairs the object at either side and compares it again. It returns why the object still differs, or ""
// if it does not.
func (c *comparison) repairObject(ctx context.Context, m digestPair) (why string, err error) {
	for range repairTries {
		failure := c.applyRemedies(ctx, &m)
		if fault.CodeOf(failure) == fault.Timeout {
			return "", failure
		}
		if m, err = c.align(ctx, nil, true); err != nil {
			return "", err
		}
		blocks := m.differing()
		switch {
		case !m.aligned:
			return "its versions differ from the source's; " + needsResync, nil
		case len(blocks) == 0:
			return "", nil
		case errors.Is(failure, store.ErrNotRepairable):
			return fmt.Sprintf("%v; %s", failure, needsResync), nil
		case failure != nil:
			why = failure.Error()
		case m.needing(leave).Count() == len(blocks):
			return m.states(blocks[0]).obstacle(), nil
		default:
			why = m.states(blocks[0]).obstacle()
		}
	}
	return why, nil
}

// applyRemedies does for each differing block what its states call for. It tries all remedies, even if one fails.
func (c *comparison) applyRemedies(ctx context.Context, m *digestPair) error {
	here, err := c.layer()
	if err != nil {
		return err
	}
	return errors.Join(c.overwrite(ctx, here, m), c.recognise(ctx, here, m), c.offer(ctx, here, m.needing(offer)))
}

// layer returns the view's uppermost layer, which has the same number at both sides.
func (c *comparison) layer() (store.ReferencedLayer, error) {
	for _, l := range c.own.Store.Integrity().Layers() {
		if l.View == c.view.View {
			return l, nil
		}
	}
	return store.ReferencedLayer{}, fmt.Errorf("%v: %w", c.view.View, store.ErrNotFound)
}

// contentRequest returns the request for some blocks of the object. Its bitmap has a bit for each block of the object.
func (c *comparison) contentRequest(blocks store.BlockSet) api.VerifyContentRequest {
	objectBlocks := c.view.objectSize / store.BlockSize
	words := make([]uint64, (objectBlocks+63)/64)
	copy(words, blocks)
	return api.VerifyContentRequest{VerifyObjectRequest: c.request(), Blocks: words}
}

// fetch requests blocks from the source. It leaves out the blocks that were written since they were compared, so the
// states that the comparison has found hold for the rest.
func (c *comparison) fetch(
	ctx context.Context, src *follow.Source, here store.ReferencedLayer, m *digestPair, blocks store.BlockSet,
) (store.Offer, error) {
	content, err := src.FetchBlocks(ctx, c.contentRequest(blocks))
	if err != nil {
		return store.Offer{}, err
	}
	showing := store.Showing{Layer: here.Layer, Owner: here.Owner, ObjectSize: here.ObjectSize, Index: c.index}
	fetched, err := store.UnprovenOffer(showing, content)
	if err != nil {
		return store.Offer{}, err
	}

	var unchanged store.BlockSet
	i := 0
	for b := range fetched.All() {
		if store.BlockDigests(nil, b.Data)[0] == m.source.Blocks[b.Block] {
			unchanged.Add(b.Block)
		}
		if m.source.State(b.Block) != store.BlockUnproven {
			fetched.States[i] = store.BlockGood
		}
		i++
	}
	return fetched.Only(unchanged), nil
}

// overwrite takes the source's blocks once this copy has the object at the same version.
func (c *comparison) overwrite(ctx context.Context, here store.ReferencedLayer, m *digestPair) error {
	blocks := m.needing(overwrite)
	if blocks == nil {
		return nil
	}
	for try := 0; ; try++ {
		var fetched store.Offer
		release, err := c.queryAhead(ctx, try, func(ctx context.Context, src *follow.Source) (at events.Position, err error) {
			fetched, err = c.fetch(ctx, src, here, m, blocks)
			return fetched.AtLeast, err
		})
		if err != nil {
			return err
		}
		err = c.write(ctx, here, &fetched, func(ctx context.Context) (store.Repaired, error) {
			release() // as late as possible, so that the replay does not pass the version unnoticed
			return c.own.Store.Integrity().Overrule(ctx, fetched)
		})
		if !errors.Is(err, store.ErrChanged) || try == overwriteTries {
			return err
		}
	}
}

// write calls take, which writes fetched blocks and may wait for this copy to reach their version. It ends that wait if
// the source falls silent, or if this copy passes the version without having it, as a quarantined image does. It counts
// and announces the repaired blocks.
func (c *comparison) write(
	ctx context.Context, here store.ReferencedLayer, fetched *store.Offer, take func(context.Context) (store.Repaired, error),
) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		_, err := c.await(ctx, nil, fetched.AtMost)
		cancel(cmp.Or(err, store.ErrChanged))
	}()
	repaired, err := take(ctx)
	c.own.Repairs.Record(source.RepairedBy(here, fetched, repaired, "site "+c.sourceSite))
	if errors.Is(err, context.Canceled) {
		return context.Cause(ctx)
	}
	return err
}

// recognise replaces bad blocks here by the source's unproven ones, if the fetched data pass the checksums here or the
// bad blocks never had any.
func (c *comparison) recognise(ctx context.Context, here store.ReferencedLayer, m *digestPair) error {
	blocks := m.needing(recognise)
	if blocks == nil {
		return nil
	}
	var fetched store.Offer
	_, err := c.query(ctx, func(ctx context.Context, src *follow.Source) (at events.Position, err error) {
		fetched, err = c.fetch(ctx, src, here, m, blocks)
		return 0, err
	})
	if err != nil {
		return err
	}
	integrity := c.own.Store.Integrity()
	if _, err := integrity.Offer(here.Layer, c.index, blocks, store.OfferOptions{Depth: store.ReadAll}); err != nil { // records the damage
		return err
	}
	trust := store.Trust{Exact: source.AllVersions(c.own.Store), LastResort: true, Unproven: true}
	return c.write(ctx, here, &fetched, func(ctx context.Context) (store.Repaired, error) { return integrity.Repair(ctx, trust, fetched) })
}

// offer tells the source that blocks are bad there, and offers it this copy's.
func (c *comparison) offer(ctx context.Context, here store.ReferencedLayer, blocks store.BlockSet) error {
	for chunk := range blocks.Chunks(offeredMax) {
		ours, err := c.own.Store.Integrity().Offer(here.Layer, c.index, chunk, store.OfferOptions{Depth: store.ReadData})
		if err != nil {
			return err
		}
		_, err = c.query(ctx, func(ctx context.Context, src *follow.Source) (at events.Position, err error) {
			err = source.VerifyRepair.Do(ctx, overBulk(src), source.VerifyRepairRequest{Site: c.site(), Offer: ours})
			return 0, err
		})
		if err != nil {
			return err
		}
	}
	return nil
}
