package verify

import (
	"cmp"
	"context"
	"errors"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/feature/scrub/compare"
	"tidemark/internal/host/repair"
	"tidemark/internal/host/source"
	"tidemark/internal/store"
)

const (
	// repairTries limits the repairs of one object. Data that is written to it meanwhile may be damaged too.
	repairTries = 3
	// overwriteTries limits the attempts to meet the source at one version of an object that is changing.
	overwriteTries = 20
)

// repairObject repairs a difference, at the replica or at the source, and compares its blocks again. It tries a few
// times, because the object may be written meanwhile. It returns what is left, and why. why is empty if nothing is.
func (v *verification) repairObject(ctx context.Context, d compare.Difference) (left compare.Difference, why prose.Text, err error) {
	for range repairTries {
		failure := errors.Join(v.overwrite(ctx, d), v.recognise(ctx, d), v.offer(ctx, d))
		if fault.CodeOf(failure) == fault.Timeout {
			return d, "", failure
		}
		if d, err = v.pair.Again(ctx, d); err != nil || d.Blocks == nil {
			return d, "", err
		}
		why = prose.Plain(states{d.Ours.States[0], d.Theirs.States[0]}.obstacle())
		switch {
		case errors.Is(failure, store.ErrNotRepairable):
			return d, prose.Sprintf("%v; %s", failure, needsResync()), nil
		case failure != nil:
			why = prose.Of(failure)
		case needing(d, leave).Count() == d.Blocks.Count(): // no repair may replace them, so do not try again
			return d, why, nil
		}
	}
	return d, why, nil
}

// fetch requests some blocks of a difference from the source, with their data. It leaves out those that have become
// unproven there since they were compared, because that changes their remedy.
func (v *verification) fetch(ctx context.Context, d compare.Difference, blocks store.BlockSet) (store.Offer, error) {
	wanted := d.Showing
	wanted.Blocks = blocks
	offers, err := v.source.Offers(ctx, store.ReadData, wanted)
	if err != nil || len(offers) != 1 {
		return store.Offer{}, cmp.Or(err, store.ErrNotFound)
	}
	unproven := func(o store.Offer) (blocks store.BlockSet) {
		for b := range o.All() {
			if b.State == store.BlockUnproven {
				blocks.Add(b.Block)
			}
		}
		return blocks
	}
	return offers[0].Only(blocks.Except(unproven(offers[0]).Except(unproven(d.Theirs)))), nil
}

// overwrite replaces those blocks of a difference for which the source's data are to be trusted.
func (v *verification) overwrite(ctx context.Context, d compare.Difference) (err error) {
	for blocks := range needing(d, overwrite).Chunks(repair.DataBlocksMax) {
		err = store.ErrChanged
		for try := 0; try <= overwriteTries && errors.Is(err, store.ErrChanged); try++ {
			err = v.overwriteOnce(ctx, d, blocks, try)
		}
		if err != nil {
			break
		}
	}
	return err
}

// overwriteOnce fetches some blocks, and writes them once the replica has the object at the same version as the source.
// It fails with [store.ErrChanged] if the replica is past that version.
func (v *verification) overwriteOnce(ctx context.Context, d compare.Difference, blocks store.BlockSet, try int) error {
	var fetched store.Offer
	release, err := v.queryAhead(ctx, try, func(ctx context.Context) (at events.Position, err error) {
		fetched, err = v.fetch(ctx, d, blocks)
		return fetched.AtLeast, err
	})
	if err != nil {
		return err
	}
	return v.write(ctx, d, &fetched, func(ctx context.Context) (store.Repaired, error) {
		// queryAhead may have paused the replay. It resumes as late as possible, so that it does not pass the fetched
		// version before Overrule waits for that version.
		release()
		return v.own.Store.Integrity().Overrule(ctx, fetched)
	})
}

// write calls take, which writes the fetched blocks of a difference, and then records the repaired blocks. take may
// have to wait until the replica reaches the blocks' version. write cancels that wait if the source falls silent, or if
// the replay passes that version without the object getting it, as happens in a quarantined image.
func (v *verification) write(
	ctx context.Context, d compare.Difference, fetched *store.Offer, take func(context.Context) (store.Repaired, error),
) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		err := v.await(ctx, func() bool { return v.own.Applier.Marks().Applied.Position >= fetched.AtMost })
		cancel(cmp.Or(err, store.ErrChanged))
	}()
	repaired, err := take(ctx)
	layer := store.ReferencedLayer{Name: d.Name, ObjectSize: d.ObjectSize}
	v.own.Repairs.Record(source.RepairedBy(layer, fetched, repaired, "site "+v.sourceSite))
	if errors.Is(err, context.Canceled) {
		return context.Cause(ctx)
	}
	return err
}

// recognise repairs those blocks of a difference that are bad at the replica and unproven (without a checksum) at the
// source. It takes the source's data only if they pass the replica's checksum for the block, or if the bad block never
// had a checksum.
func (v *verification) recognise(ctx context.Context, d compare.Difference) error {
	integrity := v.own.Store.Integrity()
	trust := store.Trust{Exact: source.AllVersions(v.own.Store), LastResort: true, Unproven: true}
	for blocks := range needing(d, recognise).Chunks(repair.DataBlocksMax) {
		fetched, err := v.fetch(ctx, d, blocks)
		if err != nil {
			return err
		}
		// Repair touches only blocks that are recorded as damaged. Making an offer reads the blocks, and so records that.
		if _, err := integrity.Offer(d.Layer, d.Index, blocks, store.OfferOptions{Depth: store.ReadAll}); err != nil {
			return err
		}
		take := func(ctx context.Context) (store.Repaired, error) { return integrity.Repair(ctx, trust, fetched) }
		if err := v.write(ctx, d, &fetched, take); err != nil {
			return err
		}
	}
	return nil
}

// offer tells the source which blocks of a difference are bad there, and sends it the replica's data for them.
func (v *verification) offer(ctx context.Context, d compare.Difference) error {
	for blocks := range needing(d, offer).Chunks(repair.DataBlocksMax) {
		ours, err := v.own.Store.Integrity().Offer(d.Layer, d.Index, blocks, store.OfferOptions{Depth: store.ReadData})
		if err != nil {
			return err
		}
		if err := source.VerifyRepair.Do(ctx, v.source.To, source.VerifyRepairRequest{Site: v.source.Site, Offer: ours}); err != nil {
			return err
		}
	}
	return nil
}
