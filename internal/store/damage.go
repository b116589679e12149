package store

import (
	"encoding/binary"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"

	"go.etcd.io/bbolt"

	"tidemark/events"
)

// errShortFile is why a block beyond the end of its file is bad.
var errShortFile = errors.New("the file lacks allocated blocks")

// isUnreadable reports whether the error of a read proves that the data are lost. Errors like EMFILE, or that of a
// closed file, do not.
func isUnreadable(err error) bool { return errors.Is(err, errShortFile) || isIOError(err) }

// isIOError reports whether the disk has failed to return data. A direct read may report ENODATA or EILSEQ instead of
// EIO, and a file system with checksums of its own EBADMSG or EUCLEAN.
func isIOError(err error) bool {
	return err != nil && slices.ContainsFunc(
		[]error{syscall.EIO, syscall.ENODATA, syscall.EILSEQ, syscall.EBADMSG, syscall.EUCLEAN},
		func(e error) bool { return errors.Is(err, e) })
}

// damageRecord holds the bad and unreadable blocks that are known. Reads rely on the checksums alone, so it may
// lack blocks, and may list some that are good again or that nothing shows any more.
type damageRecord struct {
	any atomic.Bool   // objects is not empty
	met atomic.Uint64 // how often damage was met, also known damage

	substitutes substitutes // only of recorded blocks

	mu        sync.Mutex // taken last but for that of substitutes; protects the fields below
	objects   map[storedObject][]finding
	stale     map[objectKey]storedObject // those that differ from the metadata
	listeners []func(cause string, ioError bool)
}

// storedObject is an object of a layer. It holds the layer itself, because a merge changes a layer's number.
type storedObject struct {
	layer *layer
	index uint64
}

// finding is bad blocks of an object that were found together.
type finding struct {
	blocks  BlockSet // not empty, and never modified
	cause   string
	ioError bool // for some of the blocks
	// since is a version of the object after which no entry has changed the blocks. It is zero until the record is next
	// listed, because the applier finds damage before it sets the version.
	since events.Position
}

// findingsMax is how many findings an object has at most. They are separate so that an object's new damage does not
// make the copies that lag useless for its old damage.
const findingsMax = 4

// found records bad blocks that a read has met.
func (r *damageRecord) found(l *layer, index uint64, blocks *bitmap, cause error) {
	r.met.Add(1)
	r.add(storedObject{l, index}, blocks.blockSet(), cause)
}

// errCarried is the cause of damage that came from another layer or copy, or that a partial write has met.
var errCarried = errors.New("it was bad before it was moved or partly written")

// carried records blocks that are bad although they were just written, because they were copied from bad blocks or are
// bad blocks that were overwritten in part.
func (r *damageRecord) carried(l *layer, index uint64, blocks *bitmap) {
	at := storedObject{l, index}
	set := blocks.blockSet()
	r.remove(at, set) // an old finding would say that the blocks are unchanged since an earlier version
	r.add(at, set, errCarried)
}

// forget removes blocks [from, to) of an object from the known damage. Any code that changes a block must call either
// forget or [damageRecord.carried].
func (r *damageRecord) forget(l *layer, index, from, to uint64) {
	if r.any.Load() {
		r.remove(storedObject{l, index}, BlockRange(from, to))
	}
}

// known returns the recorded blocks of an object, or nil.
func (r *damageRecord) known(l *layer, index uint64) *bitmap {
	blocks := r.blocks(storedObject{l, index})
	if blocks == nil {
		return nil
	}
	return l.objects.bitmapOf(blocks)
}

