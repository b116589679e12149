//go:build medium || long

package mirror_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
)

func TestCapOfAReleasedPeer(t *testing.T) {
	tier.Long(t)
	const size, least = 4 << 20, 6 * time.Second
	east, west, link := slowPairOf(t, harness.PreviousProgram(t))
	east.CreateImage("vms/db/disk", "16MiB")
	east.Put("vms/db/disk", 0, harness.Fresh(t, size))
	west.Must("mirror", "peer", "set", "vms", "east", "--bandwidth", "512K")
	measure := func(what string, begin func()) {
		_, before := link.Carried()
		began := time.Now()
		begin()
		harness.AwaitLevel(t, east, west, "vms/db")
		_, after := link.Carried()
		t.Logf("%s: %d bytes in %s", what, after-before, time.Since(began))
		if time.Since(began) < least || after-before > size*5/4 {
			t.Errorf("%s: too fast, or sent twice", what)
		}
	}
	measure("first sync", func() { west.Must("mirror", "add", "vms/db") })
	measure("feed", func() { east.Put("vms/db/disk", size, harness.Fresh(t, size)) })
}

// TestLinkBytesNumbers measures what a link carries for each written byte:
//
//	TIDEMARK_NUMBERS=1 go test -tags medium -run TestLinkBytesNumbers -v ./e2e/mirror
func TestLinkBytesNumbers(t *testing.T) {
	harness.NumbersRounds(t)
	const size = 3 << 20
	east, west, link := slowPairOf(t, "")
	west.Must("mirror", "peer", "set", "vms", "east", "--bandwidth", "20Mbit")
	for i, data := range [][]byte{sourceText(t)[:size], harness.Fresh(t, size)} { // random data would turn compression off for a while
		name := []string{"text", "random"}[i]
		dir := "vms/" + name
		measure := func(what string, begin func()) {
			backBefore, before := link.Carried()
			begin()
			harness.AwaitLevel(t, east, west, dir)
			back, after := link.Carried()
			t.Logf("%s, %s: %.2f, and %.3f back", name, what, float64(after-before)/size, float64(back-backBefore)/size)
		}
		write := func(each int) {
			conn := east.Dial(dir + "/disk")
			var err error
			for at := 0; at < size && err == nil; at += each {
				err = errors.Join(conn.WriteAt(t.Context(), data[at:at+each], uint64(at), false), conn.Flush(t.Context()))
			}
			if err = errors.Join(err, conn.Close(t.Context())); err != nil {
				t.Fatal(err)
			}
		}
		east.CreateImage(dir+"/disk", "16MiB")
		east.Put(dir+"/disk", 0, data)
		measure("first sync", func() { west.Must("mirror", "add", dir) })
		measure("writes of 1 MiB", func() { write(1 << 20) })
		measure("writes of 4 KiB", func() { write(4 << 10) })
	}
}

// sourceText returns some megabytes of this program's source.
func sourceText(t *testing.T) []byte {
	t.Helper()
	names, _ := filepath.Glob("../../internal/*/*/*.go") // the pattern is valid
	var all bytes.Buffer
	for _, name := range names {
		text, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		all.Write(text)
	}
	return all.Bytes()
}
