package bus_test

import (
	"bytes"
	"testing"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/stream/bus"
)

// A message that is long on its way is none that cannot be read.
func TestReadableWaitsForWhatIsThere(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := start(t, t.TempDir(), "127.0.0.1:0")
	l, subject := newLog(t, inProcess(t, s), 0)
	if _, err := l.Append(within(t), subject, bytes.Repeat([]byte("x"), 230<<10), 0); err != nil {
		t.Fatal(err)
	}
	link := sitetest.NewLink(t, s.URL())
	far := connect(t, bus.Config{URL: link.URL})
	link.Slow(0, 100<<10)
	read := 0
	damaged, err := far.Readable(within(t), l.Name(), 0, func(bus.Message) error { read++; return nil })
	if damaged || err != nil || read != 1 {
		t.Errorf("%d of 1 message, damaged: %v, %v", read, damaged, err)
	}
}
