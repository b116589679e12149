package api_test

import (
	"slices"
	"testing"

	"tidemark/internal/proto/api"
)

// planReads returns the reads of a content whose map comes in one piece.
func planReads(t *testing.T, data []api.ByteRange, gapBytesMax uint64) (reads []api.ByteRange) {
	t.Helper()
	content := api.Content{Size: 1 << 50}
	ask := func(api.ContentRequest) (api.DataMap, error) { return api.DataMap{Data: data, Next: content.Size}, nil }
	err := content.EachRead("disk", gapBytesMax, ask, func(r api.ByteRange) error {
		reads = append(reads, r)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return reads
}

func TestPlanReads(t *testing.T) {
	const most = api.ContentReadMax
	at := func(offset, length uint64) api.ByteRange { return api.ByteRange{Offset: offset, Length: length} }
	got := planReads(t, []api.ByteRange{at(0, 4096), at(8192, 4096), at(most/2, 4096), at(most/2+8192, most+512), at(1<<40, 512)}, 64<<10)
	want := []api.ByteRange{at(0, 12288), at(most/2, 4096), at(most/2+8192, most), at(most/2+8192+most, 512), at(1<<40, 512)}
	if !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestPlanReadsAtItsLimits(t *testing.T) {
	const most, gapBytesMax = api.ContentReadMax, 32 << 10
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
		if got := planReads(t, c.data, gapBytesMax); !slices.Equal(got, c.want) {
			t.Errorf("%s: %v, not %v", name, got, c.want)
		}
	}
}
