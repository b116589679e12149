package imageio

import (
	"slices"
	"testing"

	"tidemark/internal/proto/api"
)

func TestPlanReads(t *testing.T) {
	const most = api.ContentReadMax
	at := func(offset, length uint64) api.ByteRange { return api.ByteRange{Offset: offset, Length: length} }
	got := planReads([]api.ByteRange{at(0, 4096), at(8192, 4096), at(most/2, 4096), at(most/2+8192, most+512), at(1<<40, 512)})
	want := []api.ByteRange{at(0, 12288), at(most/2, 4096), at(most/2+8192, most), at(most/2+8192+most, 512), at(1<<40, 512)}
	if !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestChecksBecomeRarer(t *testing.T) {
	var due []int
	for reads := range 10_000 {
		if checkIsDue(reads) {
			due = append(due, reads)
		}
	}
	if !slices.Equal(due, []int{512, 1024, 2048, 4096, 8192}) {
		t.Errorf("checks at the reads %v", due)
	}
}