func (r *damageRecord) blocks(at storedObject) BlockSet {
	if !r.any.Load() {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return blocksOf(r.objects[at])
}

// add records bad blocks of an object, with the error that has revealed them. If some of them were not known yet, it
// calls the listeners, without holding the lock.
func (r *damageRecord) add(at storedObject, blocks BlockSet, cause error) {
	r.mu.Lock()
	found := r.objects[at]
	blocks = blocks.Except(blocksOf(found))
	if blocks == nil { // all are known
		r.mu.Unlock()
		return
	}
	text := cause.Error()
	text = strings.ToValidUTF8(text[:min(len(text), causeMax)], "")
	f := finding{blocks: blocks, ioError: isIOError(cause), cause: text}
	r.set(at, withFinding(found, f))
	listeners := r.listeners
	r.mu.Unlock()
	for _, listener := range listeners {
		listener(f.cause, f.ioError)
	}
}

// withFinding returns an object's findings with the new finding f added. A finding is a set of bad blocks that were
// found together. Its field since is a version of the object after which the blocks have not changed, and is zero until
// it is filled in later.
//
// f is merged into the last finding if that finding's since is still zero and both agree on whether the disk reported
// an I/O error. f is also merged if the object already has findingsMax findings. Otherwise f is appended.
func withFinding(found []finding, f finding) []finding {
	if len(found) == 0 {
		return append(found, f)
	}
	last := &found[len(found)-1]
	joinable := last.since == 0 && last.ioError == f.ioError
	if !joinable && len(found) < findingsMax {
		return append(found, f)
	}
	last.blocks = last.blocks.Union(f.blocks)
	last.since = 0
	last.ioError = last.ioError || f.ioError
	return found
}

func blocksOf(found []finding) (blocks BlockSet) {
	for _, f := range found {
		blocks = blocks.Union(f.blocks)
	}
	return blocks
}

// remove removes blocks of an object from the known damage, and drops any correct bytes that a failed repair has left
// in memory for them.
func (r *damageRecord) remove(at storedObject, blocks BlockSet) {
	r.mu.Lock()
	defer r.mu.Unlock()
	found := r.objects[at]
	blocks = blocksOf(found).Intersect(blocks)
	if blocks == nil {
		return
	}
	r.substitutes.remove(at, blocks)
	for i := range found {
		found[i].blocks = found[i].blocks.Except(blocks)
	}
	r.set(at, slices.DeleteFunc(found, func(f finding) bool { return f.blocks == nil }))
}

// set replaces an object's findings, and marks them for the next checkpoint. The caller holds mu.
func (r *damageRecord) set(at storedObject, found []finding) {
	if r.objects == nil {
		r.objects = make(map[storedObject][]finding)
	}
	if r.stale == nil {
		r.stale = make(map[objectKey]storedObject)
	}
	r.objects[at] = found
	if len(found) == 0 {
		delete(r.objects, at)
	}
	r.stale[keyOfObject(at.layer.number, at.index)] = at
	r.any.Store(len(r.objects) > 0)
}

// findings returns a copy of an object's findings, which are the sets of bad blocks that were found together. A finding
// that has no version yet gets the object's current version. So the object must not change meanwhile: the caller holds
// core.applying, or else both the object's lock and core.chain.
func (r *damageRecord) findings(at storedObject) []finding {
	if !r.any.Load() {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	found := r.objects[at]
	for i := range found {
		if found[i].since == 0 {
			found[i].since = at.layer.version(at.index)
		}
	}
	return slices.Clone(found)
}

// damagedObjects returns the objects that have findings, in no order.
func (r *damageRecord) damagedObjects() []storedObject {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Collect(maps.Keys(r.objects))
}

// listen adds a function to be called after new damage.
func (r *damageRecord) listen(f func(cause string, ioError bool)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.listeners = append(slices.Clone(r.listeners), f)
}

// bucketDamage holds the damaged objects, with the keys of bucketObjects. It is missing until there is damage.
const bucketDamage = "damage"

// unsaved reports whether the record differs from the metadata.
func (r *damageRecord) unsaved() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.stale) > 0
}

// gather returns the function that stores the unsaved changes of the known damage, or nil if there are none. The
// changes count as saved at once, before that function has run.
func (r *damageRecord) gather() func(*bbolt.Tx) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.stale) == 0 {
		return nil
	}
	changes := make([]objectRecord, 0, len(r.stale))
	for key, at := range r.stale {
		changes = append(changes, objectRecord{key, encodeFindings(r.objects[at])})
	}
	r.stale = nil
	return func(tx *bbolt.Tx) error { return storeDamage(tx, changes) }
}

// encodeFindings returns the metadata record for an object's known bad blocks, or nil if there are none. It merges all
// findings into one, with the cause of the first. It omits the versions since which the blocks are unchanged, because
// after a restart the object's current version serves that purpose.
func encodeFindings(found []finding) []byte {
	if len(found) == 0 {
		return nil
	}
	b := appendString([]byte{recordVersion}, found[0].cause)
	anyIOError := slices.ContainsFunc(found, func(f finding) bool { return f.ioError })
	b = binary.AppendUvarint(b, boolToUint(anyIOError))
	for _, w := range blocksOf(found) {
		b = binary.AppendUvarint(b, w)
	}
	return b
}

func storeDamage(tx *bbolt.Tx, changes []objectRecord) error {
	b, err := tx.CreateBucketIfNotExists([]byte(bucketDamage))
	if err != nil {
		return err
	}
	slices.SortFunc(changes, func(a, b objectRecord) int { return slices.Compare(a.key[:], b.key[:]) })
	for i, c := range changes {
		key := changes[i].key[:]
		if c.record == nil {
			err = b.Delete(key)
		} else {
			err = put(tx, bucketDamage, key, c.record)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// load reads the record. It skips what it cannot decode, because the next scrub finds those blocks again.
func (r *damageRecord) load(tx *bbolt.Tx, layers map[LayerID]*layer) error {
	b := tx.Bucket([]byte(bucketDamage))
	if b == nil {
		return nil
	}
	files := make(map[uint32]*layer, len(layers))
	for _, l := range layers {
		files[l.number] = l
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	// set marks each finding to be saved at the next checkpoint, but the loaded ones are saved already.
	defer func() { r.stale = nil }()
	return b.ForEach(func(key, value []byte) error {
		f, ok := decodeFinding(key, value)
		if !ok {
			return nil
		}
		number, index := binary.BigEndian.Uint32(key), binary.BigEndian.Uint64(key[4:])
		if l := files[number]; l != nil {
			r.set(storedObject{l, index}, []finding{f})
		}
		return nil
	})
}

// decodeFinding decodes a record of encodeFindings as one finding. ok is false if the record is damaged or has no blocks.
func decodeFinding(key, value []byte) (f finding, ok bool) {
	d, err := openRecord([]byte(bucketDamage), key, value)
	if err != nil || len(key) != len(objectKey{}) {
		return f, false
	}
	f.cause = d.string()
	f.ioError = d.bool()
	for d.Len() > 0 && !d.Failed() {
		f.blocks = append(f.blocks, d.Uint())
	}
	return f, d.finish() && f.blocks.Count() > 0
}
