package store

import (
	"cmp"
	"fmt"
	"iter"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// Offer is one copy's account of some blocks of an object, as a referenced layer shows them at one instant.
type Offer struct {
	Layer   LayerID         `json:"layer"`
	Owner   events.ImageID  `json:"owner"` // of the layer: after a split brain one number may name different layers
	Index   uint64          `json:"index"`
	Version events.Position `json:"version"`
	// AtLeast and AtMost bound the entries in the content: all up to AtLeast, and none after AtMost.
	AtLeast events.Position `json:"at_least"`
	AtMost  events.Position `json:"at_most"`
	Blocks  BlockSet        `json:"blocks"`
	States  []BlockState    `json:"states"` // one for each of Blocks, in order
	// Sums has a checksum for each of Blocks: that of zeroes for a hole, the stored one for a good or bad block, and that
	// of the bytes for an unproven one. With [ReadNothing], an unproven block has zero.
	Sums []Checksum `json:"sums"`
	Data []byte     `json:"data,omitempty"` // with [ReadData]: the good and unproven blocks, in order
	// Origin is set with [ReadAll], and with [OfferOptions].Protect.
	Origin *Origin `json:"origin,omitempty"`
}

// OfferedBlock is one block of an [Offer].
type OfferedBlock struct {
	Block uint64
	State BlockState
	Sum   Checksum
	Data  []byte // nil if the offer has none for it
}

func hasData(s BlockState) bool { return s == BlockGood || s == BlockUnproven }

// Validate fails with [fault.Corrupt] if the offer contradicts itself.
func (o *Offer) Validate() error {
	count := o.Blocks.Count()
	withData := 0
	valid := len(o.Blocks) <= ObjectSizeMax/BlockSize/64 && len(o.States) == count && len(o.Sums) == count
	for _, s := range o.States {
		valid = valid && s <= BlockHole
		if hasData(s) {
			withData++
		}
	}
	wrongDataSize := len(o.Data) != 0 && len(o.Data) != withData*BlockSize
	if !valid || wrongDataSize {
		return corrupt("an offer of %d blocks of %s contradicts itself", count, layerObjectName(o.Layer, o.Index))
	}
	return nil
}

// All yields the blocks of a valid offer, in order.
func (o *Offer) All() iter.Seq[OfferedBlock] {
	return func(yield func(OfferedBlock) bool) {
		i, data := 0, o.Data
		for block := range o.Blocks.All() {
			b := OfferedBlock{Block: block, State: o.States[i], Sum: o.Sums[i]}
			i++
			if hasData(b.State) && len(data) > 0 {
				b.Data = data[:BlockSize:BlockSize]
				data = data[BlockSize:]
			}
			if !yield(b) {
				return
			}
		}
	}
}

// add appends a block that follows all others.
func (o *Offer) add(b OfferedBlock) {
	o.Blocks.Add(b.Block)
	o.States = append(o.States, b.State)
	o.Sums = append(o.Sums, b.Sum)
	if hasData(b.State) {
		o.Data = append(o.Data, b.Data...)
	}
}

// Only returns the part of a valid offer that concerns some blocks.
func (o *Offer) Only(blocks BlockSet) Offer {
	part := *o
	part.Blocks = nil
	part.States = nil
	part.Sums = nil
	part.Data = nil
	for b := range o.All() {
		if blocks.Has(b.Block) {
			part.add(b)
		}
	}
	return part
}

// Depth is how much [Integrity.Offer] reads.
type Depth uint8

// The depths.
const (
	ReadNothing  Depth = iota // only the stored checksums, and the known damage
	ReadUnproven              // also the unproven blocks
	ReadAll                   // all blocks
	ReadData                  // all blocks, which it returns
)

// OfferOptions are the options of [Integrity.Offer].
type OfferOptions struct {
	Depth Depth
	Quiet bool // change nothing, as in [CheckOptions]
	// Protect gives provisional checksums to the unproven blocks that are read. The next checkpoint makes that durable.
	Protect bool
}

// Offer returns this copy's account of some blocks of an object, as the layer id shows them. If blocks is nil, it
// describes all blocks that are not holes. It reads from the disk without a lock, unless the object changes meanwhile,
// in which case it reads again from the page cache while entries wait.
//
// It fails with [ErrNotFound] if nothing here references the layer, or if its content is quarantined. It fails with the
// code usage for blocks that the layer cannot have.
func (in *Integrity) Offer(id LayerID, index uint64, blocks BlockSet, o OfferOptions) (Offer, error) {
	offer, err := in.makeOffer(id, index, blocks, o)
	if err != nil {
		return Offer{}, fmt.Errorf("offer %s: %w", layerObjectName(id, index), err)
	}
	return offer, nil
}

// makeOffer builds the offer for [Integrity.Offer], without blocking writes while the disk is read. It first notes,
// with core.applying held, where the blocks are stored and which versions they have. It reads them without a lock. Then
// it takes the lock and notes the same again. If the two notes differ, the blocks have changed meanwhile, and are read
// again under the lock.
func (in *Integrity) makeOffer(id LayerID, index uint64, blocks BlockSet, o OfferOptions) (Offer, error) {
	var first, second *draft
	err := in.locked(func() (err error) {
		first, err = in.planOffer(id, index, blocks, o)
		return err
	})
	if err != nil {
		return Offer{}, err
	}

	// A concurrent change may cause an error here, so runErr is returned only if the blocks turn out to be unchanged.
	runErr := in.runAll(first.parts)

	err = in.locked(func() (err error) {
		second, err = in.planOffer(id, index, blocks, o)
		switch {
		case err != nil:
			return err
		case !first.sameAs(second):
			return in.examineCached(second, o.Quiet)
		case runErr != nil:
			return runErr
		}
		second.parts = first.parts
		return in.confirmAll(second.parts, o.Quiet)
	})
	if err != nil {
		return Offer{}, err
	}
	return second.offer(), nil
}

// planOffer prepares an offer for some blocks of the layer id, without reading them yet. The result says which layers
// store the blocks, and what is to be read. An offer that reads all blocks without returning their data also says where
// this copy has its unverified blocks from ([Origin]). The caller holds core.applying.
func (in *Integrity) planOffer(id LayerID, index uint64, blocks BlockSet, o OfferOptions) (*draft, error) {
	h, err := in.holderOf(id)
	if err != nil {
		return nil, err
	}
	d, err := in.newDraft(h.layer, index, blocks, o.Depth)
	if err != nil {
		return nil, err
	}
	for _, e := range d.parts {
		e.protect = o.Protect
	}
	if o.Depth == ReadAll || o.Protect {
		d.head.Origin = in.origin(d.parts)
	}
	return d, nil
}

// draft is an offer whose blocks are being examined.
type draft struct {
	head   Offer // without blocks
	blocks BlockSet
	first  uint64 // the number of the object's first block in the image
	parts  []*examination
}

// newDraft prepares an offer for some blocks of an object as l shows them, or for all that are not holes if blocks is
// nil. It plans one examination for each layer that stores some of the blocks. depth says which blocks will be read.
// The caller holds locks that keep the object from changing.
func (in *Integrity) newDraft(l *layer, index uint64, blocks BlockSet, depth Depth) (*draft, error) {
	if index >= l.objects.count || blocks.Except(l.objects.full.words) != nil {
		return nil, fault.New(fault.Usage, "it has no such blocks")
	}
	if blocks == nil {
		blocks = l.visible(index, make([]uint64, len(l.objects.full.words))).words
	}
	d := &draft{
		head:   Offer{Layer: l.id, Owner: l.owner, Index: index, Version: l.version(index)},
		blocks: blocks,
		first:  l.blockNumber(index, 0),
	}
	in.core.mu.RLock()
	d.head.AtLeast = in.progress.applied.Position
	d.head.AtMost = in.progress.stepEnd
	in.core.mu.RUnlock()
	for _, part := range l.locate(index, blocks) {
		e := in.plan(part)
		e.keepData = depth == ReadData
		if depth == ReadNothing {
			e.wanted = nil
		} else if depth == ReadUnproven {
			e.wanted = e.notProven()
		}
		d.parts = append(d.parts, e)
	}
	return d, nil
}

// sameAs reports whether two preparations of the same offer, d and a later one, found the same blocks in the same
// layers, with the same versions and flags. If so, no entry and no merge has changed the blocks in between.
func (d *draft) sameAs(later *draft) bool {
	samePart := func(a, b *examination) bool {
		sameObject := a.layer == b.layer && a.version == b.version
		return sameObject && slices.Equal(a.blocks, b.blocks) &&
			slices.Equal(a.unproven, b.unproven) && slices.Equal(a.provisional, b.provisional)
	}
	return d.head.Version == later.head.Version && slices.EqualFunc(d.parts, later.parts, samePart)
}

// examineCached reads and checks the blocks of a prepared offer through the page cache, and records the results unless
// quiet is true. The caller holds locks that keep the blocks from changing. It is for an object that is being written,
// where a read that bypasses the cache would first have to wait for the writeback.
func (in *Integrity) examineCached(d *draft, quiet bool) error {
	for _, e := range d.parts {
		e.cached = true
	}
	if err := in.runAll(d.parts); err != nil {
		return err
	}
	return in.settleAll(d.parts, quiet)
}

// confirmAll reads again the blocks that have failed their checksums in any of the given examinations. The first
// reading took no lock, so a concurrent repair may have caused the mismatch. confirmAll then records all results,
// unless quiet is true. The caller holds core.applying.
func (in *Integrity) confirmAll(parts []*examination, quiet bool) error {
	for _, e := range parts {
		again := *e
		again.blocks = e.where(examined.mismatches)
		if again.blocks == nil {
			continue
		}
		again.wanted = e.wanted.Intersect(again.blocks)
		if err := in.run(&again); err != nil {
			return err
		}
		e.results = append(slices.DeleteFunc(e.results, examined.mismatches), again.results...)
	}
	return in.settleAll(parts, quiet)
}

func (in *Integrity) runAll(parts []*examination) error {
	for _, e := range parts {
		if err := in.run(e); err != nil {
			return err
		}
	}
	return nil
}

// settleAll records the results of the examinations, unless quiet is set. The caller holds core.applying.
func (in *Integrity) settleAll(parts []*examination, quiet bool) error {
	if quiet {
		return nil
	}
	for _, e := range parts {
		if err := in.settle(e); err != nil {
			return err
		}
	}
	return nil
}

// located is the result for a block, and where it is stored. Its layer is nil for a hole.
type located struct {
	storedObject
	examined
}

// results returns the result of the check for each block of the prepared offer, in ascending order, with the layer that
// stores the block. A block that no layer stores is a hole, and has the checksum of zeroes.
func (d *draft) results() []located {
	all := make([]located, 0, d.blocks.Count())
	holes := d.blocks
	for _, e := range d.parts {
		holes = holes.Except(e.blocks)
		for _, r := range e.results {
			all = append(all, located{e.storedObject, r})
		}
	}
	for block := range holes.All() {
		sum := placeCRC(d.first+block, zeroesCRC)
		all = append(all, located{block: block, state: BlockHole, stored: sum, actual: sum})
	}
	slices.SortFunc(all, func(a, b located) int { return cmp.Compare(a.block, b.block) })
	return all
}

// offer returns the offer, once its blocks are examined.
func (d *draft) offer() Offer {
	out := d.head
	results := d.results()
	bytes := 0
	for _, r := range results {
		bytes += len(r.data)
	}
	out.Data = slices.Grow(out.Data, bytes)
	for _, r := range results {
		b := OfferedBlock{Block: r.block, State: r.state, Sum: r.stored, Data: r.data}
		if r.state == BlockUnproven {
			b.Sum = r.actual
		}
		out.add(b)
	}
	return out
}

// Prove makes unproven blocks good, which are blocks without a reliable checksum. ours is an offer of this copy whose
// bytes the caller has found to be right. Prove stores the offer's checksums for its unproven blocks, and returns how
// many it has stored.
//
// It skips the blocks that no longer have the bytes which were offered, and those that fail an existing checksum in a
// file that another directory shares. It reads no data unless the object has changed. The next checkpoint makes the
// result durable.
func (in *Integrity) Prove(ours Offer) (count uint64, err error) {
	if err := ours.Validate(); err != nil {
		return 0, err
	}
	var blocks BlockSet
	sums := make(map[uint64]Checksum)
	for b := range ours.All() {
		if b.State == BlockUnproven && b.Sum != noChecksum {
			blocks.Add(b.Block)
			sums[b.Block] = b.Sum
		}
	}
	err = in.locked(func() error {
		h, err := in.holderOf(ours.Layer)
		if err != nil {
			return err
		}
		changed := h.layer.version(ours.Index) != ours.Version
		for _, part := range h.layer.locate(ours.Index, blocks) {
			proven, err := in.provable(part, sums, changed)
			if err != nil {
				return err
			}
			if err := in.prove(part.storedObject, proven); err != nil {
				return err
			}
			count += uint64(len(proven))
		}
		return nil
	})
	if err != nil {
		return count, fmt.Errorf("prove %s: %w", layerObjectName(ours.Layer, ours.Index), err)
	}
	return count, nil
}

// provable returns those blocks of part that still lack a reliable checksum, and that may get their checksum in sums,
// which is indexed by block. changed says whether the object has changed since those checksums were computed.
//
// If it has, the blocks are read again, and only those that still match are returned. If not, nothing is read, because
// the bytes should be the same. A block that the disk has corrupted meanwhile then fails its new checksum, which is
// right. The caller holds core.applying.
func (in *Integrity) provable(part storedBlocks, sums map[uint64]Checksum, changed bool) (proven []examined, _ error) {
	e := in.plan(part)
	e.cached = true
	e.wanted = nil
	if changed {
		e.wanted = e.notProven()
	}
	if err := in.run(e); err != nil {
		return nil, err
	}
	for _, r := range e.results {
		if !changed {
			r.actual = sums[r.block]
		}
		if r.state == BlockUnproven && r.actual == sums[r.block] && e.mayStore(r) {
			proven = append(proven, r)
		}
	}
	return proven, nil
}

// UnprovenOffer converts blocks that were received without checksums into an offer. All of them are
// unproven in the offer, because nothing shows that their bytes are right. s names the layer and the object for which
// the blocks were requested.
func UnprovenOffer(s Showing, content ObjectCopy) (Offer, error) {
	o := Offer{
		Layer: s.Layer, Owner: s.Owner, Index: s.Index,
		Version: content.Version, AtLeast: content.AtLeast, AtMost: content.AtMost,
	}
	blocks := BlockSet(content.Blocks)
	data := content.Data
	if blocks.Count()*BlockSize != len(data) {
		return o, corrupt("a copy of %d blocks has %d bytes", blocks.Count(), len(data))
	}
	for block := range blocks.All() {
		number := s.Index*(s.ObjectSize/BlockSize) + block
		sum := ChecksumOf(number, data[:BlockSize])
		o.add(OfferedBlock{Block: block, State: BlockUnproven, Sum: sum, Data: data[:BlockSize]})
		data = data[BlockSize:]
	}
	return o, o.Validate()
}
