package verify

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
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

// repairObject repairs the blocks in which the digests m differ, at the replica or at the source, and compares the
// object again. It tries a few times, because the object may be written meanwhile. It returns why the object still
// differs, or "" if both sides are now equal.
func (c *comparison) repairObject(ctx context.Context, m digestPair) (why prose.Text, err error) {
	for range repairTries {
		failure := c.applyRemedies(ctx, &m)
		if fault.CodeOf(failure) == fault.Timeout {
			return "", failure
		}
		// Compare again. true makes both sides read the object, instead of using remembered digests.
		if m, err = c.align(ctx, nil, true); err != nil {
			return "", err
		}
		blocks := m.differing()
		switch {
		case !m.aligned:
			return "its versions differ from the source's; " + needsResync(), nil
		case len(blocks) == 0:
			return "", nil
		case errors.Is(failure, store.ErrNotRepairable):
			return prose.Sprintf("%v; %s", failure, needsResync()), nil
		case failure != nil:
			why = prose.Of(failure)
		// All differing blocks are good here and unproven at the source. No repair may replace them, so do not try
		// again.
		case m.needing(leave).Count() == len(blocks):
			return prose.Plain(m.states(blocks[0]).obstacle()), nil
		default:
			why = prose.Plain(m.states(blocks[0]).obstacle())
		}
	}
	return why, nil
}

// applyRemedies repairs each block in which the digests m differ. Depending on the block's states at the two sides, the
// replica takes the source's block, takes it only after a check, or offers its own block to the source. All three kinds
// of repair are tried, even if one fails.
func (c *comparison) applyRemedies(ctx context.Context, m *digestPair) error {
	here, err := c.layer()
	if err != nil {
		return err
	}
	return errors.Join(c.overwrite(ctx, here, m), c.recognise(ctx, here, m), c.offer(ctx, here, m.needing(offer)))
}

// layer returns the uppermost layer of the image or snapshot that is being compared. That layer has the same number at
// the replica and at the source.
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

// fetch requests the given blocks of the object from the source, for a repair of the local layer here. m has the
// digests and block states from the comparison. Blocks whose data no longer match those digests have been written
// since, and are left out. So the states in m still hold for the returned blocks.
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

// overwrite replaces those differing blocks in m for which the source's data are to be trusted. It fetches them, and
// writes them into the local layer here once the replica has the object at the same version as the source. If the
// object has changed in between, it tries again.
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
			// queryAhead may have paused the replay. It resumes as late as possible, so that it does not pass the fetched
			// version before Overrule waits for that version.
			release()
			return c.own.Store.Integrity().Overrule(ctx, fetched)
		})
		if !errors.Is(err, store.ErrChanged) || try == overwriteTries {
			return err
		}
	}
}

// write calls take, which writes the fetched blocks into the local layer here, and then records the repaired blocks.
// take may have to wait until the replica reaches the blocks' version. write cancels that wait if the source falls
// silent, or if the replay passes that version without the object getting it, as happens in a quarantined image.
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

// recognise repairs those blocks in m that are bad at the replica and unproven (without a checksum) at the source. It
// takes the source's data only if they pass the replica's checksum for the block, or if the bad block never had a
// checksum.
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
	// Repair touches only blocks that are recorded as damaged. Making an offer reads the blocks, and so records
	// that.
	if _, err := integrity.Offer(here.Layer, c.index, blocks, store.OfferOptions{Depth: store.ReadAll}); err != nil {
		return err
	}
	trust := store.Trust{Exact: source.AllVersions(c.own.Store), LastResort: true, Unproven: true}
	return c.write(ctx, here, &fetched, func(ctx context.Context) (store.Repaired, error) { return integrity.Repair(ctx, trust, fetched) })
}

// offer tells the source that the given blocks of the object are bad there, and sends it the replica's data for them,
// from the local layer here.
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
