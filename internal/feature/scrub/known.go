package scrub

import (
	"cmp"
	"encoding/json"
	"errors"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/wait"
	"tidemark/internal/feature/scrub/compare"
	"tidemark/internal/proto/api"
)

// knownName is the file in a copy's folder that has its [knowledge], as JSON.
const knownName = "differences"

// Verification is what the last `mirror verify` at this site has left.
type Verification struct {
	At         time.Time `json:"at,omitzero"` // it only grows
	Mismatches uint64    `json:"mismatches"`  // that were not repaired
	Bytes      uint64    `json:"bytes"`       // in those mismatches
}

// difference is the last difference between this site's copy and a peer's. Without blocks, a comparison has ended it.
type difference struct {
	// Since identifies it at both sites, so that an end is never taken for that of another difference, whatever the clocks
	// say. Compared orders its descriptions.
	Since    events.Instant `json:"since"`
	Compared events.Instant `json:"compared"`
	Blocks   uint64         `json:"blocks,omitempty"`
	Where    string         `json:"where,omitempty"`
}

func (d difference) open() bool { return d.Blocks > 0 }

// after returns the difference after a comparison. One that has not compared all blocks cannot make it smaller.
func (d difference) after(found compare.Finding, complete bool, now events.Instant) difference {
	same := found.Blocks == d.Blocks && found.Where == d.Where
	if same || (!complete && found.Blocks <= d.Blocks) {
		return d
	}
	if !d.open() {
		d.Since = max(now, d.Since+1)
	}
	return difference{Since: d.Since, Compared: max(now, d.Compared+1), Blocks: found.Blocks, Where: found.Where}
}

// merged returns what two copies know together. The result is the same at both.
func (d difference) merged(other difference) difference {
	theirs := cmp.Or(cmp.Compare(other.Compared, d.Compared), cmp.Compare(other.Since, d.Since)) > 0
	if d.open() != other.open() {
		ends := d.Since == other.Since
		theirs = other.open() != ends
	}
	if theirs {
		return other
	}
	return d
}

// knowledge is what a site knows of the differences between its copy and others. Its map is never changed in place.
type knowledge struct {
	Verification
	Peers map[string]difference `json:"peers,omitempty"` // by [api.Difference].Peer
}

func (k knowledge) equal(other knowledge) bool {
	return k.At.Equal(other.At) && maps.Equal(k.Peers, other.Peers)
}

func (k knowledge) with(peer string, d difference) knowledge {
	if d != k.Peers[peer] {
		peers := map[string]difference{}
		maps.Copy(peers, k.Peers)
		peers[peer] = d
		k.Peers = peers
	}
	return k
}

// verified returns the knowledge with a newer verification.
func (k knowledge) verified(mismatches, bytes uint64, now time.Time) knowledge {
	now = now.Round(0)
	if !now.After(k.At) {
		now = k.At.Add(time.Nanosecond)
	}
	k.Verification = Verification{At: now, Mismatches: mismatches, Bytes: bytes}
	return k
}

// merged returns what two copies of one site know together.
func (k knowledge) merged(other knowledge) knowledge {
	if other.At.After(k.At) {
		k.Verification = other.Verification
	}
	for peer, d := range other.Peers {
		k = k.with(peer, k.Peers[peer].merged(d))
	}
	return k
}

// differences lists the open differences.
func (k knowledge) differences() (all []api.Difference) {
	for _, peer := range slices.Sorted(maps.Keys(k.Peers)) {
		if d := k.Peers[peer]; d.open() {
			all = append(all, api.Difference{Peer: peer, Blocks: d.Blocks, Where: d.Where})
		}
	}
	return all
}

// addTo returns the result of a scrub, which may be nil, with the open differences. They are not stored with the
// result, because a comparison at the other site ends them too.
func (k knowledge) addTo(result *api.ScrubResult) *api.ScrubResult {
	differences := k.differences()
	if result == nil || len(result.Copies) == 0 || len(differences) == 0 {
		return result
	}
	out := *result
	out.Copies = slices.Clone(out.Copies)
	owner := &out.Copies[0]
	for _, d := range differences {
		out.DifferingBlocks = max(out.DifferingBlocks, d.Blocks)
		owner.DifferingBlocks = max(owner.DifferingBlocks, d.Blocks)
		owner.Differing = append(slices.Clip(owner.Differing), d.Where+" (against "+d.Peer+")")
	}
	return &out
}

