package store

import (
	"encoding/binary"
	"maps"
	"math/bits"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/record"
	"tidemark/internal/base/vfs"
)

// A metadata record has the layout
//
//	offset  bytes  field
//	     0      1  record version
//	     1      …  payload: numbers as varints, strings prefixed with their length
//	  end-4      4  CRC32C over bucket, key, and everything before it; big endian
//
// The checksum detects both a damaged record and one that is stored under the wrong key.
const (
	recordVersion = 2 // version 1 had one layer per image
	// formatVersion is the version of the identity record, and so the format of the store.
	formatVersion = 4
	recordCRCSize = record.TrailerBytes
	stringMax     = 4096 // bytes; no string in a record is longer
)

func recordSeed(bucket, key []byte) uint32 { return record.Checksum(record.Checksum(0, bucket), key) }

// sealRecord appends the checksum to a record that began at start of b.
func sealRecord(b []byte, start int, bucket, key []byte) []byte {
	return record.AppendTrailer(b, start, recordSeed(bucket, key))
}

// openRecord checks a record and returns a decoder of its payload.
func openRecord(bucket, key, value []byte) (*decoder, error) {
	if len(value) < 1+recordCRCSize {
		return nil, corrupt("record %x of %s in the metadata is too short", key, bucket)
	}
	body := value[:len(value)-recordCRCSize]
	if !record.HasTrailer(value, uint64(len(body)), recordSeed(bucket, key)) {
		return nil, corrupt("record %x of %s in the metadata has a wrong checksum", key, bucket)
	}
	version := body[0]
	// The version of the identity record stands for the format of the whole store, so it may differ from recordVersion.
	isFormat := string(key) == keyIdentity && version >= recordVersion && version <= formatVersion
	if version != recordVersion && !isFormat {
		return nil, corrupt("record %x of %s in the metadata has version %d, this program knows %d to %d",
			key, bucket, version, recordVersion, formatVersion)
	}
	return &decoder{record.NewDecoder(body[1:])}, nil
}

// decoder reads a payload.
type decoder struct{ record.Decoder }

// require fails the decoder unless ok.
func (d *decoder) require(ok bool) {
	if !ok {
		d.Fail()
	}
}

func (d *decoder) uint32() uint32 {
	v := d.Uint()
	if v > 1<<32-1 {
		d.Fail()
		return 0
	}
	return uint32(v)
}

func (d *decoder) string() string {
	n := d.Uint()
	d.require(n <= stringMax)
	return string(d.Bytes(n))
}

func appendString(b []byte, s string) []byte { return record.AppendText(b, s) }

// finish reports whether the payload was read to its end without failure.
func (d *decoder) finish() bool { return !d.Failed() && d.Len() == 0 }

func appendMark(b []byte, m events.Mark) []byte {
	b = binary.AppendUvarint(b, uint64(m.Position))
	b = binary.AppendUvarint(b, uint64(m.Chain))
	b = binary.AppendUvarint(b, m.Entries)
	b = binary.AppendUvarint(b, m.Bytes)
	return binary.AppendUvarint(b, uint64(m.Time))
}

func (d *decoder) mark() events.Mark {
	return events.Mark{
		Position: events.Position(d.Uint()), Chain: events.Chain(d.Uint()),
		Entries: d.Uint(), Bytes: d.Uint(), Time: events.Instant(d.Uint()),
	}
}

func appendIdentity(b []byte, id Identity) []byte {
	b = appendString(b, string(id.Directory))
	b = appendString(b, id.Name.Pool)
	b = appendString(b, id.Name.Path)
	return appendString(b, id.History)
}

func (d *decoder) identity() Identity {
	return Identity{
		Directory: events.DirectoryID(d.string()),
		Name:      events.DirectoryName{Pool: d.string(), Path: d.string()},
		History:   d.string(),
	}
}

// state is the one record that every checkpoint writes. It counts the other records, so that a missing one is detected.
type state struct {
	commit       commitPoint
	nextImage    events.ImageID
	nextSnapshot events.SnapshotID
	nextLayer    LayerID
	nextFile     uint32
	reach        events.Position
	syncing      bool
	tags         uint64
	images       uint64
	snapshots    uint64
	layers       uint64
	operations   uint64
	objects      uint64

	// extended is set if a job is open, or if restore points were ever retained or files shared. Only then does the
	// record end with points.
	extended bool
	points   uint64
}

