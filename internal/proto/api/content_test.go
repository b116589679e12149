package api

import (
	"slices"
	"testing"
)

func TestPlanReads(t *testing.T) {
	const most = ContentReadMax
	at := func(offset, length uint64) ByteRange { return ByteRange{Offset: offset, Length: length} }
	got := planReads([]ByteRange{at(0, 4096), at(8192, 4096), at(most/2, 4096), at(most/2+8192, most+512), at(1<<40, 512)}, 64<<10)
	want := []ByteRange{at(0, 12288), at(most/2, 4096), at(most/2+8192, most), at(most/2+8192+most, 512), at(1<<40, 512)}
	if !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestPlanReadsAtItsLimits(t *testing.T) {
	const most, gapBytesMax = ContentReadMax, 32 << 10
	ranges := func(bounds ...uint64) (all []ByteRange) {
		for pair := range slices.Chunk(bounds, 2) {
			all = append(all, ByteRange{Offset: pair[0], Length: pair[1] - pair[0]})
		}
		return all
	}
	for name, c := range map[string]struct{ data, want []ByteRange }{
		"no data":               {},
		"a small hole is read":  {ranges(0, 512, 512+gapBytesMax, 64<<10), ranges(0, 64<<10)},
		"a larger one is not":   {ranges(0, 512, 1024+gapBytesMax, 64<<10), ranges(0, 512, 1024+gapBytesMax, 64<<10)},
		"a long range is split": {ranges(4096, 2*most+8192), ranges(4096, most+4096, most+4096, 2*most+4096, 2*most+4096, 2*most+8192)},
	} {
		if got := planReads(c.data, gapBytesMax); !slices.Equal(got, c.want) {
			t.Errorf("%s: %v, not %v", name, got, c.want)
		}
	}
}
