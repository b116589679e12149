package workload

import (
	"fmt"
	"math"
	"strings"
	"time"
)

// faultsShown limits the faults that a result describes.
const faultsShown = 5

// Verifier receives the whole content of the images, and checks it against the writes.
type Verifier struct {
	seed    uint64
	unit    uint64
	before  uint64
	base    [][]uint64
	log     []record
	safe    uint64
	content [][]uint64 // by image and block: the write it holds, 0 for zeroes
	seen    [][]bool
	invalid faults // found by Observe, or blocks that it never received
}

// faults counts faults, and keeps the descriptions of the first few.
type faults struct {
	count int
	shown []string
}

func (f *faults) add(format string, args ...any) {
	f.count++
	if len(f.shown) < faultsShown {
		f.shown = append(f.shown, fmt.Errorf(format, args...).Error())
	}
}

// Verify returns a verifier for the writes recorded so far.
func (w *Workload) Verify() *Verifier {
	w.mu.Lock()
	defer w.mu.Unlock()
	v := &Verifier{seed: w.cfg.Seed, unit: w.unit, before: w.before, base: w.base, log: append([]record(nil), w.log...), safe: w.safe}
	for range w.cfg.Images {
		v.content = append(v.content, make([]uint64, w.blocks))
		v.seen = append(v.seen, make([]bool, w.blocks))
	}
	return v
}

// Observe gives the verifier an image's content from offset on. offset and the length are multiples of the block size.
// The order of calls does not matter.
func (v *Verifier) Observe(image int, offset uint64, p []byte) {
	for ; uint64(len(p)) >= v.unit; p, offset = p[v.unit:], offset+v.unit {
		block := offset / v.unit
		if block >= uint64(len(v.content[image])) {
			v.invalid.add("image %d is larger than it was made", image)
			return
		}
		v.seen[image][block] = true
		id, written, err := readBlock(p[:v.unit])
		switch {
		case err != nil:
			v.invalid.add("image %d, block %d: %w", image, block, err)
		case !written:
		case !v.known(id, image, block):
			v.invalid.add("image %d, block %d: foreign data (it says: image %d, block %d, write %d)", image, block, id.image, id.block, id.write)
		default:
			v.content[image][block] = id.write
		}
	}
}

// known reports whether a write of this run put the block here, and may still be visible.
func (v *Verifier) known(id blockID, image int, block uint64) bool {
	if id.seed != v.seed || id.image != uint64(image) || id.block != block || id.write == 0 {
		return false
	}
	if id.write <= v.before {
		return v.base[image][block] == id.write
	}
	if id.write > v.before+uint64(len(v.log)) {
		return false
	}
	w := v.log[id.write-v.before-1]
	return !w.Zeroes && w.Image == image && block >= w.First && block-w.First < uint64(w.Blocks)
}

// Result is the result of verifying all images together.
type Result struct {
	// Faults describes the first few reasons why the content is not a prefix of the writes, at one position over all
	// images.
	Faults     []string
	FaultCount int
	Submitted  int // writes
	// Acknowledged counts the writes that were answered, Present those of all writes
	// that the content holds or that a present one overwrote.
	Acknowledged, Present int
	// Missing counts the acknowledged writes that the content lacks. MissingData counts those of them that are not writes
	// of zeroes, which may be present without being visible.
	Missing, MissingData int
	MissingBytes         int64
	// MissingSpan is from the acknowledgement of the oldest missing write to the last
	// acknowledgement of all.
	MissingSpan time.Duration
	// MissingFlushed counts the missing writes that a flush had covered.
	MissingFlushed int
	// FirstMissing describes one of the missing writes.
	FirstMissing string
}

// Result verifies the observed content.
func (v *Verifier) Result() Result {
	v.requireAllObserved()
	all := v.explain(func(r record) bool { return r.acknowledged != 0 })
	best := all
	for _, floor := range []func(record) bool{v.flushed, func(record) bool { return false }} {
		if best.faults.count > 0 {
			best = v.explain(floor)
		}
	}
	out := v.count(best)
	out.FaultCount = v.invalid.count + best.faults.count
	out.Faults = append(append(out.Faults, v.invalid.shown...), best.faults.shown...)
	if len(all.faults.shown) > 0 {
		out.FirstMissing = all.faults.shown[0]
	}
	return out
}

// Between verifies the content as a snapshot that was requested and answered at two ticks ([Workload.Tick]). It must
// contain every write acknowledged before begun, and none submitted after ended. ended is [math.MaxUint64] if the
// request was never answered.
func (v *Verifier) Between(begun, ended uint64) Result {
	v.requireAllObserved()
	least := v.explain(func(r record) bool { return r.acknowledged != 0 && r.acknowledged < begun })
	for i, r := range v.log {
		if least.present[i] && r.submitted > ended {
			least.faults.add("write %d is in the snapshot, but was submitted after it was made", r.Number)
		}
	}
	out := v.count(least)
	out.FaultCount = v.invalid.count + least.faults.count
	out.Faults = append(append(out.Faults, v.invalid.shown...), least.faults.shown...)
	return out
}

// flushed reports whether a flush or FUA has covered a write.
func (v *Verifier) flushed(r record) bool {
	return r.durable || r.acknowledged != 0 && r.acknowledged < v.safe
}

// count counts the writes that an explanation includes and lacks.
func (v *Verifier) count(e explanation) Result {
	out := Result{Submitted: len(v.log)}
	var lastAt time.Duration
	missingAt := time.Duration(math.MaxInt64)
	for i, r := range v.log {
		if r.acknowledged != 0 {
			out.Acknowledged++
			lastAt = max(lastAt, r.at)
		}
		switch {
		case e.present[i]:
			out.Present++
		case r.acknowledged != 0:
			out.Missing++
			if !r.Zeroes {
				out.MissingData++
			}
			out.MissingBytes += int64(r.Bytes())
			missingAt = min(missingAt, r.at)
			if v.flushed(r) {
				out.MissingFlushed++
			}
		}
	}
	if out.Missing > 0 {
		out.MissingSpan = lastAt - missingAt
	}
	return out
}

// requireAllObserved records a fault for each block that was not observed: a result without them would be meaningless.
func (v *Verifier) requireAllObserved() {
	for image, blocks := range v.seen {
		for block, seen := range blocks {
			if !seen {
				v.invalid.add("image %d, block %d: it was not looked at", image, block)
			}
		}
	}
}

// Prefix returns nil if the content is a prefix of what was written, at one position
// over all images.
func (v Result) Prefix() error {
	if v.FaultCount == 0 {
		return nil
	}
	text := strings.Join(v.Faults, "; ")
	if more := v.FaultCount - len(v.Faults); more > 0 {
		text += fmt.Sprintf("; and %d more", more)
	}
	return fmt.Errorf("not a prefix of what was written: %s", text)
}

// Complete returns nil if the content is a prefix that holds every acknowledged write.
func (v Result) Complete() error {
	if err := v.Prefix(); err != nil {
		return err
	}
	if v.Missing > 0 {
		return fmt.Errorf("%d acknowledged writes (%d bytes) are missing", v.Missing, v.MissingBytes)
	}
	return nil
}

// Durable returns nil if the content is a prefix that holds every write that was
// flushed.
func (v Result) Durable() error {
	if err := v.Prefix(); err != nil {
		return err
	}
	if v.MissingFlushed > 0 {
		return fmt.Errorf("%d flushed writes are missing: %s", v.MissingFlushed, v.FirstMissing)
	}
	return nil
}