func appendState(b []byte, s state) []byte {
	b = appendMark(b, s.commit.mark)
	b = binary.AppendUvarint(b, s.commit.seq)
	for _, v := range []uint64{
		uint64(s.nextImage), uint64(s.nextSnapshot), uint64(s.nextLayer), uint64(s.nextFile), uint64(s.reach), boolToUint(s.syncing),
		s.tags, s.images, s.snapshots, s.layers, s.operations, s.objects,
	} {
		b = binary.AppendUvarint(b, v)
	}
	if s.extended {
		b = binary.AppendUvarint(b, s.points)
	}
	return b
}

func (d *decoder) state() state {
	s := state{
		commit:       commitPoint{d.mark(), d.Uint()},
		nextImage:    events.ImageID(d.uint32()),
		nextSnapshot: events.SnapshotID(d.uint32()),
		nextLayer:    LayerID(d.uint32()),
		nextFile:     d.uint32(),
		reach:        events.Position(d.Uint()),
		syncing:      d.bool(),
		tags:         d.Uint(),
		images:       d.Uint(),
		snapshots:    d.Uint(),
		layers:       d.Uint(),
		operations:   d.Uint(),
		objects:      d.Uint(),
	}
	if d.Len() > 0 {
		s.extended = true
		s.points = d.Uint()
	}
	return s
}

func boolToUint(v bool) uint64 {
	if v {
		return 1
	}
	return 0
}

func (d *decoder) bool() bool {
	v := d.Uint()
	d.require(v <= 1)
	return v == 1
}

// How an object's blocks are recorded.
const (
	blocksNone = 0
	blocksFull = 1
	blocksSome = 2 // a word of eight bytes for every 64 blocks follows
	// blocksFew is followed by the number of blocks, and for each the gap from the previous one. It suits layers that have
	// few blocks in many objects.
	blocksFew = 3
)

// appendObject appends an object's record to b: its version, its missing flag, and its bitmaps of blocks. full is the
// bitmap that all objects of the layer share when every block is set. If allowFew is true, the allocated and the hidden
// blocks may be encoded as lists ([blocksFew]).
func appendObject(b []byte, o *object, full *bitmap, allowFew bool) []byte {
	b = binary.AppendUvarint(b, uint64(o.version))
	b = binary.AppendUvarint(b, uint64(o.flags&missing))
	b = appendBlocks(b, o.blocks, full, allowFew)
	b = appendBlocks(b, o.hidden, full, allowFew)
	b = appendBlocks(b, o.unproven, full, true)
	if o.provisional == nil {
		return b
	}
	return appendBlocks(b, o.provisional, full, true)
}

// appendBlocks appends a bitmap of an object's blocks to b, as one of the blocks* constants followed by its data. The
// bitmap must be nil if it is empty, and the very pointer full if all blocks are set. If allowFew is true, a bitmap
// with few blocks is encoded as a list of the gaps between them, which is shorter.
func appendBlocks(b []byte, blocks, full *bitmap, allowFew bool) []byte {
	switch blocks {
	case nil:
		return binary.AppendUvarint(b, blocksNone)
	case full:
		return binary.AppendUvarint(b, blocksFull)
	}
	// The list takes at most two bytes for each block, and the bitmap takes eight for each word.
	if allowFew && blocks.count < 4*len(blocks.words) {
		b = binary.AppendUvarint(b, blocksFew)
		b = binary.AppendUvarint(b, uint64(blocks.count))
		next := 0
		for i, w := range blocks.words {
			for ; w != 0; w &= w - 1 {
				block := 64*i + bits.TrailingZeros64(w)
				b = binary.AppendUvarint(b, uint64(block-next))
				next = block + 1
			}
		}
		return b
	}
	b = binary.AppendUvarint(b, blocksSome)
	for _, w := range blocks.words {
		b = binary.BigEndian.AppendUint64(b, w)
	}
	return b
}

// objectBlocks decodes into o the first part of a record that appendObject has written: the version and which blocks the
// object has. It fails the decoder if the bitmaps contradict each other. t is the table of the object's layer.
func (d *decoder) objectBlocks(o *object, t *table) {
	o.version = events.Position(d.Uint())
	o.flags = objectFlags(d.Uint())&missing | recorded
	o.blocks = d.blocks(t)
	o.hidden = d.blocks(t)
	d.require(!o.blocks.intersects(o.hidden))
}

// objectProofs decodes the rest of that record: which blocks have no reliable checksum, and which a provisional one.
func (d *decoder) objectProofs(o *object, t *table) {
	allAllocated := func(b *bitmap) bool { return b.except(o.blocks, nil).count == 0 }
	o.unproven = d.blocks(t)
	d.require(o.unproven == nil || allAllocated(o.unproven))
	if d.Len() > 0 {
		o.provisional = d.blocks(t)
		d.require(o.provisional != nil && allAllocated(o.provisional) && !o.provisional.intersects(o.unproven))
	}
}

