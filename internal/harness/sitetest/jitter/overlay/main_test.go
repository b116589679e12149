package main

import (
	"strings"
	"testing"
)

func TestDelaysGoWhereGoroutinesMeet(t *testing.T) {
	const body = `
func f() {
	@mu.Lock()
	defer cancel()
	if n++; n > 1 {
		@work(ctx)
	}
	@select {
	case <-in:
		@out <- n
	}
}`
	got, err := instrument("p.go", []byte("package p"+strings.ReplaceAll(body, "@", "")), func() string { return "@" })
	if want := `package p; import jitter_ "tidemark/internal/harness/sitetest/jitter"` + body; err != nil || string(got) != want {
		t.Errorf("got %s, %v; want %s", got, err, want)
	}
}
