package clones

import (
	"slices"
	"testing"

	"tidemark/internal/proto/api"
)

func TestPieces(t *testing.T) {
	const most = api.ContentReadMax
	ranges := func(bounds ...uint64) (all []api.ByteRange) {
		for pair := range slices.Chunk(bounds, 2) {
			all = append(all, api.ByteRange{Offset: pair[0], Length: pair[1] - pair[0]})
		}
		return all
	}
	for name, c := range map[string]struct{ data, want []api.ByteRange }{
		"no data":               {},
		"a small hole is read":  {ranges(0, 512, 512+gapBytesMax, 64<<10), ranges(0, 64<<10)},
		"a larger one is not":   {ranges(0, 512, 1024+gapBytesMax, 64<<10), ranges(0, 512, 1024+gapBytesMax, 64<<10)},
		"a long range is split": {ranges(4096, 2*most+8192), ranges(4096, most+4096, most+4096, 2*most+4096, 2*most+4096, 2*most+8192)},
	} {
		if got := slices.Collect(pieces(c.data)); !slices.Equal(got, c.want) {
			t.Errorf("%s: %v, not %v", name, got, c.want)
		}
	}
}