// blocks decodes a bitmap that appendBlocks has written. It returns nil for an empty bitmap, and the shared t.full for
// a full one. An invalid bitmap fails the decoder.
func (d *decoder) blocks(t *table) *bitmap {
	switch d.Uint() {
	case blocksNone:
		return nil
	case blocksFull:
		return t.full
	case blocksSome:
		if b := bitmapOf(d.Bytes(uint64(len(t.full.words))*8), t.full); b != nil {
			return t.compact(b)
		}
	case blocksFew:
		if b := d.fewBlocks(t.full); b != nil {
			return t.compact(b)
		}
	}
	d.Fail()
	return nil
}

// fewBlocks decodes a bitmap that is stored as a list ([blocksFew]): the number of blocks, and the gap before each.
// full has all blocks of an object. The result is nil if a block lies beyond them.
func (d *decoder) fewBlocks(full *bitmap) *bitmap {
	b := &bitmap{words: make([]uint64, len(full.words))}
	next := uint64(0)
	for range d.Count() {
		skipped := d.Uint()
		if skipped >= uint64(full.count)-next {
			return nil
		}
		next += skipped + 1
		b.set(next-1, next)
	}
	return b
}

// bitmapOf decodes a bitmap that is stored as words of eight bytes. full has all blocks of an object. The result is nil
// if raw has another number of words than full, or sets a block that full lacks.
func bitmapOf(raw []byte, full *bitmap) *bitmap {
	if len(raw) != len(full.words)*8 {
		return nil
	}
	words := make([]uint64, len(full.words))
	for i := range words {
		words[i] = binary.BigEndian.Uint64(raw[i*8:])
	}
	return checkedBitmap(words, full)
}

func appendResync(b []byte, s resync) []byte {
	b = binary.AppendUvarint(b, s.number)
	b = binary.AppendUvarint(b, boolToUint(s.replaces))
	return appendString(b, s.keep)
}

func (d *decoder) resync() resync {
	return resync{number: d.Uint(), replaces: d.bool(), keep: d.string()}
}

// layerRecord is a layer as the metadata hold it.
type layerRecord struct {
	LayerRecord
	number  uint32 // of its files
	layouts layouts
}

// layouts describes a layer's files. A record omits those at its end that are single files.
type layouts struct{ data, sums vfs.Layout }

// appendImage writes an image. Its metadata's keys are sorted.
func appendImage(b []byte, record ImageRecord) []byte {
	b = binary.AppendUvarint(b, uint64(record.ID))
	b = appendString(b, record.Name)
	b = binary.AppendUvarint(b, record.Size)
	b = binary.AppendUvarint(b, record.ObjectSize)
	b = binary.AppendUvarint(b, uint64(record.Version))
	b = binary.AppendUvarint(b, uint64(record.Layer))
	b = binary.AppendUvarint(b, uint64(record.SnapshotLimit))
	b = binary.AppendUvarint(b, uint64(record.Parent))
	b = appendStrings(b, record.Links)
	b = appendStrings(b, record.Features)
	b = binary.AppendUvarint(b, uint64(len(record.Metadata)))
	for _, key := range slices.Sorted(maps.Keys(record.Metadata)) {
		b = appendString(appendString(b, key), record.Metadata[key])
	}
	return b
}

func (d *decoder) image() ImageRecord {
	record := ImageRecord{
		ID: events.ImageID(d.uint32()), Name: d.string(), Size: d.Uint(), ObjectSize: d.Uint(),
		Version: events.Position(d.Uint()), Layer: LayerID(d.uint32()), SnapshotLimit: d.uint32(),
		Parent: events.SnapshotID(d.uint32()), Links: d.strings(), Features: d.strings(),
	}
	for range d.Count() {
		if record.Metadata == nil {
			record.Metadata = make(map[string]string)
		}
		key := d.string()
		record.Metadata[key] = d.string()
	}
	return record
}

// appendGraftedImage is appendImage for an image at the end of a record, where the Grafted flag can follow.
func appendGraftedImage(b []byte, record ImageRecord) []byte {
	b = appendImage(b, record)
	if record.Grafted {
		b = binary.AppendUvarint(b, boolToUint(true))
	}
	return b
}

func (d *decoder) graftedImage() ImageRecord {
	record := d.image()
	record.Grafted = d.Len() > 0 && d.bool()
	return record
}

func appendStrings(b []byte, list []string) []byte {
	b = binary.AppendUvarint(b, uint64(len(list)))
	for _, s := range list {
		b = appendString(b, s)
	}
	return b
}

func (d *decoder) strings() []string {
	var list []string
	for range d.Count() {
		list = append(list, d.string())
	}
	return list
}

