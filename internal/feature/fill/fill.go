// Package fill makes new images from content that is kept elsewhere.
package fill

import (
	"bytes"
	"context"

	"tidemark/internal/nbd"
	"tidemark/internal/store"
)

// WriteSparse writes the blocks of p that are not all zeroes, so that a new image takes no more space than the old one.
func WriteSparse(ctx context.Context, device nbd.Device, p []byte, offset uint64) (err error) {
	results, writes := make(chan error, len(p)/store.BlockSize+1), 0
	var zeroes [store.BlockSize]byte
	isZero := func(at int) bool { return bytes.HasPrefix(zeroes[:], p[at:min(at+store.BlockSize, len(p))]) }
	for from := 0; from < len(p); from += store.BlockSize {
		to := from
		for to < len(p) && !isZero(to) {
			to = min(to+store.BlockSize, len(p))
		}
		if to > from {
			device.Write(ctx, p[from:to], offset+uint64(from), false, func(err error) { results <- err })
			from, writes = to, writes+1
		}
	}
	for range writes {
		if failed := <-results; err == nil {
			err = failed
		}
	}
	return err
}
