package store

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"

	"github.com/cespare/xxhash/v2"
)

// This file identifies content by its checksums, which are the same in every layer, copy and clone.

// Find searches all layers for a block that has the given number and whose bytes fit the checksum sum. It returns those
// bytes, or nil if no layer has them. number counts blocks from the start of the image. Bad blocks that Find meets are
// recorded as damage.
func (in *Integrity) Find(number uint64, sum Checksum) ([]byte, error) {
	var planned []*examination
	err := in.locked(func() error {
		for _, l := range in.layers.byID {
			perObject := l.objectSize / BlockSize
			at := storedObject{l, number / perObject}
			block := number % perObject
			if at.index < l.objects.count && at.allocated().Has(block) {
				planned = append(planned, in.plan(storedBlocks{at, BlockRange(block, block+1)}))
			}
		}
		return nil
	})
	for _, e := range planned {
		e.keepData = true
		if err := in.run(e); err != nil { // its layer was merged or removed meanwhile
			continue
		}
		switch r := e.results[0]; {
		case r.data != nil && sum.Fits(r.actual):
			return r.data, nil
		case r.state == BlockBad:
			// Recheck records the damage. If it fails, a later read or scrub finds the bad block again.
			_, _ = in.Recheck(e.id, e.index, e.blocks)
		}
	}
	return nil, err
}

// DigestChecksums returns a digest of the checksums of all blocks that a snapshot shows. It reads no data. Two calls,
// even at different copies, return the same digest only if reads of the snapshot get the same bytes. The snapshot's
// identity alone does not guarantee that, because a repair may change its bytes.
//
// A block may lack a reliable checksum, and then nothing identifies its bytes. If the snapshot has such a block, the
// digest also covers the parameter name, which must differ between copies. It then also covers the position of this
// copy's first sync and the time of its last correcting repair, because either may have replaced the block.
func (r *Reader) DigestChecksums(ctx context.Context, v View, name string) (string, error) {
	digest := xxhash.New()
	unchecked := false
	var encoded []byte
	for index := uint64(0); ; index++ {
		var ok bool
		var err error
		index, ok, err = r.NextObject(v, index)
		if err != nil {
			return "", err
		}
		if !ok {
			break
		}
		err = r.withView(v, index, func(l *layer) (err error) {
			var lacks bool
			encoded, lacks, err = l.appendChecksums(encoded[:0], index)
			unchecked = unchecked || lacks
			return err
		})
		if err != nil || ctx.Err() != nil {
			return "", cmp.Or(err, ctx.Err())
		}
		_, _ = digest.Write(encoded) // never fails
	}
	if unchecked {
		r.core.applying.Lock()
		defer r.core.applying.Unlock()
		_, _ = fmt.Fprint(digest, name, uint64(r.progress.reach), int64(r.progress.provenance.Corrected)) // likewise
	}
	return fmt.Sprintf("%016x", digest.Sum64()), nil
}

// appendChecksums appends to out an object's index, and the checksums of the blocks that a read of the layer returns
// for that object. It appends nothing if all blocks are holes. unchecked is true if some block has its unproven bit,
// which means that its bytes need not match its checksum. The caller has locked the object.
func (l *layer) appendChecksums(out []byte, index uint64) (_ []byte, unchecked bool, _ error) {
	parts := l.locate(index, l.objects.full.words)
	if len(parts) == 0 {
		return out, false, nil
	}
	shown := make([]Checksum, l.objectSize/BlockSize)
	stored := make([]Checksum, l.objectSize/BlockSize)
	for _, part := range parts {
		if err := part.layer.readChecksums(index, 0, stored); err != nil {
			return out, false, err
		}
		unproven := part.layer.objects.get(index).unproven
		for block := range part.blocks.All() {
			shown[block] = stored[block]
			unchecked = unchecked || unproven.has(block)
		}
	}
	out = binary.LittleEndian.AppendUint64(out, index)
	for _, sum := range shown {
		out = binary.LittleEndian.AppendUint32(out, uint32(sum))
	}
	return out, unchecked, nil
}