func appendSnapshot(b []byte, record SnapshotRecord) []byte {
	for _, v := range []uint64{
		uint64(record.ID), uint64(record.Image), record.Size, uint64(record.Position), uint64(record.Created),
		boolToUint(record.Protected), boolToUint(record.Group), uint64(record.Layer),
	} {
		b = binary.AppendUvarint(b, v)
	}
	b = appendString(b, record.Name)
	if record.Frozen {
		b = binary.AppendUvarint(b, boolToUint(true))
	}
	return b
}

func (d *decoder) snapshot() SnapshotRecord {
	return SnapshotRecord{
		ID: events.SnapshotID(d.uint32()), Image: events.ImageID(d.uint32()), Size: d.Uint(),
		Position: events.Position(d.Uint()), Created: events.Instant(d.Uint()),
		Protected: d.bool(), Group: d.bool(), Layer: LayerID(d.uint32()), Name: d.string(),
		Frozen: d.Len() > 0 && d.bool(), // appendSnapshot writes this field only if it is true
	}
}

// appendLayer appends a layer's record to b. The layouts, which say how the data and the checksums are split over
// several files, come last. Trailing layouts are omitted if they are zero, which means a single file.
func appendLayer(b []byte, record layerRecord) []byte {
	for _, v := range []uint64{
		uint64(record.ID), uint64(record.number), uint64(record.Parent), uint64(record.Owner), record.ObjectSize,
		record.Size, record.Overlap, uint64(record.Floor), record.FloorEnd,
	} {
		b = binary.AppendUvarint(b, v)
	}
	if record.layouts != (layouts{}) {
		b = appendLayout(b, record.layouts.data)
	}
	if record.layouts.sums != (vfs.Layout{}) {
		b = appendLayout(b, record.layouts.sums)
	}
	return b
}

func appendLayout(b []byte, l vfs.Layout) []byte {
	return binary.AppendUvarint(binary.AppendUvarint(b, l.Span), uint64(l.Files))
}

// layout reads a layout, unless the record has ended.
func (d *decoder) layout() (l vfs.Layout) {
	if d.Len() > 0 {
		l = vfs.Layout{Span: d.Uint(), Files: d.uint32()}
		d.require(l.Valid() && (l.Span != 0 || d.Len() > 0)) // a record never ends with the layout of a single file
	}
	return l
}

func (d *decoder) layer() (record layerRecord) {
	record.ID = LayerID(d.uint32())
	record.number = d.uint32()
	record.Parent = LayerID(d.uint32())
	record.Owner = events.ImageID(d.uint32())
	record.ObjectSize = d.Uint()
	record.Size = d.Uint()
	record.Overlap = d.Uint()
	record.Floor = events.Position(d.Uint())
	record.FloorEnd = d.Uint()
	record.layouts = layouts{data: d.layout(), sums: d.layout()}
	return record
}

// appendOperation writes an unfinished operation as its start entry, in the journal's encoding.
func appendOperation(b []byte, o Operation) []byte {
	return append(b, events.EncodeEntry(events.Entry{Event: events.OperationStarted{Intent: o.Intent}})...)
}

func (d *decoder) operation(started events.Position) (Operation, error) {
	// The bytes are cloned, because they lie in the memory-mapped metadata file, and the entry must not point into that.
	e, err := events.DecodeEntry(slices.Clone(d.Rest()))
	if err != nil {
		// The error is not wrapped, because it must not match as a damaged journal.
		return Operation{}, corrupt("operation %v in the metadata: %v", started, err)
	}
	start, ok := e.Event.(events.OperationStarted)
	if !ok {
		return Operation{}, corrupt("operation %v in the metadata is not the start of an operation", started)
	}
	return Operation{started, start.Intent}, nil
}

// appendQuarantined writes the list of quarantined images.
func appendQuarantined(b []byte, all []QuarantinedImage) []byte {
	b = binary.AppendUvarint(b, uint64(len(all)))
	for _, a := range all {
		for _, v := range []uint64{uint64(a.ID), uint64(a.From), uint64(a.Since), boolToUint(a.Absent)} {
			b = binary.AppendUvarint(b, v)
		}
		b = appendString(b, a.Cause)
	}
	return b
}

func (d *decoder) quarantined() []QuarantinedImage {
	var all []QuarantinedImage
	for range d.Count() {
		a := QuarantinedImage{ID: events.ImageID(d.uint32())}
		a.From = events.Position(d.Uint())
		a.Since = events.Instant(d.Uint())
		a.Absent = d.bool()
		a.Cause = d.string()
		all = append(all, a)
	}
	return all
}