// Known stores a copy's knowledge of differences. It stays in the copy's folder whatever the copy's role becomes, and
// the owner shares it (share.go).
type Known struct {
	cfg     *Config
	changed wait.Signal

	saving sync.Mutex // held while the file is written; taken before mu
	saved  knowledge  // guarded by saving
	isOpen bool       // likewise: the copy is open, so that its folder exists

	mu     sync.Mutex
	now    knowledge
	loaded bool
	stored bool   // the file has existed
	notify func() // see [Known.whenAny]
}

// read returns the file's content. missing is set if there is no such file.
func (k *Known) read() (stored knowledge, missing bool) {
	data, err := vfs.ReadWhole(k.cfg.FS, filepath.Join(k.cfg.Folder, knownName))
	if err == nil {
		err = json.Unmarshal(data, &stored)
	}
	missing = errors.Is(err, fs.ErrNotExist)
	if err != nil && !missing {
		k.cfg.Log.Warn("the record of differences cannot be read: scrub the directory", "error", err)
	}
	return stored, missing
}

// get returns the knowledge, also before the copy is open.
func (k *Known) get() knowledge {
	k.mu.Lock()
	defer k.mu.Unlock()
	if !k.loaded {
		var missing bool
		k.now, missing = k.read()
		k.loaded = true
		k.stored = !missing
	}
	return k.now
}

// attach lets the knowledge be stored with a copy that has just been opened. replaced is set if that is another copy than
// the one with which some knowledge was stored.
func (k *Known) attach() (replaced bool) {
	k.saving.Lock()
	stored, missing := k.read()
	k.saved = stored
	k.isOpen = true
	k.mu.Lock()
	replaced = missing && k.stored
	k.stored = !missing
	k.mu.Unlock()
	k.saving.Unlock()
	k.change(stored.merged)
	return replaced
}

// detach waits for a write of the file, because the copy's folder may be removed afterwards.
func (k *Known) detach() {
	k.saving.Lock()
	defer k.saving.Unlock()
	k.isOpen = false
}

// change applies f to the knowledge, and returns the result once it has tried to store it.
func (k *Known) change(f func(knowledge) knowledge) knowledge {
	k.get()
	k.mu.Lock()
	before := k.now
	after := f(before)
	k.now = after
	if k.notify != nil && !after.equal(knowledge{}) {
		k.notify()
	}
	k.mu.Unlock()
	if !after.equal(before) {
		k.changed.Notify()
	}
	k.save()
	return after
}

// whenAny calls f, which must not block, once anything is known, unless stop is called first.
func (k *Known) whenAny(f func()) (stop func()) {
	set := func(f func()) {
		k.mu.Lock()
		defer k.mu.Unlock()
		k.notify = f
	}
	once := sync.OnceFunc(f)
	set(once)
	if !k.get().equal(knowledge{}) {
		once()
	}
	return func() { set(nil) }
}

// save writes the file unless it is up to date, and reports whether it is now.
func (k *Known) save() bool {
	k.saving.Lock()
	defer k.saving.Unlock()
	now := k.get()
	if !k.isOpen || now.equal(k.saved) {
		return k.isOpen
	}
	data, err := json.Marshal(now)
	if err == nil {
		err = vfs.WriteWhole(k.cfg.FS, filepath.Join(k.cfg.Folder, knownName), data)
	}
	if err != nil {
		k.cfg.Log.Warn("the record of differences cannot be stored yet", "error", err)
		return false
	}
	k.saved = now
	k.mu.Lock()
	defer k.mu.Unlock()
	k.stored = true
	return true
}

// Verification returns the last one at this site, or zero.
func (k *Known) Verification() Verification { return k.get().Verification }

// Verified is the result of `mirror verify` against a peer.
type Verified struct {
	Peer              string
	Mismatches, Bytes uint64          // that remain
	Undecided         compare.Finding // the blocks among them that no checksum decides
	// Incomplete is set if blocks of images or snapshots could not be compared. LeftOut is set if the copy has blocks that
	// a verification never compares, such as those of restore points, in which a scrub may have found the difference.
	Incomplete, LeftOut bool
}

// after returns the knowledge after a verification, which ends only what it has covered.
func (k knowledge) after(v Verified, at time.Time) knowledge {
	if !v.Incomplete || v.Mismatches >= k.Mismatches {
		k = k.verified(v.Mismatches, v.Bytes, at)
	}
	return k.with(v.Peer, k.Peers[v.Peer].after(v.Undecided, !v.Incomplete && !v.LeftOut, events.InstantOf(at)))
}

// Record records a verification.
func (k *Known) Record(v Verified) {
	k.change(func(known knowledge) knowledge { return known.after(v, time.Now()) })
}
