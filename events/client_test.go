package events

import (
	"errors"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
)

func clientEntries() []Entry {
	request := Request{Client: 1<<63 + 5, Number: 300, Answered: 298}
	policy := ClientPolicy{Lenient: true, CommitOnSharing: true, Window: time.Second, KeepFor: time.Hour, KeepMost: 7}
	return []Entry{
		{Version: At(3, 9), Before: []Position{At(3, 2)}, Event: Written{4, 512, []byte("data")}, Request: request},
		{Before: []Position{0}, Event: Discarded{4, 0, 512}, Request: Request{Client: 1, Number: 1, Refused: true}},
		{Event: OperationStarted{ImageRenamed{4, "a", "b"}}, Request: request, Notice: &Notice{What: ImageOrphaned, Client: 9, Image: 4}},
		Notice{ClientJoined, 9, 4, 5, Caching, 6, 7, At(2, 1), "host:/data", policy}.Entry(),
	}
}

func TestWhatIsSaidOfClientsComesBack(t *testing.T) {
	for _, e := range clientEntries() {
		encoded := EncodeEntry(e)
		got, err := DecodeEntry(encoded)
		if diff := cmp.Diff(e, got, cmpopts.EquateEmpty()); err != nil || diff != "" {
			t.Errorf("%v %s", err, diff)
		}
		for n := range encoded {
			if _, err := DecodeEntry(encoded[:n]); !errors.Is(err, ErrCorrupt) {
				t.Errorf("%d of %d bytes: %v", n, len(encoded), err)
			}
		}
	}
}

// An older version reads the fields that it knows, and skips as many as the entry says that there are besides.
func TestClientFieldsFollowTheKnownFields(t *testing.T) {
	for _, e := range clientEntries() {
		plain := EncodeEntry(Entry{Version: e.Version, Before: e.Before, Event: e.Event})
		r := &reader{b: EncodeEntry(e)}
		more := r.array() - (&reader{b: plain}).array()
		if known := r.take(uint64(len(plain) - 1)); string(known) != string(plain[1:]) || r.part() != (Part{}) {
			t.Fatalf("%T does not begin as it does without a client", e.Event)
		}
		for range more - partFields {
			r.skip()
		}
		if err := r.finish(); err != nil {
			t.Errorf("%T: %v", e.Event, err)
		}
	}
}
