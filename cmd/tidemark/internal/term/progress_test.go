package term

import (
	"bytes"
	"testing"

	"tidemark/internal/base/quantity"
)

func TestProgressInLines(t *testing.T) {
	var out bytes.Buffer
	p := &Progress{w: &out, unit: quantity.Size}
	p.Begin("copying")
	for i := range uint64(11) {
		p.Update(i*10, 100)
	}
	p.End()
	want := "copying\ncopying: 25% of 100B\ncopying: 50% of 100B\ncopying: 75% of 100B\ncopying: 100% of 100B\n"
	if out.String() != want {
		t.Errorf("%q", out.String())
	}
}

func TestProgressBar(t *testing.T) {
	var out bytes.Buffer
	p := &Progress{w: &out, bar: true, unit: quantity.Size}
	p.Begin("copying")
	p.Update(100, 100)
	p.Begin("checking")
	p.End()
	want := "\r\x1b[Kcopying\r\x1b[Kcopying [##############################] 100% of 100B\n\r\x1b[Kchecking\n"
	if out.String() != want {
		t.Errorf("%q", out.String())
	}
}

func TestBarFitsTheTerminal(t *testing.T) {
	for width, want := range map[int]string{30: "copying [###...]  50% of 1GiB", 20: "copyi…  50% of 1GiB"} {
		if got := barLine("copying", 50, "1GiB", width); got != want {
			t.Errorf("width %d: %q, want %q", width, got, want)
		}
	}
}
