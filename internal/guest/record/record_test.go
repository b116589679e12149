package record

import (
	"bytes"
	"compress/gzip"
	"context"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"tidemark/internal/base/fault"
)

// memory is an image that calls step after each read, and after each block of a write.
type memory struct {
	data []byte
	step func()
}

func (m *memory) ReadAt(_ context.Context, p []byte, off uint64) error {
	copy(p, m.data[off:])
	m.step()
	return nil
}

func (m *memory) WriteAt(_ context.Context, p []byte, off uint64, _ bool) error {
	for at := 0; at < len(p); at += blockBytes {
		copy(m.data[off+uint64(at):], p[at:min(len(p), at+blockBytes)])
		m.step()
	}
	return nil
}

func newMemory() *memory { return &memory{make([]byte, ImageBytes), func() {}} }

func (m *memory) quiet() *memory { return &memory{m.data, func() {}} }

func example(name string) Record {
	return Record{
		Phase: Protected, Name: name, UUID: "11111111-2222-3333-4444-555555555555", Definition: "<domain/>",
		Disks: []Disk{{"vda", "größe"}, {Target: "vdb"}}, Firmware: Firmware{TPM: []byte(name)}, Permit: Permit{Epoch: 1, Token: "A"},
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestRecordIsWholeAfterEveryWrite(t *testing.T) {
	image := newMemory()
	var old, got Record
	for _, name := range []string{"first", "second", "third"} {
		image.step = func() {
			var err error
			got, err = Read(t.Context(), image.quiet())
			must(t, fault.Ignore(fault.NotFound, err))
			if got.Stored = (time.Time{}); !cmp.Equal(got, old) && !cmp.Equal(got, example(name)) {
				t.Fatalf("while %s is written, the record is %+v", name, got)
			}
		}
		must(t, Lock(t.Context(), image))
		must(t, Write(t.Context(), image, example(name)))
		if old = got; got.Name != name {
			t.Fatalf("the record is %+v, want %s", got, name)
		}
	}
}

func TestReadFollowsAWriterThatReusesItsSlot(t *testing.T) {
	image := newMemory()
	must(t, Write(t.Context(), image, example("first")))
	image.step = func() {
		image.step = func() {}
		must(t, Write(t.Context(), image, example("second")))
		must(t, Write(t.Context(), image, example("third")))
	}
	if got, err := Read(t.Context(), image); got.Name != "third" {
		t.Fatalf("read %+v, %v", got, err)
	}
}

func TestDamageNeverRevivesAnEarlierRecord(t *testing.T) {
	image := newMemory()
	must(t, Write(t.Context(), image, example("first")))
	must(t, Write(t.Context(), image, example("second")))
	for offset, want := range map[int]fault.Code{0: fault.Corrupt, 8: fault.Busy, 12: fault.Corrupt, 23: fault.Corrupt, slotsOffset + 20: fault.Corrupt} {
		image.data[offset] ^= 1
		if got, err := Read(t.Context(), image); fault.CodeOf(err) != want {
			t.Errorf("with damage at %d: %+v, %v", offset, got, err)
		}
		image.data[offset] ^= 1
	}
}

func TestHostileRecordsAreRefused(t *testing.T) {
	for name, spoil := range map[string]func(*Record){
		"another guest's disk": func(r *Record) { r.Disks[0].Image = "sub/vda" },
		"an escape in a skip":  func(r *Record) { r.Skipped = []Skip{{Target: "vdb", Source: "\x1b[2J"}} },
		"the record as a disk": func(r *Record) { r.Disks[0].Image = ImageName },
		"a path as UUID":       func(r *Record) { r.UUID = "../x" },
		"a path as name":       func(r *Record) { r.Name = "../x" },
		"a path as token":      func(r *Record) { r.Incoming.Token = "/../x" },
		"a terminal's escape":  func(r *Record) { r.Permit.Host = "\x1b[2J" },
		"an unknown phase":     func(r *Record) { r.Phase = "" },
		"a huge definition":    func(r *Record) { r.Definition = strings.Repeat(" ", DefinitionBytesMax+1) },
	} {
		r := example("web")
		spoil(&r)
		body, err := encode(r)
		must(t, err)
		if _, err := decode(body); fault.CodeOf(err) != fault.Corrupt || Write(t.Context(), nil, r) == nil {
			t.Errorf("%s: %v", name, err)
		}
	}
	var body bytes.Buffer
	w := gzip.NewWriter(&body)
	_, err := w.Write([]byte{255, 255, 255, 255})
	must(t, err)
	must(t, w.Close())
	if _, err := decode(body.Bytes()); err == nil || !strings.Contains(err.Error(), "at most") {
		t.Errorf("a part of 4 GiB: %v", err)
	}
}
