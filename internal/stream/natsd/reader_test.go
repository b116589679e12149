package natsd

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"tidemark/internal/stream/natsd/jsfile"
)

func numberedMessage(sequence uint64) []byte { return bytes.Repeat([]byte{byte(sequence)}, 3000) }

// smallBlocks starts a server with the stream S, whose blocks hold ten messages. Every other message gets headers.
func smallBlocks(t *testing.T) (s *Server, stream jetstream.Stream, publish func(sequence uint64)) {
	s = start(t, config(t.TempDir()))
	js := connect(t, s).js
	stream = must(js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "S", MaxBytes: 120_000}))(t)
	return s, stream, func(sequence uint64) {
		headers := []jetstream.PublishOpt{jetstream.WithExpectStream("S")}
		must(js.Publish(t.Context(), "S", numberedMessage(sequence), headers[:sequence%2]...))(t)
	}
}

// A purge deletes blocks, and writes tombstones between the messages of the newest one.
func TestReaderFollowsAStream(t *testing.T) {
	t.Parallel()
	s, stream, publish := smallBlocks(t)
	r := s.Reader("S")
	defer r.Close()
	for sequence := uint64(1); sequence <= 100; sequence++ {
		if _, ok := r.Read(sequence); ok {
			t.Fatalf("message %d is found before it is published", sequence)
		}
		publish(sequence)
		if data, _ := r.Read(sequence); !bytes.Equal(data, numberedMessage(sequence)) {
			t.Fatalf("message %d is read as %d other bytes", sequence, len(data))
		}
		if sequence%23 == 0 {
			if err := stream.Purge(t.Context(), jetstream.WithPurgeSequence(sequence-15)); err != nil {
				t.Fatal(err)
			}
		}
	}
	if first, ok := r.SeekBlock(85); !ok || first != 81 {
		t.Errorf("the block of message 85 begins at %d, %v", first, ok)
	}
	if data, _ := r.Read(95); !bytes.Equal(data, numberedMessage(95)) {
		t.Error("a message of the next block is not found")
	}
	if _, ok := r.SeekBlock(5); ok {
		t.Error("a deleted block is found")
	}
}

func TestReaderOfAnIncompleteOrDamagedBlock(t *testing.T) {
	t.Parallel()
	s, _, publish := smallBlocks(t)
	publish(1)
	block := must(os.ReadFile(filepath.Join(jsfile.StreamFolder(s.cfg.Dir, "S"), "msgs", "1.blk")))(t)
	folder := t.TempDir()
	if err := os.Mkdir(filepath.Join(folder, "msgs"), 0o700); err != nil {
		t.Fatal(err)
	}
	r := jsfile.NewReader(folder)
	defer r.Close()
	reads := func(content []byte) bool {
		if err := os.WriteFile(filepath.Join(folder, "msgs", "1.blk"), content, 0o600); err != nil {
			t.Fatal(err)
		}
		data, _ := r.Read(1)
		return bytes.Equal(data, numberedMessage(1))
	}
	for _, n := range []int{0, 10, 100, len(block) - 1, len(block)} {
		if got := reads(block[:n]); got != (n == len(block)) {
			t.Errorf("with %d of %d bytes, the message is found: %v", n, len(block), got)
		}
	}
	for _, at := range []int{0, 1, 2, 3, 4, 11, 20, 21, 23, 26} { // in the lengths and the sequence
		damaged := bytes.Clone(block)
		damaged[at] ^= 0xff
		if r.Close(); reads(damaged) {
			t.Errorf("the message is found although byte %d is wrong", at)
		}
	}
}
