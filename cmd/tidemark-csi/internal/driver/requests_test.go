package driver

import (
	"math"
	"slices"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
)

func TestSizeIn(t *testing.T) {
	for _, c := range []struct {
		least, most int64
		size        uint64
		code        codes.Code
	}{
		{0, 0, 0, codes.OK},
		{1e9, 0, 1_000_001_536, codes.OK},
		{8192, 8192, 8192, codes.OK},
		{0, 10_000, 8192, codes.OK},
		{math.MaxInt64, 0, 1 << 63, codes.OK},
		{0, 100, 0, codes.OutOfRange},
		{5000, 6000, 0, codes.OutOfRange},
		{8192, 4096, 0, codes.OutOfRange},
		{-1, 0, 0, codes.InvalidArgument},
	} {
		if size, err := sizeIn(&csi.CapacityRange{RequiredBytes: c.least, LimitBytes: c.most}); size != c.size || codeOf(err) != c.code {
			t.Errorf("%+v: got %d (%v)", c, size, err)
		}
	}
}

func TestPagesSurviveADeletion(t *testing.T) {
	self := func(id string) string { return id }
	first, token, err := pageOf([]string{"p/a", "p/b", "p/c", "p/d"}, self, "", 2)
	if err != nil || !slices.Equal(first, []string{"p/a", "p/b"}) {
		t.Fatalf("the first page is %q (%v)", first, err)
	}
	second, token, err := pageOf([]string{"p/c", "p/d"}, self, token, 2)
	if err != nil || token != "" || !slices.Equal(second, []string{"p/c", "p/d"}) {
		t.Errorf("the second page is %q, with the token %q (%v)", second, token, err)
	}
}

func TestCopiesShareTheirSource(t *testing.T) {
	var l locks
	first, _ := l.share("v")
	second, err := l.share("v")
	if err != nil {
		t.Fatal(err)
	}
	for _, unlock := range []func(){first, second} {
		if _, err := l.lock("v"); codeOf(err) != codes.Aborted {
			t.Errorf("a change beside a copy: %v", err)
		}
		unlock()
	}
	unlock, err := l.lock("v")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := l.share("v"); codeOf(err) != codes.Aborted {
		t.Errorf("a copy beside a change: %v", err)
	}
	if unlock(); len(l.users) > 0 {
		t.Errorf("%v is left", l.users)
	}
}
