package diskfile

import (
	"bytes"
	"context"
	"iter"
)

const (
	// blockBytes is the size of the smallest run of zeroes that becomes a hole.
	blockBytes = 4 << 10
	// chunkBytes is how much is read at a time.
	chunkBytes = 1 << 20
)

// dataRuns splits p at its blocks of zeroes, and yields each remaining stretch of data with its offset in the disk. off
// is the offset of p in the disk.
func dataRuns(p []byte, off uint64) iter.Seq2[uint64, []byte] {
	return func(yield func(uint64, []byte) bool) {
		var zeroes [blockBytes]byte
		start := 0 // of the run that is not yielded yet
		for at := 0; at < len(p); {
			intoBlock := int((off + uint64(at)) % blockBytes) // blocks are aligned in the disk, and not in p
			end := min(len(p), at+blockBytes-intoBlock)
			if bytes.Equal(p[at:end], zeroes[:end-at]) {
				if start < at && !yield(off+uint64(start), p[start:at]) {
					return
				}
				start = end
			}
			at = end
		}
		if start < len(p) {
			yield(off+uint64(start), p[start:])
		}
	}
}

// interruptible runs f in a goroutine, and returns its result. f may block forever, for example on a pipe, so
// interruptible returns early when ctx ends. f then keeps running, and the caller must not reuse any buffer that f
// uses.
func interruptible[T any](ctx context.Context, f func() (T, error)) (none T, _ error) {
	if err := ctx.Err(); err != nil {
		return none, err
	}
	var result T
	done := make(chan error, 1)
	go func() {
		var err error
		result, err = f()
		done <- err
	}()
	select {
	case err := <-done:
		return result, err
	case <-ctx.Done():
		return none, ctx.Err()
	}
}
